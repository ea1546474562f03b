//! This node's copy of one scope: how complete it is, its [`Lineage`], and its part on the disk.
//!
//! This file keeps the lineage current. Nodes without a disk have one too. The submodules hold the other rules:
//!
//! | Module | Decides |
//! |---|---|
//! | `disk` | Whether the disk's copy is loaded or replaced, and the record that is written |
//! | `roster` | How this node counts in the roster, and whether it needs a round |
//! | `succession` | How a round changes the roster |
//! | `doubts` | Which doubts the copy raises or ends |

pub(crate) mod disk;
mod doubts;
pub(crate) mod roster;
pub(crate) mod succession;

use std::time::{Duration, Instant};

use self::roster::Check;
use super::Disk;
use super::lineage::{Lineage, Load};
use super::peer_copy::PeerCopy;
use super::report::{Report, Standing};
use super::roster::Tally;
use super::saved::Saved;
use crate::clock::Now;
use crate::kv::codec::Scope;
use crate::kv::gossip::GossipStore;
use crate::wire::NodeName;

/// The time in which the removals on a loaded disk reach the other members, in seconds.
const SPREAD_SECS: i64 = 60;

/// How long a copy with keys must have run to count as rebuilt without an import.
const REBUILT_AFTER: Duration = Duration::from_secs(3600);

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct LocalCopy {
    pub(crate) scope: Scope,
    pub(crate) standing: Standing,
    pub(crate) created: Instant,
    pub(crate) lineage: Lineage,
    pub(crate) saved: Saved,
    /// The result of the last round, if too few members took part.
    pub(crate) shortfall: Option<Tally>,
    /// The id of the copy's [`Run`](crate::kv::gossip::state::doubts::Run).
    run: u64,
    /// The loads of outdated disks that the next step raises as doubts.
    outdated: Vec<Load>,
    /// The latest time in the lineage on this node's disk. After a boot, the clock may be behind it.
    saved_until: i64,
    /// The earliest start of a peer that was catching up when it reported. Its lineage had no beginning yet.
    earliest_peer_start: Option<i64>,
    /// The last successful round of this process.
    check: Option<Check>,
    /// Whether the roster may have missed this node or a peer since then.
    may_be_missed: bool,
}

impl LocalCopy {
    pub(crate) fn new(now: Instant, scope: Scope, run: u64) -> Self {
        Self {
            scope,
            standing: Standing::CatchingUp,
            created: now,
            lineage: Lineage::default(),
            saved: Saved::default(),
            shortfall: None,
            run,
            outdated: Vec::new(),
            saved_until: 0,
            earliest_peer_start: None,
            check: None,
            may_be_missed: false,
        }
    }

    /// Returns `true` if the node serves this copy.
    pub(crate) fn is_served(&self) -> bool {
        self.standing != Standing::CatchingUp
    }

    /// Returns the lineage of the copy as it is now.
    pub(crate) fn current_lineage(&mut self, now: Now, store: &GossipStore) -> Lineage {
        // A new node first learns of the earlier loads, which would otherwise look outdated to it.
        let knows_loads = self.saved.has_loaded || store.peers.is_empty();
        if self.standing == Standing::Source || (self.standing == Standing::Unchecked && knows_loads) {
            self.observe(now, store);
        }
        if now.mono >= self.created + REBUILT_AFTER && store.contents.has_values() {
            self.lineage.rebuilt();
        }
        self.lineage.add_marks(self.saved.id().map(|id| (id, store.contents.mark())));
        self.lineage.clone()
    }

    /// Returns the report for a peer that has registered `scope`, which may be a part of this copy's.
    pub(crate) fn report(&mut self, now: Now, store: &GossipStore, scope: &Scope, disk: Option<&Disk>) -> Report {
        let mut lineage = self.current_lineage(now, store);
        let mut seat = Some(self.seat(disk));
        if self.scope != *scope {
            lineage.marks.clear();
            lineage.roster = None;
            lineage.founders = None;
            seat = None;
        }
        Report {
            lineage,
            unloaded: self.saved.unloaded(),
            has_loaded: self.saved.has_loaded,
            rejected: store.contents.rejected(),
            run: Some(self.run),
            seat,
        }
    }

    /// Handles the lineage in a peer's summary.
    pub(crate) fn meet_peer(&mut self, store: &GossipStore, peer: &NodeName, copy: &PeerCopy) {
        self.meet(&copy.report.lineage);
        if copy.summary.standing() == Standing::CatchingUp {
            let started = store.contents.lock().fleet.current.peers.get(peer).copied();
            self.earliest_peer_start = started.into_iter().chain(self.earliest_peer_start).min();
        }
        if copy.is_equal {
            self.lineage.absorb(&copy.report.lineage);
        }
    }

    /// Records that a peer has sent everything in the copy that `lineage` describes.
    pub(crate) fn received_all(&mut self, lineage: &Lineage) {
        self.meet(lineage);
        self.lineage.absorb(lineage);
    }

    fn meet(&mut self, other: &Lineage) {
        let began = self.lineage.began.max(other.began);
        let loads = self.lineage.meet(other);
        // A disk from before a rebuild also lists the harmless starts of the earlier cluster.
        let since = began.min(loads.iter().map(|load| load.at).max());
        self.outdated.extend(loads.into_iter().filter(|load| Some(load.at) >= since));
    }

    /// Like [`LocalCopy::meet`], for the lineage on this node's disk.
    fn meet_saved(&mut self) {
        let saved = self.saved.record.lineage.clone();
        self.saved_until = saved.loads.iter().map(|load| load.at).fold(saved.kept_since, i64::max);
        self.meet(&saved);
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
    pub(crate) fn rebuilt(&mut self, now: Now, store: &GossipStore) {
        self.observe(now, store);
        if let Some(started) = self.earliest_peer_start {
            self.lineage.begin_by(started);
        }
        self.lineage.rebuilt();
    }
}
