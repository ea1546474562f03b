//! Compares batch results with dskit's `DoBatch`, given the same keys, replicas and errors in the same order.

use std::collections::{BTreeMap, HashMap};
use std::io::Write as _;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use annulus::ring::{CallError, Desc, Operation, RingOptions, Snapshot};
use annulus_core::ring::Instance;
use annulus_testkit::peers::go;
use annulus_testkit::skip_or_fail;
use futures_util::FutureExt as _;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::oneshot;

#[derive(Debug, Deserialize)]
struct Outcome {
    order: Vec<String>,
    failed: Option<String>,
}

struct Batch {
    ring: Arc<Snapshot>,
    keys: Vec<u32>,
    errors: BTreeMap<String, u16>,
}

impl Batch {
    fn random(rng: &mut StdRng) -> Self {
        let instances = rng.random_range(1..8_u32);
        let instance = |_| {
            let tokens: Vec<u32> = (0..4).map(|_| rng.random()).collect();
            let mut one = Instance { timestamp: 100, tokens: tokens.into(), ..Instance::default() };
            one.normalize();
            one
        };
        let instances: Vec<Instance> = (0..instances).map(instance).collect();
        let ids = || (0..).map(|number| format!("n{number}"));
        let desc = Desc {
            instances: ids().zip(instances.iter().cloned()).map(|(id, one)| (id.into(), one)).collect(),
            ..Desc::default()
        };
        let options = RingOptions { replication_factor: rng.random_range(1..=5), ..RingOptions::default() };
        let error = |id| match rng.random_range(0..6) {
            0 => Some((id, 400)),
            1 | 2 => Some((id, 503)),
            _ => None,
        };
        let errors = ids().take(instances.len()).filter_map(error).collect();
        let ring = Arc::new(Snapshot::build(&desc, &options, Duration::from_secs(110)));
        let keys = (0..rng.random_range(1..6)).map(|_| rng.random()).collect();
        Self { ring, keys, errors }
    }

    /// Formats the batch as input for the dskit program. Returns `None` if the ring has too few instances for a quorum.
    fn line(&self) -> Option<String> {
        let key = |key: &u32| {
            let set = self.ring.get(*key, Operation::Write).ok()?;
            Some(json!({ "ids": set.ids().collect::<Vec<_>>(), "max_errors": set.max_errors() }))
        };
        let keys: Option<Vec<_>> = self.keys.iter().map(key).collect();
        Some(json!({ "keys": keys?, "errors": self.errors }).to_string())
    }

    /// Runs the batch with responses in this order, and returns the instance that failed it, if any.
    fn run(&self, order: &[String]) -> Option<String> {
        let mut answers = HashMap::new();
        let mut batch = self
            .ring
            .batch(Operation::Write, &self.keys, |instance, _| {
                let (answer, answered) = oneshot::channel::<Result<(), u16>>();
                answers.insert(instance.id.to_string(), answer);
                async move { answered.await.unwrap() }
            })
            .client_errors(|status| status / 100 == 4);
        assert_eq!(answers.len(), order.len(), "each owner of a key is called exactly once");
        for id in order {
            let answer = self.errors.get(id).map_or(Ok(()), |status| Err(*status));
            let _ = answers.remove(id).unwrap().send(answer);
            match (&mut batch).now_or_never() {
                None => {}
                Some((Ok(()), _)) => return None,
                Some((Err(CallError::Instance { id, error }), _)) => {
                    assert_eq!(self.errors.get(&*id), Some(&error));
                    return Some(id.to_string());
                }
                Some((Err(error), _)) => panic!("{error}"),
            }
        }
        panic!("the batch is still pending after all responses");
    }
}

#[test]
fn batch_outcomes_match_dskit() {
    let Some(program) = go::build("dskit-batch", "dskit-batch", &[]) else {
        return skip_or_fail("Go is not installed, so interop/ cannot be built");
    };
    let mut rng = StdRng::seed_from_u64(17);
    let batches = (0..5000).map(|_| Batch::random(&mut rng));
    let batches: Vec<(String, Batch)> = batches.filter_map(|batch| Some((batch.line()?, batch))).collect();
    assert!(batches.len() > 2000);
    let mut child = Command::new(program).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let asked: String = batches.iter().map(|(line, _)| format!("{line}\n")).collect();
    let writer = std::thread::spawn(move || stdin.write_all(asked.as_bytes()));
    let output = child.wait_with_output().unwrap();
    writer.join().unwrap().unwrap();
    let outcomes = String::from_utf8(output.stdout).unwrap();
    let mut failed = 0;
    let mut earlier = 0;
    for ((line, batch), outcome) in batches.iter().zip(outcomes.lines()) {
        let Outcome { order, failed: theirs } = serde_json::from_str(outcome).unwrap();
        let ours = batch.run(&order);
        assert_eq!(ours.is_some(), theirs.is_some(), "{line} {order:?}");
        failed += usize::from(ours.is_some());
        if ours != theirs {
            // dskit and Annulus may blame different instances in one case: when client errors and other errors exceed
            // the limit together, but neither does alone. dskit then waits for all responses, and Annulus does not.
            let statuses: Vec<u16> = batch.errors.values().copied().collect();
            assert!(statuses.contains(&400) && statuses.contains(&503), "{line} {order:?}: {ours:?}, not {theirs:?}");
            earlier += 1;
        }
    }
    assert_eq!(outcomes.lines().count(), batches.len());
    assert!(failed > 500 && earlier * 4 < failed, "{failed} failed, {earlier} of them earlier than in dskit");
}
