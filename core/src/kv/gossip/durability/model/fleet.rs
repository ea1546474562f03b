//! The nodes of the model. Their steps follow `local_copy.rs` and `transfer/replica.rs`. Times are ticks.

use std::sync::LazyLock;

use crate::kv::gossip::durability::lineage::{Lineage, Load};
use crate::kv::gossip::durability::record::{DurableMember, Owner, Record};
use crate::kv::gossip::durability::report::{Report, Unloaded};
use crate::kv::gossip::durability::verdict::{Evidence, GossipKeys, Verdict, Wait, Witness};
use crate::wire::NodeName;

pub(super) const NODES: usize = 3;

/// The removal window.
const WINDOW: i64 = 1;

static NAMES: LazyLock<[NodeName; NODES]> = LazyLock::new(|| ["a", "b", "c"].map(NodeName::from));

/// One bit for each node.
type NodeSet = u8;

/// The rules that a check can leave out.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
pub(super) enum Rule {
    /// An outdated disk is merged unless a member has all its changes.
    MergeUnlessCovered,
    /// The node pulls that member's keys before it sets its disk aside.
    PullBeforeReplacing,
    /// A copy adopts a peer's marks only together with its keys.
    MarksFollowKeys,
    /// The lineage lists the disks that were merged.
    RecordLoads,
    /// A disk records which removals were forgotten.
    SaveKeptSince,
    /// A removal that a stopped disk may have held counts from the return of that disk.
    SkipAbsences,
    /// The removals on an old disk spread before they expire.
    HoldExpiry,
    /// A disk that is older than the window waits for its members.
    WaitForMembers,
    /// Without a source, a node waits until its peers have loaded their disks.
    WaitForLoads,
    /// A member that returns with an empty disk counts as present.
    CountEmptyMembers,
}

#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
pub(super) enum Change {
    /// A new key, in a cluster where other removals expire at every tick.
    Write,
    /// The cluster's only removal.
    Removal,
}

/// The content of a copy.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
pub(super) struct Keys {
    /// Whether the copy has the keys that never change.
    has_others: bool,
    /// Whether the change has reached the copy. This outlasts the tombstone.
    pub(super) has_change: bool,
    /// The value to remove, with the disks that it was loaded from.
    value: Option<NodeSet>,
    tombstone: Option<i64>,
}

impl Keys {
    fn merge(&mut self, other: Self) {
        self.has_others |= other.has_others;
        self.has_change |= other.has_change;
        self.tombstone = self.tombstone.or(other.tombstone);
        let value = self.value.into_iter().chain(other.value).reduce(|one, other| one | other);
        self.value = value.filter(|_| self.tombstone.is_none());
    }

    /// Returns the part that a real node can compare.
    fn digest(self, change: Change) -> Self {
        Self { has_change: self.has_change && change == Change::Write, value: self.value.map(|_| 0), ..self }
    }
}

/// The keys on a disk, and the fields of its [`Record`].
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq)]
pub(super) struct Disk {
    pub(super) keys: Keys,
    lineage: Lineage,
    time: i64,
    contact: i64,
    members: NodeSet,
}

impl Disk {
    fn members(&self) -> Vec<DurableMember> {
        let members = (0..NODES as u32).filter(|node| self.members & (1 << node) != 0);
        members.map(|node| DurableMember { node, ..DurableMember::default() }).collect()
    }

    fn record(&self, id: u64) -> Record {
        Record {
            id,
            lineage: self.lineage.clone(),
            time: self.time,
            contact: self.contact,
            members: self.members(),
            has_keys: true,
            was_primary: true,
            ..Record::default()
        }
    }
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    #[default]
    Stopped,
    /// The disk awaits its verdict.
    Waiting,
    CatchingUp,
    Unchecked,
    Source,
}

#[derive(Clone, Debug, Default, Hash, PartialEq, Eq)]
pub(super) struct Node {
    pub(super) disk: Disk,
    pub(super) keys: Keys,
    lineage: Lineage,
    phase: Phase,
    has_loaded: bool,
}

impl Node {
    pub(super) fn is_running(&self) -> bool {
        self.phase != Phase::Stopped
    }

