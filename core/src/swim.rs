//! Cluster membership and failure detection.
//!
//! This module implements SWIM, compatible with HashiCorp's memberlist. It includes Lifeguard's three extensions: local
//! health, suspicion timeouts that shrink with confirmations, and notifying a suspect directly.
//!
//! [`Swim`] is a pure state machine. It opens no sockets, reads no clock, and uses only the random number generators
//! that it is given. The caller passes in each [`Input`], performs each [`Output`], and wakes it at
//! [`Swim::next_deadline`].
//!
//! ```
//! use annulus_core::clock::Now;
//! use annulus_core::swim::{Input, LocalNode, Swim, SwimConfig};
//! use rand::rngs::{SmallRng, StdRng};
//!
//! let local = LocalNode { name: "a".into(), addr: "10.0.0.1:7946".parse()?, meta: Default::default() };
//! let now = Now::read();
//! let rng: SmallRng = rand::make_rng();
//! let nonces: StdRng = rand::make_rng();
//! let mut swim = Swim::new(SwimConfig::lan(), local, rng, nonces, now);
//! swim.handle(now, Input::Join { id: 1, seeds: vec!["10.0.0.2:7946".parse()?] });
//! while let Some(output) = swim.poll_output() {
//!     // Send the packet, open the stream, or notify the application.
//!     # let _ = output;
//! }
//! let wake_me_at = swim.next_deadline();
//! # assert!(wake_me_at.is_some());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Where Annulus differs from memberlist
//!
//! The wire format is the same. Annulus nodes announce updates to each other in user messages, and send them on request.
//! They also confirm and report crashes in user messages, and their traffic carries the [tag](crate::wire::layers::tag)
//! of the recipient's process. Otherwise only local behavior differs.
//!
//! * A member whose port refuses connections can be declared dead without a suspicion. `crashes` has the rules.
//! * Incarnation numbers saturate instead of wrapping.
//! * A dead message with a higher incarnation raises the stored one, so an old announcement cannot revive the member.
//! * An old announcement also cannot revive a dead or left member that has been removed from the member table.
//! * A dead message counts only as a suspicion if its author is unreachable, or was a short time ago. A member that
//!   returns from a partition therefore cannot remove healthy members.
//! * A member with missing or incompatible versions is rejected individually. memberlist rejects the whole exchange, so
//!   one bad entry blocks every join. Annulus does that only if the exchanging peer itself is incompatible.
//! * A probe or suspicion that expires while this node is stalled accuses no member before queued packets are read.
//! * A suspicion expects no confirmations from members that have left.
//! * Helpers send their nack before the requester's probe ends, not after.
//! * A member that announces a stale incarnation is sent the suspect or dead message about it, so that it can refute. A
//!   member that receives an accusation it has already refuted announces itself again.
//! * Seeds and failed members are contacted periodically, so a partition of any duration heals automatically.
//! * After a join, a node repeats the push/pull, so that nodes that start together know each other within a second. A
//!   newcomer does not rebroadcast the members it learns this way.
//! * A lone ping or ack has no checksum, regardless of the peer's version. memberlist also sends them without one.
//! * The 4- and 16-byte forms of an IPv4 address are equivalent.
//! * A node that has left can check that the other members have received its leave.
//! * Broadcasts are sent more often in clusters of fewer than ten members. See [`retransmit_limit`].
//! * Broadcasts that are too large for a packet are sent over streams.
//! * New names are rate-limited (see [`NEW_NAMES_BURST`]), and names with control characters are rejected.
//! * A ping or indirect ping can make this node send only to the sender's address or to a member's.
//!
//! # Layout
//!
//! [`Swim`] owns several independent state machines. Start with `router`, which dispatches inputs to them. Each state
//! machine can then be read on its own, together with the shared state that all of them borrow.
//!
//! | module | subject |
//! |---|---|
//! | `api`, `config`, `stats` | inputs and outputs, settings, counters |
//! | `router` | dispatch of inputs and timers |
//! | **shared state** | |
//! | `shared` | the struct that holds all of the following, and helpers for sending |
//! | `members` | the member table, its entries and their metadata |
//! | `zones` | zone-aware selection of targets |
//! | `effects`, `timers` | pending outputs and timers |
//! | **state machines** | |
//! | `rules` | admitting and applying alive, suspect and dead messages; suspicion timeouts |
//! | `probing` | failure detection, responses to probes, and the local health score |
//! | `crashes` | idle streams to other members, and the quick verdict on a process that has ended |
//! | `gossip` | gossip rounds and broadcast queues |
//! | `announce` | announcing updates, requesting them, and responding |
//! | `push_pull` | full state exchanges over streams, and detecting that they stall |
//! | `lifecycle` | joining, reconnecting, leaving, and detecting an earlier process with the same name |
//! | `labels` | labels that peers send and accept |
//!
//! # Sources
//!
//! The implementation of each protocol rule cites its source:
//!
//! * *memberlist v0.6.0*: <https://github.com/hashicorp/memberlist>, at that tag, by file and function.
//! * *SWIM*: Das, Gupta, Motivala: SWIM: Scalable Weakly-consistent Infection-style Process Group Membership Protocol,
//!   DSN 2002, by section.
//! * *Lifeguard*: Dadgar, Phillips, Currey: Lifeguard: Local Health Awareness for More Accurate Failure Detection,
//!   arXiv:1707.00788v2, by the name of the extension.

