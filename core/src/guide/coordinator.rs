//! The migration coordinator of one node: follows and acknowledges decisions, and makes them if the node leads.
//!
//! The caller performs all I/O. It passes in the decisions from both stores, the member list and the acknowledgements,
//! and carries out the results: it saves adopted decisions, configures the mirror and writes to the stores.

mod leading;
mod order;

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use self::leading::{Decision, Proposal};
pub use self::order::{NotStarted, Order, check_not_rolling_back, check_sequence};
use super::ack::{Ack, Fleet, compare_nodes};
use super::chain::Chain;
use super::epoch::{Epoch, EpochId, Stage};
use super::follower::{Follower, FollowerState};
use super::gates::reached_under;
use super::leader::{Leader, Patience};
use super::participants::Participants;
use super::progress::annotate;
use crate::clock::Now;
use crate::cold::CollectMap as _;
use crate::kv::{Mergeable as _, StoreName};
use crate::migration::gates::{GATES, MAJORITY, Rule, Source, Transition};
use crate::migration::{Gate, MigrationStatus, Objection, Progress, RuntimeMulti};
use crate::swim::Member;

/// The interval between acknowledgements that only update texts. It grows with the fleet, to limit gossip.
const REFRESH_PER_MEMBER: Duration = Duration::from_millis(50);
const MIN_REFRESH: Duration = Duration::from_secs(2);
const MAX_REFRESH: Duration = Duration::from_secs(20);

/// The fixed settings of a [`Coordinator`].
#[derive(Clone, Debug)]
pub struct CoordinatorConfig {
    /// The node's name.
    pub own: String,
    /// The old store and the new one.
    pub stores: (StoreName, StoreName),
    /// The node's Annulus version.
    pub version: &'static str,
    /// Whether there is a runtime file to wait for.
    pub has_file: bool,
    /// The timeouts of the steps that this node leads.
    pub patience: Patience,
}

/// The settings that the coordinator gives to the mirror. They must be applied together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MirrorSettings {
    /// The primary store, and whether to mirror.
    pub runtime: RuntimeMulti,
    /// Whether a decision selected these settings, rather than the runtime file.
    pub guided: bool,
    /// Whether the old store has been retired.
    pub retired: bool,
}

/// A decision that the node has just adopted.
#[derive(Clone, Debug)]
pub struct Adopted {
    /// The state to persist before the node acts on the decision or acknowledges it.
    pub persisted: FollowerState,
    /// Set if the decision cancels the migration. Apply these settings once, before those from
    /// [`Coordinator::settings`]. They are needed because the node may have missed the rollback, and the runtime file
    /// may not name a primary.
    pub last_settings: Option<MirrorSettings>,
}

/// The state machine of a guided migration on one node.
#[derive(Clone, Debug)]
pub struct Coordinator {
    config: CoordinatorConfig,
    follower: Follower,
    /// All decisions seen so far.
    chain: Chain,
    /// The settings from the runtime file.
    file: Option<RuntimeMulti>,
    /// Whether the initial read of the decisions has finished or timed out.
    loaded: bool,
    /// This node's last acknowledgement.
    ack: Option<Ack>,
    /// When `ack` last changed.
    acknowledged: Option<Instant>,
    refresh_interval: Duration,
    /// The progress of this node's running comparison.
    comparison: Option<Progress>,
    /// The closed gates from outside the multi store, as of the last acknowledgement.
    extra_blockers: Option<BTreeMap<String, Objection>>,
    /// Whether this node is leaving, and so writes no more acknowledgements.
    leaving: bool,
    participants: Participants,
    leads: bool,
    leader: Leader,
    /// The conditions that the migration is waiting for, if this node leads.
    waits: Vec<String>,
    /// The last decision that this node, as leader, sent directly to all other nodes, and when it was sent.
    announced: Option<(EpochId, Instant)>,
    /// Lower bound on each node's clock offset when the `announced` decision was sent, in milliseconds. Positive means
    /// ahead.
    clocks: BTreeMap<String, i64>,
}

impl Coordinator {
    /// Creates a coordinator from the follower state that a previous process persisted.
    #[must_use]
    pub fn new(config: CoordinatorConfig, follower: Follower) -> Self {
        // Start from the saved decision, in case both stores have lost it.
        let saved: Vec<Epoch> = follower.persisted().map(|persisted| persisted.epoch.clone()).into_iter().collect();
        Self {
            config,
            follower,
            chain: saved.into(),
            file: None,
            loaded: false,
            ack: None,
            acknowledged: None,
            refresh_interval: MIN_REFRESH,
            comparison: None,
            extra_blockers: None,
            leaving: false,
            participants: Participants::default(),
            leads: false,
            leader: Leader::default(),
            waits: Vec::new(),
            announced: None,
            clocks: BTreeMap::new(),
        }
    }

