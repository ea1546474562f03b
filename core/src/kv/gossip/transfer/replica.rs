//! Chooses the next transfer of one scope.

mod catch_up;
mod disk;
mod leave;
mod lineage;
mod repair;
mod saving;

use std::time::{Duration, Instant};

use self::lineage::{Delivery, Polling};
pub use self::saving::Saving;
use super::failures::Failures;
use super::message::Page;
use super::pass::{Direction, Lineages, Pass, Position};
use crate::clock::Now;
use crate::cold::ColdSort as _;
use crate::kv::codec::Scope;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::durability::local_copy::LocalCopy;
use crate::kv::gossip::durability::peer_copy::{PeerCopies, PeerCopy};
use crate::kv::gossip::durability::report::{Report, Standing, Summary};
use crate::kv::gossip::state::peers::{Peer, Repeats, retain_peers};
use crate::wire::NodeName;

/// Number of failures after which a repair or a leaving node stops trying a peer.
pub(super) const MAX_ATTEMPTS: u32 = 3;

/// Age at which a node that needs a source or a disk requests a peer's summary again. The peer may have caught up or
/// registered the type since.
const SUMMARY_LIFETIME: Duration = Duration::from_secs(5);

/// Minimum pause between repairs. The duration of the last one is added.
const REPAIR_PAUSE: Duration = Duration::from_secs(1);

/// The transfers that a replica needs next. The default needs none.
#[derive(Debug, Default)]
pub(super) struct Needs {
    /// The peers whose summaries to request, preferred ones first.
    pub(super) summaries: Vec<NodeName>,
    pub(super) pass: Option<Pass>,
}

/// The inputs of a decision.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) now: Now,
    pub(super) store: &'a GossipStore,
    pub(super) failures: &'a Failures,
    /// Whether a request for summaries is in flight.
    pub(super) awaits_summaries: bool,
}

impl<'a> View<'a> {
    /// Iterates over the peers, preferred ones first.
    pub(super) fn peers(self) -> impl Iterator<Item = &'a NodeName> {
        self.store.peers.iter().map(|peer| &peer.name)
    }

    pub(super) fn failed_attempts(self, peer: &NodeName) -> u32 {
        self.failures.of(peer).map_or(0, |failure| failure.count)
    }

    fn since(self, earlier: Instant) -> Duration {
        self.now.mono.saturating_duration_since(earlier)
    }
}

/// The keys that a member had, and that this node has not received in full.
#[derive(Debug)]
pub(super) struct Expected {
    pub(super) peer: NodeName,
    pub(super) keys: u64,
    /// When the member had them, in milliseconds since the Unix epoch.
    unix_millis: i64,
    /// The store's count of invalid values at that time.
    invalid_values: u64,
}

/// This node's copy of a scope, its peers' copies, and the transfers between them.
#[derive(Debug)]
pub(super) struct Replica {
    pub(super) local: LocalCopy,
    pub(super) copies: PeerCopies,
    /// Whether readiness waits even before a member is known to have keys.
    pub(super) is_initial: bool,
    pub(super) progress_at: Instant,
    pub(super) pass: Option<Pass>,
    /// Where an interrupted pass with a source stopped.
    pub(super) resume: Position,
    pub(super) expected: Option<Expected>,
    /// A member whose keys do not fit in this node's limits.
    pub(super) too_large: Option<NodeName>,
    /// A live member that this node went on without.
    pub(super) unreachable: Option<NodeName>,
    /// Whether this node is leaving, and no remaining member is known to have its keys yet.
    pub(super) is_offloading: bool,
    /// Whether this node is leaving, and its peers need none of its broadcasts.
    pub(super) is_shared: bool,
    /// When a peer last got a page that was not the final one. This node may be unable to connect to that peer.
    pub(super) served_at: Option<Instant>,
    pub(super) delivery: Option<Delivery>,
    pub(super) polling: Polling,
    repair_with: Option<NodeName>,
    next_repair: Instant,
    repairs: Repeats,
}

impl Replica {
    pub(super) fn new(now: Instant, scope: Scope, is_initial: bool, run: u64) -> Self {
        Self {
            local: LocalCopy::new(now, scope, run),
            copies: PeerCopies::new(),
            is_initial,
            progress_at: now,
            pass: None,
            resume: Position::default(),
            expected: None,
            too_large: None,
            unreachable: None,
            is_offloading: false,
            is_shared: false,
            served_at: None,
            delivery: None,
            polling: Polling::default(),
            repair_with: None,
            next_repair: now,
            repairs: Repeats::default(),
        }
    }

