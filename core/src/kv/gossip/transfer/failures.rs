//! Tracks the peers whose last requests failed.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::backoff::Backoff;
use crate::kv::gossip::state::peers::{Peer, retain_peers};
use crate::wire::NodeName;

pub(super) const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(3));

/// The consecutive failures of requests to one peer.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) count: u32,
    pub(super) since: Instant,
    pub(super) error: String,
    retry_at: Instant,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Failures(BTreeMap<NodeName, Failure>);

impl Failures {
    pub(super) fn record(&mut self, now: Instant, peer: &NodeName, result: Result<(), String>) {
        let earlier = self.0.remove(peer);
        let Err(error) = result else { return };
        let count = earlier.as_ref().map_or(1, |earlier| earlier.count.saturating_add(1));
        let since = earlier.map_or(now, |earlier| earlier.since);
        let retry_at = now + RETRY_BACKOFF.delay_after(count);
        self.0.insert(peer.clone(), Failure { count, since, error, retry_at });
    }

    pub(super) fn of(&self, peer: &NodeName) -> Option<&Failure> {
        self.0.get(peer)
    }

    /// Returns `false` while requests to the peer are backing off.
    pub(super) fn allows(&self, now: Instant, peer: &NodeName) -> bool {
        self.of(peer).is_none_or(|failure| failure.retry_at <= now)
    }

    /// Returns the peer that has been failing for longest.
    pub(super) fn oldest(&self) -> Option<(&NodeName, &Failure)> {
        self.0.iter().min_by_key(|(_, failure)| failure.since)
    }

    pub(super) fn retain(&mut self, peers: &[Peer]) {
        retain_peers(&mut self.0, peers);
    }
}