    /// Returns all decisions seen so far.
    #[must_use]
    pub const fn chain(&self) -> &Chain {
        &self.chain
    }

    /// Returns the state of the decision that this node follows.
    #[must_use]
    pub const fn follower(&self) -> &Follower {
        &self.follower
    }

    /// Merges decisions into the log without adopting them.
    pub fn learn(&mut self, chain: &Chain, now: Now) {
        let _ = self.chain.join(chain, now);
    }

    /// Merges decisions from either store, and adopts the latest of them if it is new.
    pub fn adopt(&mut self, chain: &Chain, now: Now) -> Option<Adopted> {
        let (id, epoch) = chain.latest()?;
        self.learn(chain, now);
        let was_guided = self.loaded && self.target().is_some();
        if !self.follower.adopt(id, epoch) {
            return None;
        }
        let last_settings = (was_guided && epoch.is_released()).then(|| MirrorSettings::of(epoch.stage, epoch));
        Some(Adopted { persisted: self.follower.persisted()?.clone(), last_settings })
    }

    /// Records that the initial read of the stores has finished or timed out. Until then the decision saved on disk may
    /// be obsolete, so the node neither applies nor acknowledges it.
    pub const fn set_loaded(&mut self) {
        self.loaded = true;
    }

    /// Returns whether [`Self::set_loaded`] has been called.
    #[must_use]
    pub const fn is_loaded(&self) -> bool {
        self.loaded
    }

    /// Records the settings from the runtime file.
    pub const fn set_file(&mut self, file: RuntimeMulti) {
        self.file = Some(file);
    }

    /// Returns this node's target stage and the decision that sets it. Returns `None` if no decision applies: there is
    /// none, the migration was cancelled, or it concerns other stores.
    #[must_use]
    pub fn target(&self) -> Option<(Stage, &Epoch)> {
        let epoch = &self.follower.persisted()?.epoch;
        Some((self.follower.target(&self.config.own).filter(|_| self.has_stores_of(epoch))?, epoch))
    }

    /// Returns the stage that this node has reached, or `None` if no decision applies.
    #[must_use]
    pub fn stage(&self, status: &MigrationStatus) -> Option<Stage> {
        self.target().map(|(target, epoch)| reached_under(epoch, status, target))
    }

    /// Returns whether a decision concerns this node's two stores, in either direction.
    fn has_stores_of(&self, epoch: &Epoch) -> bool {
        let (one, other) = self.config.stores;
        [(one, other), (other, one)].contains(&(epoch.from, epoch.to))
    }

    /// Returns the mirror's settings: those of the current decision, or else those of the runtime file. Returns `None`
    /// while the node waits for the stores or for the file.
    #[must_use]
    pub fn settings(&self) -> Option<MirrorSettings> {
        if !self.loaded {
            return None;
        }
        if let Some((stage, epoch)) = self.target() {
            return Some(MirrorSettings::of(stage, epoch));
        }
        let runtime = self.file.or_else(|| (!self.config.has_file).then(RuntimeMulti::default))?;
        Some(MirrorSettings { runtime, guided: false, retired: false })
    }

    /// Returns whether the runtime file conflicts with the decision in effect.
    #[must_use]
    pub fn overrules_file(&self) -> bool {
        let (Some(file), Some(MirrorSettings { runtime, .. })) = (self.file, self.settings()) else { return false };
        (file.primary.is_some() && file.primary != runtime.primary)
            || (file.mirror_enabled.is_some() && file.mirror_enabled != runtime.mirror_enabled)
    }

    /// Returns whether this node may write acknowledgements. It may once its initial read of the decisions has ended,
    /// unless it is leaving or its multi store is holding operations back.
    #[must_use]
    pub const fn acknowledges(&self, status: &MigrationStatus) -> bool {
        self.loaded && !self.leaving && !status.waiting_for_runtime
    }

    /// Records the progress of this node's running comparison, for the next acknowledgement.
    pub const fn set_comparison(&mut self, progress: Option<Progress>) {
        self.comparison = progress;
    }