mod announce;
mod api;
mod config;
mod crashes;
mod effects;
mod gossip;
mod labels;
mod lifecycle;
mod members;
mod probing;
mod push_pull;
mod router;
mod rules;
mod shared;
mod stats;
#[cfg(test)]
mod tests;
mod timers;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use rand::rngs::{SmallRng, StdRng};

pub use api::{ExchangeId, Input, LocalNode, MemberEvent, Output, ResumeState, WatchEnd};
pub use config::SwimConfig;
pub use crashes::watches::WATCH_LIFETIME;
pub use gossip::broadcasts::{MAX_USER_QUEUE, MAX_USER_QUEUE_BYTES, retransmit_limit};
pub use labels::by_address::HeardLabels;
pub use labels::{ForeignLabels, MAX_FOREIGN_LABELS};
pub use lifecycle::join::JOIN_GRACE;
pub use lifecycle::leave_check::{LeaveTerms, UnconfirmedLeave};
pub use members::census::{Census, Missing};
pub use members::durable::Durable;
pub use members::member::Member;
pub use members::place::{MAX_ZONE_LEN, NodeRole, Place};
pub use members::removal_window::RemovalWindow;
pub use members::table::MAX_MEMBERS;
pub use members::trailer::{MAX_APPLICATION_META, Mirroring, ProtocolLevel, Trailer};
pub use probing::fallbacks::{Detour, ProbeWay};
pub use probing::reachability::Reachability;
pub use push_pull::contact::{Contact, ContactError, ContactErrorKind};
pub use push_pull::{MAX_INBOUND_PUSH_PULLS, push_pull_interval};
pub use rules::INCARNATION_JUMP;
pub use rules::networks::{Networks, NotANetwork};
pub use rules::rate_limits::{NEW_NAMES_BURST, NEW_NAMES_PER_SECOND};
pub use stats::{QueuedUpdates, Stats};
pub use zones::MAX_ZONES;

/// Maximum length of a member's metadata, in bytes.
pub use crate::wire::MAX_META;
pub use crate::wire::message::UserBroadcast;

use self::announce::fetch::Fetches;
use self::announce::respond::Responses;
use self::crashes::Crashes;
use self::crashes::confirmations::Confirmations;
use self::crashes::watches::Watches;
use self::gossip::{EarlyRounds, GossipRounds};
use self::labels::Labels;
use self::labels::checks::LabelChecks;
use self::lifecycle::catch_up::CatchUp;
use self::lifecycle::duplicate_name::Twin;
use self::lifecycle::fast_rejoin::FastRejoin;
use self::lifecycle::join::Joins;
use self::lifecycle::leave::Leave;
use self::lifecycle::leave_check::LeaveCheck;
use self::lifecycle::rejoin::Rejoin;
use self::lifecycle::restart::Restart;
use self::probing::Probing;
use self::probing::reachability::ReachabilityCheck;
use self::probing::responder::Responder;
use self::push_pull::path_check::PathCheck;
use self::push_pull::{Purpose, PushPulls};
use self::rules::Rules;
use self::shared::Shared;
use self::timers::Timer;
use crate::clock::Now;
use crate::wire::message::{MemberState, NodeName};

/// The membership core of one node. See the [module](self).
///
/// It owns independent state machines and passes the results of each to the others.
#[derive(Debug)]
pub struct Swim {
    shared: Shared,
    rules: Rules,
    probing: Probing,
    responder: Responder,
    reachability: ReachabilityCheck,
    watches: Watches,
    crashes: Crashes,
    confirmations: Confirmations,
    gossip_rounds: GossipRounds,
    early_rounds: EarlyRounds,
    fetches: Fetches,
    responses: Responses,
    push_pulls: PushPulls,
    path_check: PathCheck,
    joins: Joins,
    rejoin: Rejoin,
    catch_up: CatchUp,
    leave: Leave,
    leave_check: LeaveCheck,
    labels: Labels,
    label_checks: LabelChecks,
    twin: Twin,
    fast_rejoin: FastRejoin,
    restart: Restart,
}