    pub(super) fn is_serving(&self) -> bool {
        self.phase >= Phase::Unchecked
    }

    pub(super) fn needs_source(&self) -> bool {
        self.is_running() && self.phase != Phase::Source
    }

    /// Once a tombstone has expired, a copy that never had the value is as good as one that removed it.
    pub(super) fn has_kept_change(&self, change: Change) -> bool {
        self.disk.keys.has_change || (change == Change::Removal && self.disk.keys.value.is_none())
    }

    fn report(&self) -> Report {
        let unloaded = (self.phase == Phase::Waiting).then(|| Unloaded {
            time: Some(self.disk.time),
            kept_since: self.disk.lineage.kept_since,
            members: self.disk.members(),
            ..Unloaded::default()
        });
        Report { lineage: self.lineage.clone(), unloaded, has_loaded: self.has_loaded, ..Report::default() }
    }

    /// Drops the tombstone if it is from before `before`. Returns whether it did.
    fn expire(&mut self, before: i64, without: Option<Rule>) -> bool {
        let Some(time) = self.keys.tombstone.take_if(|time| *time < before) else { return false };
        match without {
            Some(Rule::SkipAbsences) => self.lineage.kept_since = self.lineage.kept_since.max(time + 1),
            _ => self.lineage.forget_before(time + 1, 1),
        }
        true
    }
}

#[derive(Clone, Debug, Hash, PartialEq, Eq)]
pub(super) struct Fleet {
    pub(super) nodes: [Node; NODES],
    pub(super) change: Change,
    /// The disks that any node has reported as outdated.
    pub(super) reported: NodeSet,
    /// Whether a removal has expired on a node that ran through a tick.
    pub(super) has_expired: bool,
    now: i64,
    without: Option<Rule>,
}

impl Fleet {
    /// Returns running nodes with equal copies.
    pub(super) fn new(change: Change, without: Option<Rule>) -> Self {
        let node = |_| Node {
            disk: Disk::default(),
            keys: Keys { has_others: true, value: (change == Change::Removal).then_some(0), ..Keys::default() },
            lineage: Lineage {
                marks: (0..NODES as u64).map(|id| (id, 1)).collect(),
                began: Some(0),
                ..Lineage::default()
            },
            phase: Phase::Source,
            has_loaded: false,
        };
        let mut fleet =
            Self { nodes: std::array::from_fn(node), change, reported: 0, has_expired: false, now: 0, without };
        fleet.write_disks();
        fleet
    }

    pub(super) const fn is_older_than_window(&self, at: usize) -> bool {
        self.nodes[at].disk.time < self.now - WINDOW
    }

    pub(super) fn has_new_disk(&self) -> bool {
        self.nodes.iter().any(|node| node.phase == Phase::CatchingUp && !node.has_loaded)
    }

    pub(super) fn has_unreported_return(&self) -> bool {
        let removed = self.nodes.iter().filter(|node| node.is_serving() && node.keys.has_change);
        removed.filter_map(|node| node.keys.value).any(|disks| disks & self.reported == 0)
    }

    pub(super) fn is_settled(&self) -> bool {
        let mut next = self.clone();
        for at in (0..NODES).filter(|at| self.nodes[*at].needs_source()) {
            next.catch_up(at);
            if next != *self {
                return false;
            }
        }
        next.repair();
        next == *self
    }

    pub(super) fn change(&mut self, at: usize) {
        let tombstone = (self.change == Change::Removal).then_some(self.now);
        self.merge(at, Keys { has_change: true, tombstone, ..Keys::default() });
    }

    pub(super) fn stop(&mut self, at: usize) {
        self.nodes[at] = Node { disk: std::mem::take(&mut self.nodes[at].disk), ..Node::default() };
    }

    pub(super) const fn start(&mut self, at: usize) {
        self.nodes[at].phase = Phase::Waiting;
    }

    /// Continues with an empty disk.
    pub(super) fn begin_new(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.disk = Disk { time: self.now, contact: self.now, ..Disk::default() };
        node.lineage.begin_by(self.now);
        node.phase = Phase::CatchingUp;
        self.advance_mark(at);
    }

