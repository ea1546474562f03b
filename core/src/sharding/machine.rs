//! The state machine of one shard table on one node.
//!
//! # Why a shard has one owner without leases
//!
//! A node starts a shard only if two conditions hold. The node is the shard's target under its own view. And the latest
//! claims of all live participants carry that same view and do not list the shard.
//!
//! Suppose that nodes A and B both ran a shard, which A started under view V and B under view W. The views differ,
//! because a view has only one target. B saw a claim of A with view W and without the shard, so A published W before it
//! moved to V. Likewise, B published V before it moved to W. But a node's terms only grow, so each view's term would
//! have to exceed the other's, which is impossible.
//!
//! Under a view in which no node accepts shards, a shard's last owner can take the place of its target; see `reclaim`.

mod activity;
mod balancing;
mod conflicts;
mod endpoints;
mod handoff;
mod lapse;
mod loans;
mod losses;
mod message;
mod optional;
mod pace;
mod partners;
mod ports;
mod publish;
mod reclaim;
mod report;
mod search;
mod standby;
mod states;
mod stores;
mod turns;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use self::activity::Activity;
pub use self::activity::{Sample, StuckPolicy};
use self::balancing::Balancer;
use self::conflicts::Contact;
pub use self::endpoints::Endpoint;
use self::handoff::Slot;
use self::lapse::Suspension;
use self::loans::Loans;
use self::losses::Losses;
pub use self::losses::{LOSS_REPORTED_FOR, SharedLoss};
pub use self::message::{Input, Origin, Output, ShardingEvent, StopReason, Summary};
use self::optional::Drains;
pub use self::optional::{Admission, Backlog};
use self::pace::Pace;
use self::partners::Partners;
use self::ports::Ports;
use self::publish::Publisher;
use self::reclaim::Reclaims;
pub use self::search::{Failure, Search, SearchStep, Source};
use self::standby::Standby;
pub use self::states::State;
use self::states::States;
use self::stores::Stores;
use super::balance::{Fleet, Instance};
use super::leases::Leases;
use super::participants::{Agreement, Participants};
use super::placement::hash_name;
use super::rules::{Rule, Rules};
use super::status::ShardingCounters;
use super::table::{Peer, ShardTable};
use crate::claims::{Claim, Session, View};
use crate::hash::mix;

/// How long a node waits before starting shards, after publishing its first claim and after a process pause. Nodes that
/// start at the same time learn of each other during this wait.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// How long a node without leases waits instead if it knows no other member. If it is its peers' seed and has just
/// restarted, they find it within this time.
const LONE_SETTLE_TIME: Duration = Duration::from_secs(5);

/// The interval at which timeouts are checked while shards are moving. `IDLE_TICK` applies otherwise.
const BUSY_TICK: Duration = Duration::from_millis(100);
const IDLE_TICK: Duration = Duration::from_millis(500);

/// A longer gap between two steps means that the process was paused.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(3);

/// The pause that a move for load may cause even if calls wait less.
const SHORTEST_PAUSE: Duration = Duration::from_secs(2);

/// The settings of a [`ShardMachine`].
#[derive(Clone, Debug)]
pub struct Config {
    /// The table's name.
    pub name: String,
    /// The name of the table's ring.
    pub ring: String,
    /// The number of shards.
    pub shards: u32,
    /// This node's instance.
    pub own: Peer,
    /// A random number that identifies this run of the process.
    pub incarnation: u64,
    /// This node's weight, or `None` for a router. A router only looks up owners, and publishes no claim.
    pub weight: Option<u32>,
    /// The lease duration, if leases are used.
    pub lease: Option<Duration>,
    /// The names of the one or two lease stores. Empty for one store without a name.
    pub lease_stores: Vec<String>,
    /// The epochs of a new lease table start above this number.
    pub epoch_base: u32,
    /// How long a new owner waits for the old owner to release a shard. Peers get a third of this time to agree on the
    /// view, and the shard gets half of it to stop.
    pub handoff_timeout: Duration,
    /// How long a call waits for a shard in transit.
    pub max_wait: Duration,
    /// Whether to stop all shards while this node sees fewer than half of the last stable membership.
    pub stop_in_minority: bool,
    /// Whether shards stop in order shortly before the lease lapses. Otherwise they run until they are cancelled.
    pub stop_before_lapse: bool,
    /// The treatment of shards that make no progress.
    pub stuck: StuckPolicy,
    /// The port on which this node accepts the table's messages.
    pub message_port: Option<u16>,
    /// The interval between two decisions on placement by load, or `None` to place shards by count.
    pub balance_round: Option<Duration>,
}

