//! The gate `mirroring`, which checks each process's counters of mirror writes.
//!
//! A healthy process also counts errors: dskit tries each mirror write only once, and a write to memberlist fails if a
//! gossip message arrives meanwhile or if the write changes nothing. The window holds only two or three writes, so in a
//! large fleet all of them fail by chance on some process. Such a process is scraped again until its writes succeed, or
//! until too many have failed for chance to explain.

use std::time::Duration;

use crate::inspect::check::Check;
use crate::inspect::fleet::{Fleet, RingView, User};
use crate::inspect::input::Metrics;
use crate::inspect::report::GateReport;
use crate::inspect::stage::Stage;
use annulus_core::migration::GateState::{Closed, Unknown};
use annulus_core::migration::gate_table::MIRRORING;

/// A process's mirror writes to one ring between its first and its latest scrape.
#[derive(Clone, Copy)]
struct Writes {
    total: u64,
    errors: u64,
}

pub(super) fn evaluate(ring: &RingView<'_>) -> Option<GateReport> {
    mirroring_users(ring).next()?;
    let mut check = Check::of_ring(MIRRORING, ring);
    let conclusive = conclusive_errors(ring);
    let mut unreported = Vec::new();
    let mut failing = Vec::new();
    let mut suspected = Vec::new();
    let mut flaky = Vec::new();
    for user in mirroring_users(ring) {
        let Some((first, last)) = user.node.endpoint.scrapes() else { continue };
        if !last.clients_of(ring.key).iter().any(|client| client.mirror_enabled) {
            // A reader writes nothing, so its static configuration is evidence enough.
            unreported.extend(user.ring.instance_id.as_deref());
            continue;
        }
        let writes = Writes::between(first, last, ring.key);
        match writes.errors {
            0 => {}
            errors if errors == 1 || writes.has_success() => flaky.push(user.name()),
            errors if errors < conclusive => suspected.push(user.name()),
            _ => failing.push(user.name()),
        }
    }
    let store = ring.store_name(ring.primary.other());
    check.blame(Closed, failing, |_, list| {
        format!("the mirror writes of {list} to {store} keep failing. See the process's log")
    });
    check.blame(Unknown, suspected, |_, list| {
        format!("recent mirror writes of {list} to {store} failed, but too few were seen to tell why. Inspect again")
    });
    check.blame(Unknown, unreported, |_, list| format!("the multikv metrics of {list} do not confirm mirroring"));
    check.warn(flaky, |_, list| {
        format!("some mirror writes of {list} to {store} failed, as also happens without a fault")
    });
    Some(check.finish(format!("mirror writes to {store} succeed")))
}

/// Returns the delay until another scrape can decide whether a process's mirror writes keep failing, or `None` if no
/// process is in doubt.
pub(in crate::inspect) fn next_scrape(fleet: &Fleet<'_>) -> Option<Duration> {
    let is_pending = |ring: &&RingView<'_>| {
        let conclusive = conclusive_errors(ring);
        mirroring_users(ring).any(|user| {
            let Some((first, last)) = user.node.endpoint.scrapes() else { return false };
            let writes = Writes::between(first, last, ring.key);
            // The limit on scrapes ends the wait for a process that has stopped writing.
            (1..conclusive).contains(&writes.errors)
                && !writes.has_success()
                && user.node.endpoint.scraped <= conclusive
        })
    };
    let rings = fleet.rings.iter().filter(|ring| ring.timing.has_heartbeats);
    rings.filter(is_pending).map(|ring| ring.timing.period).max()
}

fn mirroring_users<'r, 'a>(ring: &'r RingView<'a>) -> impl Iterator<Item = &'r User<'a>> {
    ring.users.iter().filter(|user| user.stage.is_ok_and(Stage::mirrors))
}

/// Returns the number of errors without a success that closes the gate: 5 for three processes and 10 for a thousand.
/// If a tenth of healthy writes fail independently, fewer than one inspection in a thousand reaches it by chance.
fn conclusive_errors(ring: &RingView<'_>) -> u64 {
    4 + u64::from(ring.users.len().checked_ilog(3).unwrap_or(0))
}

impl Writes {
    fn between(first: &Metrics, last: &Metrics, key: &str) -> Self {
        let counters = |metrics: &Metrics| {
            metrics.clients_of(key).into_iter().fold((0_u64, 0_u64), |(writes, errors), client| {
                (writes.saturating_add(client.writes), errors.saturating_add(client.errors))
            })
        };
        let (before, after) = (counters(first), counters(last));
        // Counters that decreased were reset by a restart.
        let (total, errors) = after.0.checked_sub(before.0).zip(after.1.checked_sub(before.1)).unwrap_or(after);
        Self { total, errors }
    }

    /// Returns `true` if a write has succeeded. A write is counted when it starts, so the last may still fail.
    const fn has_success(self) -> bool {
        self.total.saturating_sub(self.errors) > 1
    }
}