    pub(super) fn tick(&mut self) {
        self.now += 1;
        if self.nodes.iter().any(|node| node.phase == Phase::Waiting) {
            return;
        }

        let window_start = self.now - WINDOW;
        for node in self.nodes.iter_mut().filter(|node| node.is_serving()) {
            self.has_expired |= node.expire(window_start, self.without);
            if self.change == Change::Write && window_start > 0 {
                node.lineage.forget_before(window_start, 1);
                self.has_expired = true;
            }
        }
    }

    /// Makes each serving node pull from the others. The second round spreads the new marks.
    pub(super) fn repair(&mut self) {
        for at in (0..NODES).chain(0..NODES) {
            for peer in self.peers(at) {
                if self.nodes[at].is_serving() && self.nodes[peer].is_serving() {
                    self.compare(at, peer);
                    self.pull(at, peer);
                }
            }
        }
    }

    /// Requests all summaries, and takes the next step towards becoming a source.
    pub(super) fn catch_up(&mut self, at: usize) {
        let peers = self.peers(at);
        peers.clone().for_each(|peer| self.compare(at, peer));
        if self.nodes[at].phase == Phase::Waiting {
            return self.apply_verdict(at);
        }

        let peer_in = |phase| peers.clone().find(|peer| self.nodes[*peer].phase == phase);
        if let Some(source) = peer_in(Phase::Source) {
            self.pull(at, source);
            self.nodes[at].phase = Phase::Source;
        } else if peer_in(Phase::Waiting).is_none() || !self.follows(Rule::WaitForLoads) {
            peers.clone().for_each(|peer| self.pull(at, peer));
            self.nodes[at].phase = if peers.count() == 0 { Phase::Unchecked } else { Phase::Source };
        }
        // No verdict depends on this beside a source.
        self.nodes[at].has_loaded &= self.nodes[at].phase != Phase::Source;
    }

    pub(super) fn write_disks(&mut self) {
        let saves_kept_since = self.follows(Rule::SaveKeptSince);
        for at in 0..NODES {
            let members = self.peers(at).map(|peer| 1 << peer).sum();
            let node = &mut self.nodes[at];
            if node.phase >= Phase::CatchingUp {
                node.disk.keys = node.keys;
                node.disk.lineage.clone_from(&node.lineage);
            }
            if node.is_serving() {
                node.disk.time = self.now;
                node.disk.members = members;
            }
            if node.phase == Phase::Source && members != 0 {
                node.disk.contact = self.now;
            }
            if !saves_kept_since {
                node.disk.lineage.kept_since = 0;
            }
        }
    }

    /// Only a disk's latest mark covers it. To keep the model small, that mark is 1 and all earlier ones become 0.
    fn advance_mark(&mut self, at: usize) {
        for lineage in self.nodes.iter_mut().flat_map(|node| [&mut node.lineage, &mut node.disk.lineage]) {
            lineage.marks.entry(at as u64).and_modify(|mark| *mark = 0);
        }
        self.nodes[at].lineage.add_marks([(at as u64, 1)]);
    }