impl Config {
    fn agreement_timeout(&self) -> Duration {
        self.handoff_timeout / 3
    }

    /// Returns the time within which a shard should serve again if its move for load is called off.
    fn longest_pause(&self) -> Duration {
        self.max_wait.min(self.handoff_timeout / 3).max(SHORTEST_PAUSE)
    }

    fn is_compatible(&self, claim: &Claim) -> bool {
        claim.shards == self.shards && (self.weight.is_none() || claim.leases == self.lease.is_some())
    }
}

/// The stages of a node's participation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The node has not joined yet, was refused because of its configuration, or is a router.
    Waiting,
    /// The node is waiting to learn of other participants. Holds the time at which it first saw its own claim on the
    /// board.
    Settling(Option<Duration>),
    Active,
    Left,
}

/// One node's part in a shard table. Pass any number of inputs to [`ShardMachine::handle`], call
/// [`ShardMachine::step`], and perform the outputs.
#[derive(Debug)]
pub struct ShardMachine {
    config: Config,
    rules: Rules,
    stage: Stage,
    participants: Participants,
    leases: Option<Leases>,
    publisher: Publisher,
    standby: Standby,
    stores: Stores,
    activity: Activity,
    balancer: Balancer,
    drains: Drains,
    loans: Loans,
    states: States,
    reclaims: Reclaims,
    pace: Pace,
    partners: Partners,
    losses: Losses,
    /// When this node may stop the shards that move to each peer under the current view.
    turns: BTreeMap<Arc<str>, Duration>,
    slots: Vec<Slot>,
    table: Arc<ShardTable>,
    view: Option<View>,
    agreement: Agreement,
    board_loaded: bool,
    board_available: bool,
    /// A description of a running participant whose configuration is incompatible.
    conflict: Option<String>,
    minority: bool,
    contact: Contact,
    suspension: Suspension,
    ports: Ports,
    draining: bool,
    leaving_since: Option<Duration>,
    leave_overdue: bool,
    /// Whether the leave has ended. Its result is then final, whatever this node publishes later.
    has_left: bool,
    began: Duration,
    /// The time of the last step.
    now: Duration,
    alive_at: Duration,
    lease_until: Duration,
    urgent_for: BTreeSet<Arc<str>>,
    counters: ShardingCounters,
    outputs: VecDeque<Output>,
}

impl ShardMachine {
    /// Creates a state machine that has not yet received the ring or the board.
    #[must_use]
    pub fn new(now: Duration, config: Config) -> Self {
        let leases = |lease| {
            let mut leases = Leases::new(&config.own.id, config.shards, lease, config.incarnation);
            leases.has_two_stores = config.lease_stores.len() > 1;
            leases.epoch_base = config.epoch_base.into();
            leases
        };
        Self {
            rules: Rules::default(),
            stage: Stage::Waiting,
            participants: Participants::default(),
            leases: config.lease.map(leases),
            publisher: Publisher::default(),
            standby: Standby::default(),
            stores: Stores::default(),
            activity: Activity::default(),
            balancer: Balancer::new(config.balance_round),
            drains: Drains::default(),
            loans: Loans::default(),
            states: States::default(),
            reclaims: Reclaims::default(),
            pace: Pace::default(),
            partners: Partners::default(),
            losses: Losses::default(),
            turns: BTreeMap::new(),
            slots: (0..config.shards).map(|_| Slot::default()).collect(),
            table: Arc::new(ShardTable::empty(config.shards)),
            view: None,
            agreement: Agreement::Pending,
            board_loaded: false,
            board_available: false,
            conflict: None,
            minority: false,
            contact: Contact::default(),
            suspension: Suspension::default(),
            ports: Ports::default(),
            draining: false,
            leaving_since: None,
            leave_overdue: false,
            has_left: false,
            began: now,
            now,
            alive_at: now,
            lease_until: Duration::ZERO,
            urgent_for: BTreeSet::new(),
            counters: ShardingCounters::default(),
            outputs: VecDeque::new(),
            config,
        }
    }