    /// Returns `true` if the node serves its copy, and has all keys that a member is known to have had.
    pub(super) fn is_complete(&self) -> bool {
        self.local.is_served() && self.expected.is_none()
    }

    /// Returns `true` if the replica has work that depends on time.
    pub(super) fn is_busy(&self) -> bool {
        self.local.standing == Standing::CatchingUp
            || self.is_offloading
            || self.pass.is_some()
            || self.repair_with.is_some()
    }

    /// Updates the standing, and returns the next transfers.
    pub(super) fn decide(&mut self, view: View<'_>) -> Needs {
        if self.pass.is_some() || self.too_large.is_some() {
            Needs::default()
        } else if self.is_offloading {
            self.offload(view)
        } else if let Some(needs) = self.await_disk(view) {
            needs
        } else if let Some(peer) = self.repair_with.clone() {
            self.repair(view, peer)
        } else if self.local.standing == Standing::Source {
            Needs::default()
        } else {
            self.catch_up(view)
        }
    }

    /// Returns the peers without a recent summary, starting with those that have sent none.
    pub(super) fn outdated(&self, view: View<'_>, lifetime: Duration) -> Vec<NodeName> {
        let received_at = |peer: &NodeName| self.copies.get(peer).map(|copy| copy.at);
        let is_outdated = |peer: &&NodeName| received_at(peer).is_none_or(|at| view.since(at) >= lifetime);
        let mut peers: Vec<NodeName> = view.peers().filter(is_outdated).cloned().collect();
        peers.cold_sort_by_key(|peer| (view.failed_attempts(peer), received_at(peer)));
        peers
    }

    /// Returns a pass with the most reliable peer whose copy is `suitable`.
    fn pass_with(&self, view: View<'_>, direction: Direction, suitable: impl Fn(&PeerCopy) -> bool) -> Option<Pass> {
        let candidates = view.peers().filter_map(|peer| self.copies.get_key_value(peer));
        let candidates = candidates.filter(|(_, copy)| suitable(copy));
        let (peer, copy) = candidates.min_by_key(|(peer, _)| view.failed_attempts(peer))?;
        Some(Pass::new(view.now.mono, view.store, peer.clone(), copy.summary, direction))
    }

    /// Forgets the expected keys if as many have arrived by now.
    pub(super) fn check_expected(&mut self, store: &GossipStore) {
        let has_arrived = |expected: &mut Expected| {
            store.sender().keys_as_of(&self.local.scope, expected.unix_millis) >= expected.keys
        };
        if self.local.standing != Standing::CatchingUp {
            self.expected.take_if(has_arrived);
        }
    }

    /// Records that `peer` has keys that this node lacks, unless another member had more.
    fn expect(&mut self, now: Now, store: &GossipStore, peer: &NodeName, keys: u64) {
        if self.expected.as_ref().is_none_or(|expected| expected.keys < keys) {
            let invalid_values = store.stats.invalid_value;
            self.expected = Some(Expected { peer: peer.clone(), keys, unix_millis: now.unix_millis(), invalid_values });
        }
    }

    /// Holds back operations again, because a node that started alone has found a member that may have more keys.
    pub(super) fn resume_catching_up(&mut self, now: Instant) {
        if self.local.standing == Standing::Unchecked {
            self.local.standing = Standing::CatchingUp;
            self.progress_at = now;
            self.repair_with = None;
        }
    }