    fn follows(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn peers(&self, at: usize) -> impl Iterator<Item = usize> + Clone + use<> {
        let is_running = self.nodes.each_ref().map(Node::is_running);
        (0..NODES).filter(move |peer| *peer != at && is_running[*peer])
    }

    /// Nodes that started empty are no source for a disk that they do not know.
    fn is_source_for(&self, at: usize, peer: usize) -> bool {
        let is_known = self.nodes[at].lineage.marks.contains_key(&(at as u64));
        self.nodes[peer].phase == Phase::Source && (self.nodes[peer].keys.has_others || is_known)
    }

    fn judge(&self, at: usize) -> Verdict {
        let reports = self.nodes.each_ref().map(Node::report);
        let witness = |peer: usize| Witness {
            name: &NAMES[peer],
            report: &reports[peer],
            is_source: self.is_source_for(at, peer),
            has_keys: self.nodes[peer].keys.has_others,
            is_pulled: self.are_equal(at, peer),
        };
        let counts = |peer: &usize| self.follows(Rule::CountEmptyMembers) || self.nodes[*peer].disk.keys.has_others;
        let evidence = Evidence {
            is_fleet_whole: false,
            gossip_keys: GossipKeys::Known,
            window_start: if self.follows(Rule::WaitForMembers) { self.now - WINDOW } else { 0 },
            owner: &Owner::default(),
            lineage: &self.nodes[at].lineage,
            peers: self.peers(at).map(witness).collect(),
            present: self.peers(at).filter(counts).chain([at]).map(|node| node as u32).collect(),
            has_silent: false,
            is_forced: false,
        };
        evidence.judge(&self.nodes[at].disk.record(at as u64))
    }

    fn apply_verdict(&mut self, at: usize) {
        let node = &self.nodes[at];
        if !node.disk.keys.has_others {
            return self.load(at);
        }

        let is_outdated = node.disk.contact < node.lineage.kept_since;
        match self.judge(at) {
            Verdict::Merge if is_outdated && !self.follows(Rule::MergeUnlessCovered) => self.begin_new(at),
            Verdict::Merge => {
                self.record_load(at);
                self.load(at);
            }
            Verdict::Wait(Wait::Pull(peer)) if self.follows(Rule::PullBeforeReplacing) => {
                self.pull(at, index_of(peer.as_str()));
            }
            Verdict::Wait(Wait::Pull(_)) | Verdict::Replace(_) => self.begin_new(at),
            Verdict::Wait(_) => {}
        }
    }

    fn record_load(&mut self, at: usize) {
        let contact = self.nodes[at].disk.contact;
        let has_source = self.peers(at).any(|peer| self.is_source_for(at, peer));
        let is_outdated = contact < self.nodes[at].lineage.kept_since;
        if is_outdated {
            self.reported |= 1 << at;
        }

        let is_brief_stop = has_source && !is_outdated && contact == self.now;
        if !is_brief_stop && self.follows(Rule::RecordLoads) {
            self.nodes[at].disk.lineage.add_loads([Load { at: self.now, node: NAMES[at].to_string(), contact }]);
        }
        self.nodes[at].has_loaded = true;
    }

    fn load(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        self.reported |= disks_of(&node.lineage.meet(&node.disk.lineage));
        node.keys.merge(Keys { value: node.disk.keys.value.map(|disks| disks | (1 << at)), ..node.disk.keys });
        node.lineage.absorb(&node.disk.lineage);
        node.phase = Phase::CatchingUp;
        self.advance_mark(at);

        if !self.follows(Rule::HoldExpiry) {
            self.nodes[at].expire(self.now - WINDOW, self.without);
        }
    }

    fn are_equal(&self, at: usize, peer: usize) -> bool {
        self.nodes[at].keys.digest(self.change) == self.nodes[peer].keys.digest(self.change)
    }

    /// Handles a peer's summary.
    fn compare(&mut self, at: usize, peer: usize) {
        let absorbs = self.are_equal(at, peer) || !self.follows(Rule::MarksFollowKeys);
        let [node, peer] = self.nodes.get_disjoint_mut([at, peer]).expect("two nodes");
        self.reported |= disks_of(&node.lineage.meet(&peer.lineage));
        if absorbs {
            node.lineage.absorb(&peer.lineage);
        }
    }

    fn pull(&mut self, at: usize, peer: usize) {
        self.merge(at, self.nodes[peer].keys);
        let [node, peer] = self.nodes.get_disjoint_mut([at, peer]).expect("two nodes");
        node.lineage.absorb(&peer.lineage);
    }

    fn merge(&mut self, at: usize, keys: Keys) {
        let node = &mut self.nodes[at];
        let before = node.keys.digest(self.change);
        node.keys.merge(keys);
        if node.keys.digest(self.change) != before && node.phase != Phase::Waiting {
            self.advance_mark(at);
        }
    }
}

fn index_of(name: &str) -> usize {
    NAMES.iter().position(|known| known.as_str() == name).expect("a node of the model")
}

fn disks_of(loads: &[Load]) -> NodeSet {
    loads.iter().fold(0, |disks, load| disks | (1 << index_of(&load.node)))
}