    #[cfg(test)]
    pub(super) fn without(mut self, removed: Option<Rule>) -> Self {
        self.rules = Rules { removed };
        self.leases.iter_mut().for_each(|leases| leases.rules = Rules { removed });
        self
    }

    #[cfg(test)]
    pub(super) const fn leases(&self) -> Option<&Leases> {
        self.leases.as_ref()
    }

    /// Records an input. It takes effect at the next [`ShardMachine::step`].
    pub fn handle(&mut self, now: Duration, input: Input) {
        match input {
            Input::Ring(ring) => self.participants.set_ring(ring),
            Input::Board(board) => {
                self.participants.set_board(now, board);
                self.board_loaded = true;
                self.board_available = true;
            }
            Input::BoardUnavailable => self.board_available = false,
            Input::Published(result) => {
                self.publisher.in_flight = false;
                self.publisher.error = result.err();
            }
            Input::Store(side, lane, response) => {
                if let Some(leases) = &mut self.leases {
                    leases.on_response(now, side, lane, response);
                }
            }
            Input::Stopped { shard, clean } => self.on_stopped(now, shard, clean),
            Input::Serving(shard) => self.on_serving(now, shard),
            Input::Failed(shard, error) => self.on_failed(now, shard, error),
            Input::Order(number, order) => self.on_order(number, order),
            Input::SavedEpochSum(sum) => self.stores.remembered_sum = self.stores.remembered_sum.max(sum),
            Input::Probed { incarnation, result } => self.ports.on_probed(now, incarnation, result),
            Input::StatesChanged => {}
            Input::PortClosed(incarnation) => self.partners.record_closed(incarnation),
            Input::Alive => self.alive_at = now,
            Input::Drain(draining) => self.draining = draining,
            Input::Leave => _ = self.leaving_since.get_or_insert(now),
        }
    }

    /// Makes all decisions that are due. Call it after inputs, and at [`ShardMachine::next_deadline`].
    ///
    /// Each phase reads the results of the earlier ones. The lease comes first, so that no decision rests on a run
    /// that has lost it. The live participants determine the targets, and a handoff needs both a shard's target and
    /// its owner. The announcement comes last, so that the claim and the routing table show the whole step.
    pub fn step(&mut self, now: Duration) {
        self.check_time_and_lease(now);
        self.assess_participants(now);
        self.place_shards(now);
        self.resolve_owners(now);
        self.hand_off(now);
        self.clean_up(now);
        self.announce(now);
    }

    /// Stops the runs that the lease no longer covers, and starts those that were granted.
    fn check_time_and_lease(&mut self, now: Duration) {
        self.detect_pause(now);
        self.enforce_lease(now);
        self.unpin_shards();
        self.suspend_shards(now);
        self.handle_lease_events(now);
    }

    /// Decides which peers are live, and whether this node accepts shards.
    fn assess_participants(&mut self, now: Duration) {
        let own = self.config.weight.map(|_| &*self.config.own.id);
        self.participants.evaluate(now, own, self.config.handoff_timeout, |claim| self.config.is_compatible(claim));
        self.update_stage(now);
        self.update_stores(now);
        self.update_minority();
        self.update_standby(now);
        self.update_ports(now);
    }

