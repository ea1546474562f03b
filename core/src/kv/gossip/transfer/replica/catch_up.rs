//! Selects the members from which a starting node fetches a scope.

use std::time::Duration;

use super::disk::DISK_SUMMARY_LIFETIME;
use super::{MAX_ATTEMPTS, Needs, Replica, SUMMARY_LIFETIME, View};
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::durability::peer_copy::PeerCopy;
use crate::kv::gossip::durability::report::Standing;
use crate::kv::gossip::transfer::pass::{Direction, Position};
use crate::wire::NodeName;

/// How long requests to a live member must fail before a node without a source goes on without it.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(15);

/// How long a node that has found only empty sources waits for other summaries.
const EMPTY_SOURCE_WAIT: Duration = Duration::from_millis(250);

impl Replica {
    pub(super) fn catch_up(&mut self, view: View<'_>) -> Needs {
        if self.copies.values().any(|copy| copy.is_source() && copy.is_pulled()) {
            return self.check_other_sources(view);
        }

        let lifetime = if self.local.standing == Standing::CatchingUp { SUMMARY_LIFETIME } else { Duration::MAX };
        let mut needs = Needs { summaries: self.outdated(view, lifetime), ..Needs::default() };
        if self.copies.values().any(PeerCopy::is_source) {
            needs.pass = self.pass_with(view, Direction::Pull, PeerCopy::is_source);
            // Look for other sources only after a failure.
            if view.failures.oldest().is_none() {
                needs.summaries.clear();
            }
            return needs;
        }

        let silent: Vec<&NodeName> = view.peers().filter(|peer| !self.copies.contains_key(*peer)).collect();
        if silent.iter().any(|peer| view.failed_attempts(peer) == 0) {
            return needs;
        }

        if self.local.saved.is_pending() || self.unloaded_peer().is_some() {
            return Needs { summaries: self.outdated(view, DISK_SUMMARY_LIFETIME), ..needs };
        }

        // No member is a source, so merge the copies that there are.
        if !self.copies.values().all(PeerCopy::is_pulled) {
            needs.pass = self.pass_with(view, Direction::Pull, |copy| !copy.is_pulled());
            return needs;
        }
        // Failures from before this catch-up do not count.
        let failures = silent.iter().filter_map(|peer| view.failures.of(peer));
        let mut failing_for = failures.map(|failure| view.since(failure.since.max(self.progress_at)));
        if failing_for.any(|time| time < UNREACHABLE_AFTER) {
            return needs;
        }

        let has_type = |copy: &PeerCopy| copy.summary.standing() != Standing::Unregistered;
        let is_checked = silent.is_empty() && self.copies.values().any(has_type);
        self.finish(view.store, if is_checked { Standing::Source } else { Standing::Unchecked });
        self.unreachable = silent.first().copied().cloned();
        needs
    }

    /// Finishes unless another source has more keys. Members that started in a partition are sources without any.
    fn check_other_sources(&mut self, view: View<'_>) -> Needs {
        let keys = view.store.summary(&self.local.scope).keys;
        if keys == 0 && self.unloaded_peer().is_some() {
            return Needs { summaries: self.outdated(view, DISK_SUMMARY_LIFETIME), ..Needs::default() };
        }

        let has_more = |copy: &PeerCopy| copy.is_source() && !copy.merged && copy.summary.keys > keys;
        let pass = self.pass_with(view, Direction::Pull, has_more);
        if pass.as_ref().is_some_and(|pass| view.failed_attempts(&pass.peer) < MAX_ATTEMPTS) {
            return Needs { pass, ..Needs::default() };
        }
        let has_waited = keys > 0 || !view.awaits_summaries || view.since(self.progress_at) >= EMPTY_SOURCE_WAIT;
        if has_waited {
            self.finish(view.store, Standing::Source);
        }
        Needs::default()
    }

    /// Returns a member whose disk may have keys that it has not loaded yet.
    pub(crate) fn unloaded_peer(&self) -> Option<&NodeName> {
        self.copies.iter().find(|(_, copy)| copy.report.unloaded.is_some()).map(|(peer, _)| peer)
    }

    /// Accepts the local copy as complete.
    pub(crate) fn skip(&mut self, store: &GossipStore) {
        let loads_first = self.local.force_disk();
        if !loads_first && (self.local.standing == Standing::CatchingUp || self.unreachable.is_some()) {
            self.finish(store, Standing::Source);
        }
        self.too_large = None;
        self.expected = None;
    }

    fn finish(&mut self, store: &GossipStore, standing: Standing) {
        if std::mem::replace(&mut self.local.standing, standing) != standing {
            self.check_expected(store);
        }
        self.unreachable = None;
        self.resume = Position::default();
    }
}
