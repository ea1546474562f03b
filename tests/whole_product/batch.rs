//! Runs a range of seeds on two threads, and reports the failures and the sums of the seeds' counts.

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::catch_unwind;

use annulus::testing::Cluster;
use annulus_core::test_support::seeds::replayed;
use anyhow::Result;
use parking_lot::Mutex;

use crate::oracle::Oracle;
use crate::world::World;

/// The result of one seed.
#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) passed: bool,
    pub(crate) counts: BTreeMap<String, usize>,
}

impl Outcome {
    /// Prints a line if the seed has failed, and its history if it is the only one that runs.
    pub(crate) fn report(world: &World, result: &Result<()>) -> Self {
        let setup = world.setup;
        if is_only_seed() {
            println!("{setup:?}");
        }
        let name = format!("seed {} ({} to {}, {:?})", setup.seed, setup.old, setup.new, setup.method);
        Self::report_run(&name, &world.oracle.lock(), &world.fleet.cluster, result)
    }

    /// Like [`Outcome::report`], for any cluster.
    pub(crate) fn report_run(name: &str, oracle: &Oracle, cluster: &Cluster, result: &Result<()>) -> Self {
        if is_only_seed() {
            println!("{}", oracle.report());
        }
        if let Err(error) = result {
            println!("{name}: {error}");
        }

        let mut counts = oracle.counts.clone();
        counts.insert("virtual seconds".into(), cluster.elapsed().as_secs() as usize);
        Self { passed: result.is_ok(), counts }
    }
}

pub(crate) fn is_only_seed() -> bool {
    replayed().is_some_and(|seeds| seeds.count() == 1)
}

#[derive(Default)]
struct Total {
    count: usize,
    /// The number of seeds that contributed.
    seeds: usize,
}

/// Runs the seeds in `ANNULUS_SEED`, or else those in `default`. Fails after the last one if any has failed.
/// Returns the sums of the counts.
pub(crate) fn check(default: Range<u64>, run: fn(u64) -> Outcome) -> BTreeMap<String, usize> {
    let waiting = Mutex::new(replayed().unwrap_or(default));
    let failed = Mutex::new(Vec::new());
    let totals = Mutex::new(BTreeMap::<String, Total>::new());
    let work = || {
        for seed in std::iter::from_fn(|| waiting.lock().next()) {
            let outcome = catch_unwind(|| run(seed)).unwrap_or_else(|_| {
                println!("seed {seed} panicked");
                Outcome::default()
            });
            failed.lock().extend((!outcome.passed).then_some(seed));
            let mut totals = totals.lock();
            for (what, count) in outcome.counts {
                let total = totals.entry(what).or_default();
                total.count += count;
                total.seeds += usize::from(count > 0);
            }
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(work);
        work();
    });

    let totals = totals.into_inner();
    for (what, Total { count, seeds }) in &totals {
        println!("{count:>9} in {seeds:>4} seeds  {what}");
    }
    let failed = failed.into_inner();
    assert!(failed.is_empty(), "{} seeds failed; replay one with ANNULUS_SEED: {failed:?}", failed.len());
    totals.into_iter().map(|(what, total)| (what, total.count)).collect()
}