    /// Computes the view and the shards' targets, and checks whether the peers agree.
    fn place_shards(&mut self, now: Duration) {
        self.adopt_plan();
        self.update_view(now);
        self.update_agreement(now);
    }

    /// Finds each shard's owner, calls off the moves for load that cannot succeed, and settles conflicts between runs.
    fn resolve_owners(&mut self, now: Duration) {
        for shard in self.read_claims() {
            self.lose(now, shard);
        }
        self.update_debts();
        self.update_loans(now);
        self.review_moves(now);
        self.lend_states();
        self.pin_shards();
        self.reload_contested(now);
    }

    /// Starts and stops shards, and requests their leases.
    fn hand_off(&mut self, now: Duration) {
        let started = self.counters.started;
        self.update_partners(now);
        self.update_pace(now);
        self.update_reclaims(now);
        let wanted = self.move_shards(now);
        self.drain_shards(now);
        self.update_contact(now, self.counters.started > started);
        self.step_leases(now, wanted);
    }

    /// Ends a finished leave, and discards the states that no run will fetch.
    fn clean_up(&mut self, now: Duration) {
        self.finish_leaving(now);
        self.expire_states(now);
        self.report_losses(now);
    }

    /// Publishes the claim, with any new plan, and the routing table.
    fn announce(&mut self, now: Duration) {
        self.plan_moves(now);
        self.publish(now);
        let is_published = !self.publisher.in_flight && self.publisher.error.is_none();
        self.has_left |= self.stage == Stage::Left && (is_published || self.leave_overdue);
        self.update_table();
    }

    /// Returns the next action to perform.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns when [`ShardMachine::step`] must be called again.
    #[must_use]
    pub fn next_deadline(&self) -> Duration {
        let leases = self.leases.as_ref();
        if leases.is_some_and(|leases| !leases.events.is_empty()) {
            return self.now;
        }
        let is_busy = self.takes_part() && (self.agreement != Agreement::Full || self.is_moving());
        let tick = self.now + if is_busy { BUSY_TICK } else { IDLE_TICK };
        let suspension = self.suspension_times().into_iter().flatten();
        let timers = self
            .turns
            .values()
            .copied()
            .chain(suspension)
            .chain([self.publisher.collects_until])
            .chain(self.drains.next_check(self.now))
            .filter(|at| *at > self.now);
        timers.chain(leases.and_then(|leases| leases.next_deadline(self.now))).fold(tick, Duration::min)
    }

    /// Returns when the caller must handle the `queued` inputs and run a step.
    #[must_use]
    pub fn next_step(&self, queued: &[Input]) -> Duration {
        match queued {
            [] => self.next_deadline(),
            _ if queued.iter().all(Input::can_wait) => self.next_deadline().min(self.now + self.batch_time()),
            _ => Duration::ZERO,
        }
    }

    const fn takes_part(&self) -> bool {
        matches!(self.stage, Stage::Settling(_) | Stage::Active)
    }

    fn session(&self) -> Option<Session> {
        Some(self.leases.as_ref()?.session()?.0)
    }

    fn weight(&self) -> u32 {
        self.config.weight.filter(|_| !self.must_shed_shards() && !self.declines_for_port()).unwrap_or(0)
    }

    const fn is_departing(&self) -> bool {
        self.draining || self.participants.ring.read_only || self.leaving_since.is_some()
    }

    fn must_shed_shards(&self) -> bool {
        self.is_departing()
            || (self.minority && self.config.stop_in_minority)
            || (self.leases.is_some() && self.session().is_none())
            || self.is_on_standby()
            || self.is_stuck()
    }

    /// Returns `false` while this node must not start any shard.
    fn may_start_shards(&self) -> bool {
        let lacks_quorum = self.config.stop_in_minority && self.leases.is_none() && !self.participants.has_quorum();
        self.stores.witnesses.is_empty() && !self.awaits_probes() && !self.is_lease_ending() && !lacks_quorum
    }

