//! Writes heartbeats, and measures their latency and their age at other nodes.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use annulus::Node;
use annulus::clock::Now;
use annulus::kv::Value;
use annulus::ring::Desc;
use annulus_core::kv::CasAction;
use annulus_testkit::measure::large_ring::{self, with_heartbeat};
use anyhow::{Context, Result};
use tokio::time::MissedTickBehavior;

/// The ring's key.
pub(crate) const KEY: &str = "collectors/ring";

/// How long each compare-and-swap took, in milliseconds, and how many failed.
#[derive(Default)]
pub(crate) struct Writes(Mutex<(Vec<f64>, u64)>);

impl Writes {
    /// Returns the measurements since the last call.
    pub(crate) fn take(&self) -> (Vec<f64>, u64) {
        self.0.lock().map(|mut writes| std::mem::take(&mut *writes)).unwrap_or_default()
    }
}

/// Writes the heartbeats of one instance, for ever.
pub(crate) async fn write(node: Node, index: usize, beat: Duration, writes: Arc<Writes>) {
    tokio::time::sleep(beat.mul_f64(rand::random())).await;
    let mut ticks = tokio::time::interval(beat);
    // Skip missed heartbeats, as the dskit side does.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        let began = Instant::now();
        let done = node.store().cas(KEY, Box::new(move |stored| heartbeat(stored, index))).await;
        let Ok(mut writes) = writes.0.lock() else { return };
        match done {
            Ok(_) => writes.0.push(began.elapsed().as_secs_f64() * 1e3),
            Err(_) => writes.1 += 1,
        }
    }
}

/// Sets one instance's timestamp to the current time.
fn heartbeat(stored: Option<&Value>, index: usize) -> CasAction {
    match stored.and_then(|value| value.downcast_ref::<Desc>()) {
        Some(ring) => CasAction::Write(Value::new(with_heartbeat(ring, index, Now::read().unix_secs()))),
        None => CasAction::Abort("there is no ring".to_owned()),
    }
}

/// Returns each instance's last heartbeat as seen by `node`, in Unix seconds.
pub(crate) async fn timestamps(node: &Node) -> Result<Vec<i64>> {
    let entry = node.store().get(KEY).await?.context("there is no ring")?;
    Ok(large_ring::timestamps(entry.value.downcast_ref().context("not a ring")?))
}

/// Returns the age in seconds of each instance's last heartbeat at each node. Timestamps are whole seconds, so an age
/// can be up to one second too high.
pub(crate) async fn ages(nodes: &[Node]) -> Result<Vec<f64>> {
    let mut ages = Vec::new();
    for node in nodes {
        let dates = timestamps(node).await?;
        let now = Now::read().unix.as_secs_f64();
        ages.extend(dates.into_iter().map(|date| now - date as f64));
    }
    Ok(ages)
}