    pub(super) fn summary_received(
        &mut self,
        now: Now,
        store: &GossipStore,
        peer: &NodeName,
        summary: Summary,
        report: Report,
    ) {
        let local = store.summary(&self.local.scope);
        let has_more = (summary.standing() == Standing::Source || report.has_loaded) && summary.keys > local.keys;
        let will_have_more = local.keys == 0 && report.unloaded.as_ref().is_some_and(|disk| disk.time.is_some());
        let may_lack_keys = (has_more || will_have_more) && !self.local.is_complete_beside(summary.standing(), &report);
        if may_lack_keys && !self.is_offloading {
            self.resume_catching_up(now.mono);
        }

        let difference = local.sum.zip(summary.sum).map(|(local, remote)| local.wrapping_sub(remote));
        let earlier = self.copies.get(peer).filter(|earlier| earlier.summary.standing == summary.standing);
        let is_loading =
            report.unloaded.is_some() && earlier.is_some_and(|earlier| earlier.summary.keys < summary.keys);
        let earlier = earlier.filter(|earlier| earlier.report.unloaded.is_none());
        let merged = match difference {
            // Deleted keys may have no digest, but a node that is catching up needs them too.
            Some(0) if self.local.standing != Standing::CatchingUp || local.keys >= summary.keys => {
                self.repairs.forget(peer);
                true
            }
            Some(difference) if self.repair_with.as_ref() == Some(peer) => {
                !self.repairs.record(peer, difference).is_power_of_two()
            }
            _ => earlier.is_some_and(|earlier| earlier.merged),
        };
        if is_loading || !self.copies.contains_key(peer) {
            self.progress_at = now.mono;
        }

        let copy = PeerCopy { summary, report, at: now.mono, is_equal: difference == Some(0), merged };
        self.compare_lineages(now, store, peer, &copy);
        self.copies.insert(peer.clone(), copy);
    }

    pub(super) fn begin_pass(&mut self, now: Now, store: &GossipStore, mut pass: Pass) {
        pass.is_retry = self.expected.is_some();
        if self.local.standing == Standing::CatchingUp {
            self.expect(now, store, &pass.peer, pass.summary.keys);
        }
        if pass.is_resumable() {
            pass.position = std::mem::take(&mut self.resume);
        }
        if pass.position.keys == 0 {
            let ours = self.local.current_lineage(now, store);
            let theirs = self.copies.get(&pass.peer).map(|copy| copy.report.clone()).unwrap_or_default();
            pass.lineages = Some(Lineages { ours, theirs, rejected: store.contents.rejected() });
        }
        self.pass = Some(pass);
    }

    /// Handles a response to the pass. Returns the reason if the response is unusable.
    pub(super) fn page_merged(&mut self, now: Instant, store: &GossipStore, page: Option<Page>) -> Result<(), String> {
        let Some(pass) = &mut self.pass else { return Ok(()) };
        if self.local.standing == Standing::CatchingUp && pass.exceeds_limits(store) {
            self.too_large = self.pass.take().map(|pass| pass.peer);
            return Ok(());
        }
        if let Err(error) = pass.advance(now, store, page) {
            self.copies.remove(&pass.peer);
            return Err(error);
        }
        self.progress_at = now;

        let Some(pass) = self.pass.take_if(|pass| pass.is_done()) else { return Ok(()) };
        self.merge_lineages(store, &pass);
        self.next_repair = now + REPAIR_PAUSE + now.saturating_duration_since(pass.begun);
        if let Some(copy) =
            self.copies.get_mut(&pass.peer).filter(|copy| copy.summary.standing == pass.summary.standing)
        {
            copy.merged = true;
        }
        // A first pass covers its summary even if deleted keys expire meanwhile. Before a retry, the peer may have
        // restarted with fewer keys.
        self.expected.take_if(|expected| {
            (!pass.is_retry || expected.keys <= pass.position.keys)
                && pass.direction == Direction::Pull
                && expected.invalid_values == store.stats.invalid_value
        });
        Ok(())
    }

    /// Ends the pass early, and keeps its position for the next source.
    pub(super) fn interrupt_pass(&mut self) {
        if let Some(pass) = self.pass.take().filter(Pass::is_resumable) {
            self.resume = pass.into_finished_position();
        }
    }

    pub(super) fn peers_changed(&mut self, peers: &[Peer]) {
        let is_gone = |name: &NodeName| Peer::find(peers, name).is_none();
        retain_peers(&mut self.copies, peers);
        self.repairs.retain(peers);
        self.repair_with.take_if(|peer| is_gone(peer));
        if self.pass.as_ref().is_some_and(|pass| is_gone(&pass.peer)) {
            self.interrupt_pass();
        }
    }
}

impl AsRef<LocalCopy> for Replica {
    fn as_ref(&self) -> &LocalCopy {
        &self.local
    }
}

impl AsMut<LocalCopy> for Replica {
    fn as_mut(&mut self) -> &mut LocalCopy {
        &mut self.local
    }
}