impl Swim {
    /// Creates a node that knows only itself, at incarnation 1.
    ///
    /// `rng` selects probe and gossip targets and adds jitter. `nonces` is used for encryption and must be freshly
    /// seeded from the operating system for every core, including resumed ones. If two cores use the same key and
    /// nonce, the encryption of the whole cluster is broken (see [`wire::crypt`](crate::wire::layers::crypt)).
    #[must_use]
    pub fn new(config: SwimConfig, local: LocalNode, rng: SmallRng, nonces: StdRng, now: Now) -> Self {
        let mut swim = Self::empty(config, local, rng, nonces);
        swim.shared.effects.shorten_seq_no();
        swim.twin = Twin::starting(now.mono);
        swim.shared.insert_self(now.mono);
        swim.start(now.mono);
        swim
    }

    /// Sets whether each packet needs a connection of its own. If so, only updates that exceed a packet are announced.
    pub const fn set_packets_use_connections(&mut self, packets_use_connections: bool) {
        self.shared.packets_use_connections = packets_use_connections;
    }

    /// Sets whether this node has tried all its seeds, if it has any, and reached none. Until it has a peer, such a node
    /// responds to pings that name it even if they carry another process's tag, so that its former peers find it.
    pub const fn set_has_no_seed(&mut self, has_no_seed: bool) {
        self.restart.has_no_seed = has_no_seed;
    }

    /// Returns whether peers still reserve this node's name for another address, and so send it no gossip.
    #[must_use]
    pub fn awaits_name(&self) -> bool {
        self.fast_rejoin.awaits_name(&self.shared)
    }

    /// Returns whether an earlier process with this node's name may still be running.
    #[must_use]
    pub fn may_have_twin(&self) -> bool {
        self.twin.may_be_running()
    }

    /// Recreates a member from `state` after the actor that ran its core has died.
    ///
    /// The incarnation and the member table are restored. Queued and in-flight messages are lost, so the node
    /// immediately exchanges its full state with two members. Suspicion timeouts restart. If the node was leaving or
    /// had left, it repeats its leave message and emits [`Output::LeaveDone`] again.
    ///
    /// `local` should have the same name and address as before. If `state` contains this node, its metadata takes
    /// precedence. `nonces` must not reuse the previous core's generator or seed (see [`Swim::new`]).
    #[must_use]
    pub fn resume(
        config: SwimConfig,
        local: LocalNode,
        rng: SmallRng,
        nonces: StdRng,
        now: Now,
        state: ResumeState,
    ) -> Self {
        let mut swim = Self::empty(config, local, rng, nonces);
        let shared = &mut swim.shared;
        swim.rejoin = Rejoin::with_seeds(state.seeds);
        // Another node may have joined through this one before the restart, so assume that this node has been a seed.
        swim.catch_up.mark_as_seed();
        let mut suspects = Vec::new();
        for member in state.members {
            match member.state {
                MemberState::Suspect => suspects.push(member.name.clone()),
                MemberState::Dead => swim.rejoin.member_failed(member.since, &member),
                MemberState::Alive | MemberState::Left => {}
            }
            shared.members.insert(member, &mut shared.effects.rng);
        }
        match shared.members.get(&shared.local.name) {
            // Use the metadata that this node last announced, which may be newer than that in `local`.
            Some(own) => shared.local.meta = own.announced.clone(),
            None => shared.insert_self(now.mono),
        }
        for name in suspects {
            swim.rules.resume_suspicion(now.mono, name, shared);
        }
        swim.start(now.mono);
        if state.left {
            swim.resume_leave(now.mono);
        }
        swim.shared.announce();
        swim.push_pulls.begin_with_random(now.mono, 2, Purpose::Repair, &mut swim.shared);
        swim
    }

    fn empty(config: SwimConfig, local: LocalNode, rng: SmallRng, nonces: StdRng) -> Self {
        Self {
            shared: Shared::new(config, local, rng, nonces),
            rules: Rules::default(),
            probing: Probing::default(),
            responder: Responder::default(),
            reachability: ReachabilityCheck::default(),
            watches: Watches::default(),
            crashes: Crashes::default(),
            confirmations: Confirmations::default(),
            gossip_rounds: GossipRounds::default(),
            early_rounds: EarlyRounds::default(),
            fetches: Fetches::default(),
            responses: Responses::default(),
            push_pulls: PushPulls::default(),
            path_check: PathCheck::default(),
            joins: Joins::default(),
            rejoin: Rejoin::default(),
            catch_up: CatchUp::default(),
            leave: Leave::default(),
            leave_check: LeaveCheck::default(),
            labels: Labels::default(),
            label_checks: LabelChecks::default(),
            twin: Twin::default(),
            fast_rejoin: FastRejoin::default(),
            restart: Restart::default(),
        }
    }