    fn detect_pause(&mut self, now: Duration) {
        let duration = now.saturating_sub(std::mem::replace(&mut self.now, now));
        if duration < PAUSE_THRESHOLD || self.stage == Stage::Left {
            return;
        }
        self.outputs.push_back(Output::Event(ShardingEvent::Paused { duration }));
        if self.takes_part() {
            self.stage = Stage::Settling(None);
        }
        if duration >= self.config.agreement_timeout() {
            self.contact = Contact::Isolated;
        }
        self.restart_deadlines();
    }

    fn restart_deadlines(&mut self) {
        self.participants.restart_deadlines();
        self.slots.iter_mut().for_each(|slot| slot.waiting_since = None);
    }

    fn update_stage(&mut self, now: Duration) {
        let incompatible = || self.participants.members.values().filter(|member| member.present && !member.live);
        // Of two incompatible nodes that start together, the one with the smaller id proceeds.
        let must_yield = self.counters.started == 0
            && incompatible().any(|member| member.claim.view.is_some() || member.peer.id < self.config.own.id);
        self.conflict = incompatible().next().map(|member| {
            let mode = |leases| if leases { "with leases" } else { "without leases" };
            let local = if self.config.weight.is_some() { mode(self.leases.is_some()) } else { "as a router" };
            format!(
                "instance {} runs this table with {} shards {}, but this node is configured with {} shards {local}. \
                 Configure all nodes alike, or use another table name",
                member.peer.id,
                member.claim.shards,
                mode(member.claim.leases),
                self.config.shards,
            )
        });
        let is_eligible = self.config.weight.is_some()
            && self.board_loaded
            && self.participants.ring.joined
            && !self.participants.ring.awaits_name;
        let settle_time = if self.rules.has(Rule::Settle) { SETTLE_TIME } else { Duration::ZERO };
        let may_be_found =
            self.leases.is_none() && self.participants.ring.alone && now + SETTLE_TIME <= self.began + LONE_SETTLE_TIME;
        self.stage = match self.stage {
            Stage::Waiting if is_eligible && self.conflict.is_none() && self.leaving_since.is_none() => {
                Stage::Settling(None)
            }
            Stage::Settling(_) if must_yield => Stage::Waiting,
            Stage::Settling(None) if self.echo().is_some_and(|echo| !echo.left) => Stage::Settling(Some(now)),
            Stage::Settling(Some(_)) if may_be_found => Stage::Settling(Some(now)),
            Stage::Settling(Some(since)) if now >= since + settle_time => Stage::Active,
            stage => stage,
        };
    }

    /// Returns the size of this node's side and of the whole membership, if the node is in a minority.
    fn find_minority(&self) -> Option<(usize, usize)> {
        let inherited = || self.participants.joined_minority().filter(|_| self.config.stop_in_minority);
        self.participants.minority(self.now).or_else(inherited).filter(|_| self.takes_part())
    }

    /// Returns `true` if new participants must not start the shards that this node has stopped in a minority.
    fn warns_newcomers(&self) -> bool {
        let has_stopped = self.minority && self.config.stop_in_minority && self.leases.is_none();
        has_stopped && self.participants.has_met_peers
    }

    fn update_minority(&mut self) {
        let minority = self.find_minority();
        if minority.is_some() != std::mem::replace(&mut self.minority, minority.is_some()) {
            let began = |(live, stable)| ShardingEvent::Minority { live, stable };
            self.outputs.push_back(Output::Event(minority.map_or(ShardingEvent::MinorityEnded, began)));
        }
    }

    /// Recomputes the view, and the placement if the view has changed.
    fn update_view(&mut self, now: Duration) {
        struct Participant<'a> {
            peer: &'a Peer,
            incarnation: u64,
            weight: u32,
        }

