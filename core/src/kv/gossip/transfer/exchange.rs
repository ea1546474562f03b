//! Keeps a replica's [`Lineage`] current, and passes it on. Nodes without a disk take part too.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::Transfers;
use super::message::{Delivered, Envelope, Receipt, Request, Standing};
use super::pass::{Direction, Pass};
use super::replica::{PeerCopy, Replica, View};
use crate::clock::Now;
use crate::kv::codec::Scope;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::durability::lineage::{Lineage, Load};
use crate::kv::gossip::durability::report::{Report, Unloaded};
use crate::wire::NodeName;

/// Interval at which a node compares its lineage with the next peer, if there are disks or a record of doubt.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(15);

/// The time in which the removals on a loaded disk reach the other members, in seconds.
const SPREAD_SECS: i64 = 60;

/// How long a copy with keys must have run to count as rebuilt without an import.
const REBUILT_AFTER: Duration = Duration::from_secs(3600);

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Exchange {
    pub(super) lineage: Lineage,
    /// The loads of outdated disks that the next step raises as doubts.
    pub(super) outdated: Vec<Load>,
    pub(super) delivery: Option<Delivery>,
    pub(super) due: Option<Instant>,
    /// The latest time in the lineage on this node's disk. After a boot, the clock may be behind it.
    pub(super) saved_until: i64,
    /// The earliest start of a peer that was catching up when it reported. Its lineage had no beginning yet.
    earliest_peer_start: Option<i64>,
    turn: usize,
}

/// The news for a peer that it has everything that this node had.
#[derive(Debug)]
pub(super) struct Delivery {
    pub(super) peer: NodeName,
    pub(super) lineage: Lineage,
    rejected: u64,
    /// The id of the request that awaits its response.
    pub(super) request: Option<u64>,
}

impl Exchange {
    pub(super) fn meet(&mut self, other: &Lineage) {
        let began = self.lineage.began.max(other.began);
        let loads = self.lineage.meet(other);
        // A disk from before a rebuild also lists the harmless starts of the earlier cluster.
        let since = began.min(loads.iter().map(|load| load.at).max());
        self.outdated.extend(loads.into_iter().filter(|load| Some(load.at) >= since));
    }

    /// Like [`Exchange::meet`], for the lineage on this node's disk.
    pub(super) fn meet_saved(&mut self, saved: &Lineage) {
        self.saved_until = saved.loads.iter().map(|load| load.at).fold(saved.kept_since, i64::max);
        self.meet(saved);
    }

    /// Adds the removals that the local store has forgotten.
    fn observe(&mut self, now: Now, store: &GossipStore) {
        // Times in the future would make every disk outdated, and displace the real loads.
        let present = now.unix_secs().max(self.saved_until);
        let latest = present.saturating_add_unsigned(store.config.max_clock_skew.as_secs());
        self.lineage.loads.retain(|load| load.at <= latest);
        self.lineage.begin_by(store.contents.history_start().min(now.unix_secs()));
        self.lineage.forget_before(store.retention().kept_since(now), SPREAD_SECS);
        self.lineage.kept_since = self.lineage.kept_since.min(present);
    }

    /// See [`Lineage::rebuilt`].
    pub(super) fn rebuilt(&mut self, now: Now, store: &GossipStore) {
        self.observe(now, store);
        if let Some(started) = self.earliest_peer_start {
            self.lineage.begin_by(started);
        }
        self.lineage.rebuilt();
    }

    pub(super) fn pass_ended(&mut self, store: &GossipStore, pass: &Pass) {
        let Some(start) = pass.intact_lineages(store) else { return };
        if pass.covers_summary() {
            self.lineage.absorb(&start.theirs.lineage);
        }
        if pass.direction == Direction::Both {
            self.deliver(&pass.peer, start.ours.clone(), &start.theirs);
        }
    }

    /// Records that `peer`, whose report was `theirs`, has everything in the copy that `ours` describes.
    fn deliver(&mut self, peer: &NodeName, ours: Lineage, theirs: &Report) {
        if !ours.marks.iter().all(|(id, mark)| theirs.lineage.covers(*id, *mark)) {
            self.delivery =
                Some(Delivery { peer: peer.clone(), lineage: ours, rejected: theirs.rejected, request: None });
        }
    }

