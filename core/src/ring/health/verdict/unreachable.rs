//! Finds the instances that gossip has declared dead, but that lookups still use.

use crate::ring::Snapshot;
use crate::ring::health::sightings::Failures;

/// The instances with a failed member and a heartbeat that counts as recent.
#[derive(Debug, Default)]
pub(super) struct Unreachable<'a> {
    /// The instances without a heartbeat since their death.
    pub(super) silent: Vec<&'a str>,
    /// The instances whose heartbeats still arrive. They probably receive nothing.
    pub(super) sending: Vec<&'a str>,
}

impl<'a> Unreachable<'a> {
    pub(super) fn of(snapshot: &'a Snapshot, failures: &Failures) -> Self {
        let mut found = Self::default();
        for (one, last) in snapshot.heartbeats().filter(|(_, last)| last.fresh) {
            match failures.get(&one.id) {
                Some(failure) if *failure < last.timestamp => found.sending.push(&*one.id),
                Some(_) => found.silent.push(&*one.id),
                None => {}
            }
        }
        found
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.silent.is_empty() && self.sending.is_empty()
    }
}