        let others = self.participants.live().map(|member| Participant {
            peer: &member.peer,
            incarnation: member.claim.incarnation,
            weight: member.claim.weight,
        });
        let mut live: Vec<_> = others.collect();
        if self.takes_part() && !self.session().is_some_and(|session| self.participants.revoked.contains(&session.id)) {
            let at = live.partition_point(|one| one.peer.id < self.config.own.id);
            let own =
                Participant { peer: &self.config.own, incarnation: self.config.incarnation, weight: self.weight() };
            live.insert(at, own);
        }
        let members = live.iter().fold(0_u64, |digest, Participant { peer, incarnation, weight }| {
            mix(hash_name(digest ^ incarnation, &peer.id) ^ u64::from(*weight))
        });
        let digest = self.plan_in_force().map_or(members, |plan| mix(members ^ plan.hash()));
        let is_changed = self.view.is_none_or(|view| view.digest != digest);
        let is_new_term = is_changed && self.rules.has(Rule::Terms);
        let own_term = self.view.map_or(0, |view| view.term).saturating_add(is_new_term.into());
        let same = self.participants.live().filter_map(|member| member.claim.view).filter(|view| view.digest == digest);
        self.view = Some(View { term: same.map(|view| view.term).fold(own_term, u64::max), digest });
        if !is_changed {
            return;
        }
        let accepting = live.iter().filter(|one| one.weight > 0);
        let instances = accepting.map(|one| Instance { peer: one.peer.clone(), weight: one.weight }).collect();
        self.set_targets(now, members, Fleet::new(&self.config.name, self.config.shards, instances));
        self.turns.clear();
        // Any change may have left a session behind. The first participant looks for those, unless it may crash again.
        let own = (self.is_recovering(), &self.config.own.id);
        let is_first =
            self.takes_part() && self.participants.live().all(|one| own < (one.claim.notes.recovering, &one.peer.id));
        let Some(leases) = &mut self.leases else { return };
        if is_first {
            leases.sweep_by(now + leases.poll_interval());
        }
        if self.slots.iter().any(|slot| slot.waiting_since.is_some() && slot.run.is_none() && slot.holder.is_none()) {
            leases.refresh();
        }
    }

    /// Returns `true` if only the two sides of a handoff need to publish their views. Leases allow that.
    const fn is_pairwise(&self) -> bool {
        self.leases.is_some()
    }

    fn update_agreement(&mut self, now: Duration) {
        self.agreement = Agreement::Pending;
        if !self.board_available || self.publisher.error.is_some() {
            // This node cannot read or publish claims, so it cannot see whether peers agree. Restart the peers'
            // deadlines for agreeing on the view.
            return self.restart_deadlines();
        }
        let Some(view) = self.view.filter(|_| self.stage == Stage::Active) else { return };
        let pairwise = self.is_pairwise();
        let agrees = |claim: &Claim| match pairwise {
            true => claim.view.is_some() || claim.weight == 0,
            false => claim.view == Some(view),
        };
        let agreement = self.participants.agreement(now, agrees, self.config.agreement_timeout());
        if self.echo().is_some_and(agrees) {
            self.agreement = agreement;
        }
        if self.agreement == Agreement::Full && !self.minority {
            self.participants.mark_stable();
        }
    }

    fn finish_leaving(&mut self, now: Duration) {
        let Some(since) = self.leaving_since else { return };
        let is_overdue = now >= since + self.config.handoff_timeout;
        if self.stage == Stage::Left {
            self.leave_overdue |= is_overdue && !self.has_left;
        } else if self.is_drained() && self.leases.as_ref().is_none_or(Leases::is_closed) {
            if is_overdue || !self.awaits_reports(now) {
                self.stage = Stage::Left;
            }
        } else if is_overdue && !self.slots.iter().any(Slot::is_held) {
            self.stage = Stage::Left;
            self.leave_overdue = true;
            self.leases.iter_mut().for_each(Leases::abandon);
        }
    }
}
