//! Saves an idle node its routine visits to the record while other nodes make them.
//!
//! Every visit leaves its result in gossip, where a read costs no request. A node that finds a new visit there, and no
//! other change, would learn nothing from a visit of its own. The fleet's routine visits thus do not grow with its size.

use std::time::{Duration, Instant};

use crate::clock::Now;
use crate::kv::{StoreError, StoreKind};
use crate::migration::model::config::side::Side;
use crate::migration::model::message::{Task, TaskResult};
use crate::migration::model::record::Record;
use crate::migration::shared::Shared;
use crate::migration::shared::requests::job::Job;

/// The longest time without a visit of this node's own, which renews its report.
const MAX_ABSENCE: Duration = Duration::from_secs(300);

/// See the [module documentation](self).
#[derive(Debug)]
pub(super) struct Lookout {
    gossip: Side,
    until: Instant,
    pub(super) due: Option<Instant>,
}

impl Lookout {
    /// Starts watching after a complete visit. Returns `None` without gossip or other nodes.
    pub(super) fn start(shared: &mut Shared, now: Now) -> Option<Self> {
        let gossip = [Side::A, Side::B].into_iter().find(|side| shared.config.name(*side) == StoreKind::Memberlist)?;
        let has_peers = shared.durable.record.known.nodes.len() > 1;
        has_peers.then(|| Self { gossip, until: now.mono + MAX_ABSENCE, due: Some(next_poll(shared, now)) })
    }

    /// Reads the record in gossip if that is due.
    pub(super) fn step(&mut self, shared: &mut Shared, now: Now) {
        if self.due.take_if(|due| *due <= now.mono).is_some()
            && let Some(key) = shared.config.record_key.clone()
        {
            shared.requests.submit(Job::Lookout, self.gossip, Task::Get { key });
        }
    }

    /// Handles the record in gossip. Returns whether this node must visit.
    pub(super) fn on_result(&mut self, shared: &mut Shared, result: Result<TaskResult, StoreError>, now: Now) -> bool {
        let Ok(TaskResult::Value(Some(found))) = result else { return true };
        let before = Record::clone(&shared.durable.record.known);
        shared.durable.record.learn(&found, now);

        let after = &shared.durable.record.known;
        let server = shared.config.name(self.gossip.other());
        let was_visited = after.ticks(server) > before.ticks(server);
        let has_changed = after.digest() != before.digest() || after.is_stopped() != before.is_stopped();
        self.due = Some(next_poll(shared, now));
        !was_visited || has_changed || self.until <= now.mono
    }
}

/// The jitter keeps nodes from looking, and then visiting, all at once.
fn next_poll(shared: &mut Shared, now: Now) -> Instant {
    now.mono + shared.backoff.jitter(shared.config.parity_period)
}