    /// Starts the periodic work.
    fn start(&mut self, now: Instant) {
        let Shared { config, effects, .. } = &mut self.shared;
        if let Some(at) = effects.random_phase(now, config.probe_interval) {
            effects.timers.schedule(at, Timer::Probe);
        }
        if let Some(at) = effects.random_phase(now, config.gossip_interval) {
            self.gossip_rounds.schedule(at, effects);
        }
        if let Some(at) = effects.random_phase(now, config.push_pull_interval) {
            effects.timers.schedule(at, Timer::PushPull);
        }
        self.rejoin.schedule_soon(now, &mut self.shared);
    }

    /// Returns the next pending output. Call it until it returns `None`.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.shared.effects.poll()
    }

    /// Returns when to call [`Swim::handle`] with [`Input::Tick`], unless another input arrives first.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.shared.effects.timers.next()
    }

    /// Returns all members in arbitrary order, including this node and the suspect, dead and left members.
    #[must_use]
    pub fn members(&self) -> Vec<Arc<Member>> {
        self.shared.members.iter().cloned().collect()
    }

    /// Returns the members that are dead or have left, but whose name another process has announced from a new address.
    #[must_use]
    pub fn replaced(&self) -> BTreeSet<NodeName> {
        self.rules.claims().replaced(&self.shared.members)
    }

    /// Returns the dead members whose kernel has shown that their process has ended.
    #[must_use]
    pub fn crashed(&self) -> BTreeSet<NodeName> {
        self.crashes.names(&self.shared)
    }

    /// Returns the number of alive members, including this node and excluding suspects.
    #[must_use]
    pub fn alive_count(&self) -> usize {
        self.shared.members.iter().filter(|m| m.state == MemberState::Alive).count()
    }

    /// Returns a counter that increases with every change to the member table. While it stays the same, so do the
    /// members returned by [`Swim::members`] and [`Swim::resume_state`].
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.shared.members.changes()
    }

    /// Returns the local health score, from 0 (healthy) to `awareness_max − 1`.
    #[must_use]
    pub fn health_score(&self) -> u32 {
        self.shared.awareness.score()
    }

    /// Returns the number of broadcasts queued for transmission or retransmission.
    #[must_use]
    pub fn queued_broadcasts(&self) -> usize {
        self.shared.broadcasts.len()
    }

    /// Returns the number of queued user broadcasts that originated on this node. A graceful leave waits for them.
    #[must_use]
    pub fn queued_own_broadcasts(&self) -> usize {
        self.shared.broadcasts.own_len()
    }

    /// Drops the local broadcasts of the keys that were transferred in pages, except those that other programs need.
    pub fn drop_transferred(&mut self, is_transferred: impl Fn(&str) -> bool) {
        let mut peers =
            self.shared.members.iter().filter(|member| member.is_live() && !self.shared.is_self(&member.name));
        let all_get_pages = peers.all(|member| Trailer::of(&member.announced).is_some_and(|trailer| trailer.own_types));
        self.shared.broadcasts.drop_own(is_transferred, all_get_pages);
    }

    /// Returns the number and size of the queued user broadcasts.
    #[must_use]
    pub fn queued_updates(&self) -> QueuedUpdates {
        self.shared.broadcasts.queued_updates()
    }

    /// Returns the live members that responded to their last probe only over a stream or through other members.
    #[must_use]
    pub fn detours(&self) -> &Arc<BTreeMap<NodeName, Detour>> {
        self.probing.detours()
    }

    /// Returns the member that has most recently answered a probe, unless an earlier call has returned that answer.
    pub fn take_responder(&mut self) -> Option<NodeName> {
        self.probing.responder.take()
    }

    /// Returns whether members reach this node at its advertised address.
    #[must_use]
    pub const fn reachability(&self) -> Reachability {
        self.reachability.state()
    }

    /// Returns the cluster label most recently received from each address.
    #[must_use]
    pub fn heard_labels(&self) -> &Arc<HeardLabels> {
        self.labels.heard()
    }

    /// Returns the counts of packets and responses with rejected labels.
    #[must_use]
    pub fn foreign_labels(&self) -> &ForeignLabels {
        self.labels.foreign()
    }

    /// Returns a counter that increases whenever [`heard_labels`](Self::heard_labels) or
    /// [`foreign_labels`](Self::foreign_labels) changes.
    #[must_use]
    pub fn label_changes(&self) -> u64 {
        self.labels.changes()
    }

    /// Returns the protocol counters.
    #[must_use]
    pub fn stats(&self) -> &Stats {
        &self.shared.effects.stats
    }

    /// Returns whether this node is leaving or has left.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.shared.is_leaving
    }

    /// Returns the state for [`Swim::resume`]. This copies the table, so call it only when [`Swim::changes`] has
    /// changed.
    #[must_use]
    pub fn resume_state(&self) -> ResumeState {
        ResumeState { members: self.members(), left: self.has_left(), seeds: self.rejoin.seeds().to_vec() }
    }
}