    /// Returns the peer to compare with, if that is due.
    pub(super) fn next_peer(&mut self, view: View<'_>) -> Option<NodeName> {
        let was_due = self.due.take_if(|due| *due <= view.now.mono).is_some();
        let has_disks = !self.lineage.marks.is_empty() || view.store.peers.iter().any(|peer| peer.durable.is_some());
        if has_disks || !view.store.contents.lock().doubts.record.is_blank() {
            self.due.get_or_insert(view.now.mono + EXCHANGE_INTERVAL);
        }
        if !was_due {
            return None;
        }
        self.turn = (self.turn + 1).checked_rem(view.peers().count())?;
        view.peers().nth(self.turn).cloned()
    }
}

impl Replica {
    /// Returns the lineage of the copy as it is now.
    pub(super) fn lineage(&mut self, now: Now, store: &GossipStore) -> Lineage {
        // A new node first learns of the earlier loads, which would otherwise look outdated to it.
        let knows_loads = self.saved.has_loaded || store.peers.is_empty();
        if self.standing == Standing::Source || (self.standing == Standing::Unchecked && knows_loads) {
            self.exchange.observe(now, store);
        }
        if now.mono >= self.created + REBUILT_AFTER && store.contents.has_values() {
            self.exchange.lineage.rebuilt();
        }
        self.exchange.lineage.add_marks(self.saved.id().map(|id| (id, store.contents.mark())));
        self.exchange.lineage.clone()
    }

    /// Handles the lineage in a peer's summary.
    pub(super) fn compare_lineages(&mut self, now: Now, store: &GossipStore, peer: &NodeName, copy: &PeerCopy) {
        let ours = self.lineage(now, store);
        let theirs = &copy.report.lineage;
        self.exchange.meet(theirs);
        if copy.summary.standing() == Standing::CatchingUp {
            let started = store.contents.lock().fleet.current.peers.get(peer).copied();
            self.exchange.earliest_peer_start = started.into_iter().chain(self.exchange.earliest_peer_start).min();
        }
        if copy.is_equal {
            self.exchange.lineage.absorb(theirs);
        }
        if copy.is_equal && copy.is_served() {
            self.exchange.deliver(peer, ours, &copy.report);
        }
    }
}

impl Transfers {
    /// Returns the report on a peer's scope.
    pub(super) fn report(&mut self, now: Now, store: &GossipStore, scope: &Scope) -> Report {
        let Some(local) = scope.local(&store.codecs) else { return Report::default() };
        let Some(replica) = self.replicas.get_mut(&local) else {
            return Report { unloaded: self.disk.as_ref().map(|_| Unloaded::default()), ..Report::default() };
        };

        let mut lineage = replica.lineage(now, store);
        let mut seat = Some(replica.seat(self.disk.as_ref()));
        // The peer gets only a part of a wider scope.
        if local != *scope {
            lineage.marks.clear();
            lineage.roster = None;
            lineage.founders = None;
            seat = None;
        }
        Report {
            lineage,
            unloaded: replica.saved.unloaded(),
            has_loaded: replica.saved.has_loaded,
            rejected: store.contents.rejected(),
            run: Some(replica.run),
            seat,
        }
    }

    pub(super) fn delivered(&mut self, store: &GossipStore, delivered: &Delivered) -> Receipt {
        // A node that is catching up has restarted since it had the keys.
        let Some(replica) = self.replicas.get_mut(&delivered.scope).filter(|replica| replica.is_served()) else {
            return Receipt::default();
        };
        self.has_input = true;
        if delivered.rejected != store.contents.rejected() {
            replica.may_be_missed = true;
            return Receipt::default();
        }
        replica.exchange.meet(&delivered.lineage);
        replica.exchange.lineage.absorb(&delivered.lineage);

        let roster = replica.exchange.lineage.roster_version();
        if delivered.is_checked && roster == delivered.lineage.roster_version() {
            replica.adopt_check(&self.name, self.disk.as_ref());
        }
        Receipt { is_accepted: true, roster }
    }

    pub(super) fn send_deliveries(&mut self) {
        for replica in self.replicas.values_mut() {
            if let Some(delivery) = replica.exchange.delivery.as_mut().filter(|delivery| delivery.request.is_none()) {
                let delivered = Some(Delivered {
                    scope: replica.scope.clone(),
                    lineage: delivery.lineage.clone(),
                    rejected: delivery.rejected,
                    is_checked: false,
                });
                let header = Request { to: delivery.peer.to_string(), delivered, ..Request::default() };
                let request = Envelope { header, pairs: Bytes::new() };
                delivery.request = Some(self.requests.push(&delivery.peer, request));
            }
        }
    }
}