    /// Updates this node's acknowledgement and returns whether it must be published. The texts of blockers vary
    /// constantly, so they are published only every few seconds. `extra_blockers` lists the closed gates that are not
    /// part of `status`.
    pub fn acknowledge(&mut self, status: &MigrationStatus, extra_blockers: &[(&str, Objection)], now: Now) -> bool {
        if !self.acknowledges(status) {
            return false;
        }
        self.extra_blockers =
            Some(extra_blockers.iter().map(|(gate, why)| ((*gate).into(), why.clone())).collect_map());
        let mut ack = Ack {
            leads: self.leads,
            version: self.config.version.to_owned(),
            unix_ms: now.unix_millis(),
            ..Ack::of(&self.follower, &self.config.own, status, extra_blockers, self.config.stores)
        };
        if let Some(progress) = self.comparison {
            ack.closed.values_mut().for_each(|objection| annotate(objection, progress));
        }

        let is_equivalent = |last: &Ack| {
            let newer = Ack { closed: last.closed.clone(), unix_ms: last.unix_ms, ..ack.clone() };
            *last == newer
                && last.closed.keys().eq(ack.closed.keys())
                && last.closed.values().map(discriminant).eq(ack.closed.values().map(discriminant))
        };
        if let Some(last) = self.ack.as_ref().filter(|last| is_equivalent(last)) {
            let is_recent = self.acknowledged.is_some_and(|at| now.mono < at + self.refresh_interval);
            let texts = |ack: &Ack| ack.closed.values().map(Objection::to_string).collect::<Vec<_>>();
            if is_recent || texts(last) == texts(&ack) {
                return false;
            }
            // A new timestamp would restart a canary's soak.
            ack.unix_ms = last.unix_ms;
        }

        self.ack = Some(ack);
        self.acknowledged = Some(now.mono);
        true
    }

    /// Returns the gates that a guided flip waits for on this node, in addition to those of the multi store.
    #[must_use]
    pub fn flip_gates(&self, members: &[Arc<Member>]) -> Vec<Gate> {
        let gate = |rule: &Rule| {
            let objection = match (rule.name, &self.extra_blockers) {
                (MAJORITY, _) => {
                    self.fleet_of(members).majority_objection().map(|reason| Objection::Violated { reason })
                }
                (name, Some(closed)) => closed.get(name).cloned(),
                (_, None) => Some(Objection::Unchecked { reason: "the node is starting".to_owned() }),
            };
            Gate::new(rule.name, objection.map_or_else(|| Ok(rule.condition.to_owned()), Err))
        };
        let guided = GATES.iter().filter(|rule| matches!(rule.source, Source::Ring(_) | Source::Coordinator));
        guided.filter(|rule| rule.blocks.contains(&Transition::Flip)).map(gate).collect()
    }

    /// Returns this node's current acknowledgement.
    #[must_use]
    pub const fn ack(&self) -> Option<&Ack> {
        self.ack.as_ref()
    }

    /// Records that gossip lacks this node's acknowledgement, so that the next one is published even if it is the same.
    pub fn ack_lost(&mut self) {
        self.ack = None;
    }

    /// Stops acknowledging, because the node is leaving the cluster.
    pub fn leave(&mut self) {
        self.leaving = true;
        self.ack = None;
    }

    /// Updates the participants from `members`, which is sorted by name.
    pub fn observe(&mut self, members: &Arc<[Arc<Member>]>, now: Instant) {
        self.participants.update(members, now);
        let count = u32::try_from(members.len()).unwrap_or(u32::MAX);
        self.refresh_interval = REFRESH_PER_MEMBER.saturating_mul(count).clamp(MIN_REFRESH, MAX_REFRESH);
    }

    /// Like [`Self::observe`], and returns the fleet without acknowledgements. The caller fills them in and passes the
    /// fleet to [`Self::compare_nodes`].
    pub fn observe_fleet(&mut self, members: &Arc<[Arc<Member>]>, now: Instant) -> Fleet {
        self.observe(members, now);
        self.fleet_of(members)
    }

    fn fleet_of(&self, members: &[Arc<Member>]) -> Fleet {
        let mut fleet = Fleet { gone: self.participants.missing(), ..Fleet::default() };
        for member in members.iter().filter(|member| member.is_live() && !member.is_observer()) {
            if member.reads_own_types() {
                fleet.nodes.insert(member.name.to_string(), None);
            } else {
                fleet.others.insert(member.name.to_string());
            }
        }
        fleet
    }

    /// Adds the gates that compare each node's version and clock with this node's.
    pub fn compare_nodes(&mut self, fleet: &mut Fleet) {
        if !self.leads {
            // Only the leader measures clock offsets.
            self.clocks.clear();
        }
        compare_nodes(fleet, self.chain.latest().map(|(_, epoch)| epoch), self.config.version, &self.clocks);
    }

    /// Forgets long-missing participants. Returns whether this node is responsible for deleting the acknowledgements of
    /// nodes that are not [participants](Self::is_participant).
    pub fn clean_up(&mut self, now: Instant) -> bool {
        // The leader waits for missing nodes indefinitely.
        if !self.leads {
            self.participants.expire(now);
        }
        self.participants.is_cleanup_owner(&self.config.own, now)
    }

    /// Returns whether a node is live or was recently live.
    #[must_use]
    pub fn is_participant(&self, name: &str) -> bool {
        self.participants.contains(name)
    }
}

impl MirrorSettings {
    fn of(stage: Stage, epoch: &Epoch) -> Self {
        Self { runtime: stage.runtime(epoch.from, epoch.to), guided: true, retired: stage >= Stage::Sealed }
    }
}
