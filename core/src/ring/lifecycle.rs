//! The lifecycle of one instance in one ring: PENDING → JOINING → ACTIVE → LEAVING → removed.
//!
//! This is a state machine without I/O. It requests one compare-and-swap at a time ([`Output::Cas`]) and receives the
//! result ([`Input::CasDone`]). Store failures never stop it: writes are retried with backoff, each state follows from
//! the last successful write, and shutdown takes bounded time.
//!
//! The instance is the sole authority on its entry. If anything else changes or removes the entry, the next heartbeat
//! restores it with the same tokens and registration time. Of two processes with one id, only one keeps doing so.
//!
//! Source: dskit de1ec7541c44, ring/basic_lifecycler.go, `registerInstance`, `unregisterInstance`.

mod auto_forget;
mod config;
mod duplicate_id;
mod edit;
mod readiness;
mod repair;
mod standby;
mod token_conflicts;
mod transitions;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::SmallRng;

pub use auto_forget::evidence::GossipView;
pub use auto_forget::{Deferral, DeferredRemovals, Forget};
pub use config::LifecycleConfig;
pub use edit::{Action, Edit, Findings, Foreign, Outcome, SurrenderedTokens};
pub use token_conflicts::Heartbeats;

use self::auto_forget::evidence::Evidence;
use self::duplicate_id::DuplicateIdDetector;
use self::repair::RepairSchedule;
use self::token_conflicts::{ConflictTracker, Holders, MissingTokens};
use super::desc::{Desc, Instance, InstanceState};
use super::name::{NAME_FEATURE, NameGuard};
use crate::backoff::Backoff;
use crate::clock::Now;

/// The initial backoff after a failed write.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum backoff when heartbeats are disabled.
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// The maximum wait for the instance named in `join_behind`.
const MAX_JOIN_BEHIND_WAIT: Duration = Duration::from_secs(300);
/// The minimum time for which a shutdown retries a write before giving up.
const MIN_SHUTDOWN_WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// An event for the lifecycle to process.
#[derive(Clone, Debug)]
pub enum Input {
    /// Time has passed.
    Tick,
    /// A compare-and-swap finished. Send exactly one for each [`Output::Cas`].
    CasDone {
        /// The id from [`Output::Cas`].
        id: u64,
        /// The instance's stored entry after the operation (`None` if it has none), or the store's error. A failed
        /// write may still have been applied.
        result: Result<Option<Instance>, String>,
        /// The findings from the last application of the edit.
        findings: Box<Findings>,
    },
    /// The store's watch delivered the ring.
    Observed {
        /// The value, with or without tombstones.
        desc: Desc,
    },
    /// The gossip members or the primary store have changed.
    Gossip(GossipView),
    /// Set or clear the read-only flag.
    SetReadOnly(bool),
    /// Decide whether the shutdown removes the entry. Ignored once the shutdown has begun.
    SetUnregister(bool),
    /// The hand-over with this id has finished.
    HandedOver(u64),
    /// Leave the ring. Ends with [`Output::Finished`].
    Shutdown,
}

/// An action for the caller to perform, or an event to report.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Run a compare-and-swap on the ring's key. Call [`Edit::apply`] on the current value, write the result unless it
    /// is `None`, and respond with [`Input::CasDone`].
    Cas {
        /// The id to pass back.
        id: u64,
        /// The edit to apply.
        edit: Box<Edit>,
    },
    /// The instance changed state. The store may not reflect the change yet.
    StateChanged {
        /// The previous state.
        from: InstanceState,
        /// The new state.
        to: InstanceState,
    },
    /// Persist these tokens for the next run.
    SaveTokens(Vec<u32>),
    /// Tokens were regenerated because they conflicted with those of live instances.
    Redrawn(SurrenderedTokens),
    /// Another process is writing this instance's entry, which this process keeps. Emitted for each such write that is
    /// detected. See also [`Lifecycle::displaced_by`].
    Rival {
        /// The other process's address.
        addr: String,
    },
    /// The application must warm up or flush before the instance proceeds. Respond with [`Input::HandedOver`].
    HandOver {
        /// The id to pass back.
        id: u64,
        /// `true` if the instance is LEAVING, `false` if it is JOINING.
        leaving: bool,
    },
    /// The hand-over timed out.
    HandOverLate {
        /// `true` if the instance proceeds without it, `false` if it stays JOINING and repeats the hand-over.
        proceeds: bool,
    },
    /// The instance became ready.
    Ready,
    /// Shutdown is complete. The entry was removed or kept as configured, unless [`Lifecycle::unwritten`] reports that
    /// the store was unreachable.
    Finished,
}

/// The current phase of the lifecycle.
#[derive(Clone, Debug, PartialEq)]
enum Phase {
    /// Not yet in the ring.
    Registering,
    /// Writes nothing, because the process at `addr` keeps the entry. Its last heartbeat has this timestamp. Registers
    /// again when that process leaves, or stays silent until the deadline.
    Displaced { addr: Arc<str>, timestamp: i64, until: Instant },
    /// Stays out of the ring, which has another name. First removes any entry that it has written.
    Refused { is_withdrawn: bool },
    /// PENDING until the deadline, then takes tokens.
    Waiting { until: Instant },
    /// JOINING until the deadline, then checks its tokens for conflicts.
    Observing { until: Instant },
    /// ACTIVE.
    Active,
    /// LEAVING, but not yet written to the store. Stops trying at `give_up`.
    Leaving { give_up: Instant },
    /// LEAVING, until the final sleep is over.
    Sleeping { until: Instant },
    /// Removing its entry, or withdrawing an interrupted registration if the entry is kept. Stops trying at `give_up`.
    Unregistering { give_up: Instant },
    /// Done.
    Finished,
}

/// A hand-over that the application has not finished.
#[derive(Clone, Copy, Debug)]
struct PendingHandOver {
    id: u64,
    limit: Duration,
    until: Instant,
}

/// State that survives a restart of the lifecycle's actor within one process. See [`Lifecycle::resume`].
#[derive(Clone, Debug)]
pub struct LifecycleDurable {
    phase: Phase,
    /// The entry that this instance wants to have in the ring. Its timestamp is the last one known to be stored.
    own: Instance,
    /// The tokens last emitted in [`Output::SaveTokens`], or read from the file.
    saved: Arc<[u32]>,
    /// The other instances with the saved tokens, once they are known.
    holders: Option<Holders>,
    next_id: u64,
    /// A wall-clock time that never goes back.
    clock: Now,
    /// When the store last confirmed the entry.
    confirmed: Option<Instant>,
    /// The last ring delivered by the watch.
    seen: Option<Desc>,
    /// If this instance owns none of its tokens, the instances that own them.
    tokens_lost_to: Vec<Arc<str>>,
    ready_since: Option<Instant>,
    /// The address of an earlier process with this id that may still be running, and the time until which readiness is
    /// delayed because of that process.
    predecessor: Option<(Arc<str>, Instant)>,
    ready: bool,
    /// A description of the shutdown write that has not succeeded, if any.
    unwritten: Option<&'static str>,
    hand_over: Option<PendingHandOver>,
    name: Option<NameGuard>,
    /// Whether the instance found the ACTIVE or LEAVING entry of its previous run.
    returned: bool,
    /// Whether the shutdown removes the entry.
    unregisters: bool,
}

impl LifecycleDurable {
    /// Returns the instance's intended entry.
    #[must_use]
    pub const fn entry(&self) -> &Instance {
        &self.own
    }
}

/// The lifecycle state machine.
#[derive(Debug)]
pub struct Lifecycle {
    config: LifecycleConfig,
    id: Arc<str>,
    key: Arc<str>,
    rng: SmallRng,
    life: LifecycleDurable,
    /// The id and edit of the running compare-and-swap.
    in_flight: Option<(u64, Edit)>,
    /// When the next heartbeat is due.
    heartbeat_at: Option<Instant>,
    /// Schedules repairs of the entry after foreign changes.
    repairs: RepairSchedule,
    /// Schedules the regeneration of contested tokens, and the claiming of tokens that have become free.
    regenerations: RepairSchedule,
    regenerate: bool,
    rivals: DuplicateIdDetector,
    conflicts: ConflictTracker,
    awaited: MissingTokens,
    /// Evidence for removing dead instances.
    evidence: Evidence,
    /// Whether this state machine has written the entry, and so knows its expected content.
    wrote: bool,
    /// Whether a change other than a heartbeat is waiting to be written.
    dirty: bool,
    failures: u32,
    retry_at: Option<Instant>,
    /// When the lifecycle was created or last received an input. Used as the deadline for work that is due immediately.
    last: Instant,
    outputs: VecDeque<Output>,
}

impl Lifecycle {
    /// Creates a lifecycle. Its first [`Lifecycle::next_deadline`] is `now`.
    #[must_use]
    pub fn new(config: LifecycleConfig, rng: SmallRng, now: Now) -> Self {
        let mut own = Instance {
            addr: config.addr.as_str().into(),
            zone: config.zone.as_str().into(),
            state: InstanceState::Pending,
            tokens: config.tokens.clone().into(),
            versions: config.versions.clone(),
            read_only: config.read_only,
            read_only_updated_timestamp: config.read_only_updated_timestamp,
            ..Instance::default()
        };
        own.normalize();
        own.versions.extend(config.name.map(|name| (NAME_FEATURE, name.digest)));
        let life = LifecycleDurable {
            phase: Phase::Registering,
            saved: own.tokens.clone(),
            own,
            // Without heartbeats, there is none to wait for.
            holders: config
                .heartbeat_period
                .is_zero()
                .then(|| Holders { heartbeats: Heartbeats::new(), until: now.mono }),
            next_id: 1,
            clock: now,
            confirmed: None,
            seen: None,
            tokens_lost_to: Vec::new(),
            ready_since: None,
            predecessor: None,
            ready: false,
            unwritten: None,
            hand_over: None,
            name: config.name.map(NameGuard::new),
            returned: false,
            unregisters: config.unregister_on_shutdown,
        };
        Self::resume(config, rng, now, life)
    }

    /// Resumes a lifecycle whose actor died. An interrupted write is planned again, and its late result is ignored.
    #[must_use]
    pub fn resume(config: LifecycleConfig, rng: SmallRng, now: Now, durable: LifecycleDurable) -> Self {
        let registered = durable.phase != Phase::Registering;
        let repairs = || RepairSchedule::new(config.heartbeat_period);
        let regenerations = repairs();
        let repairs = repairs();
        let rivals = DuplicateIdDetector::new(config.rival_window());
        let evidence = Evidence::new(config.heartbeat_period, config.heartbeat_timeout);
        // Request the hand-over again, because its task may have died with the actor.
        let leaving = durable.own.state == InstanceState::Leaving;
        let outputs = durable.hand_over.iter().map(|pending| Output::HandOver { id: pending.id, leaving }).collect();
        Self {
            id: config.id.as_str().into(),
            key: config.key.as_str().into(),
            heartbeat_at: (registered && !config.heartbeat_period.is_zero()).then_some(now.mono),
            dirty: registered,
            config,
            rng,
            life: durable,
            in_flight: None,
            repairs,
            regenerations,
            regenerate: false,
            rivals,
            conflicts: ConflictTracker::default(),
            awaited: MissingTokens::default(),
            evidence,
            wrote: false,
            failures: 0,
            retry_at: None,
            last: now.mono,
            outputs,
        }
    }

    /// Returns the state to pass to [`Lifecycle::resume`].
    #[must_use]
    pub fn durable(&self) -> LifecycleDurable {
        self.life.clone()
    }

    /// Processes an input. Check [`Lifecycle::poll_output`] and [`Lifecycle::next_deadline`] afterwards.
    pub fn handle(&mut self, now: Now, input: Input) {
        self.last = now.mono;
        let clock = self.life.clock + now.mono.saturating_duration_since(self.life.clock.mono);
        self.life.clock = Now { unix: now.unix.max(clock.unix), ..now };
        match input {
            Input::Tick => {}
            Input::CasDone { id, result, findings } => self.cas_done(now, id, result, *findings),
            Input::Observed { desc } => self.observed(now, desc),
            Input::Gossip(view) => self.evidence.gossip(view),
            Input::SetReadOnly(read_only) => {
                if self.life.own.read_only != read_only {
                    self.life.own.read_only = read_only;
                    self.life.own.read_only_updated_timestamp = now.unix_secs();
                    self.dirty = true;
                }
            }
            Input::SetUnregister(_) if self.is_leaving() => {}
            Input::SetUnregister(unregisters) => self.life.unregisters = unregisters,
            Input::HandedOver(id) => {
                // Leave an expired hand-over in place, so that it is reported as late.
                let _ = self.life.hand_over.take_if(|pending| pending.id == id && now.mono < pending.until);
            }
            Input::Shutdown => self.shutdown(now),
        }
        self.advance(now);
        self.watch_readiness(now);
    }

    /// Returns the next output.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns the instance's state. It is never LEFT: it is PENDING before registration and LEAVING after removal.
    #[must_use]
    pub fn state(&self) -> InstanceState {
        self.life.own.state
    }

    /// Returns the instance's tokens, sorted.
    #[must_use]
    pub fn tokens(&self) -> &[u32] {
        &self.life.own.tokens
    }

    /// Returns the instance's intended entry.
    #[must_use]
    pub fn entry(&self) -> &Instance {
        &self.life.own
    }

    /// Returns `true` once [`Output::Finished`] has been emitted.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.life.phase == Phase::Finished
    }

    /// Describes the write that failed during shutdown, or returns `None` if all succeeded. After such a failure, peers
    /// may treat the instance as alive or wait for it.
    #[must_use]
    pub fn unwritten(&self) -> Option<&'static str> {
        self.life.unwritten
    }

    /// Returns `true` once shutdown has been requested.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        use Phase::{Finished, Leaving, Sleeping, Unregistering};
        matches!(self.life.phase, Leaving { .. } | Sleeping { .. } | Unregistering { .. } | Finished)
    }

    /// Returns `true` if the instance has resumed the entry that its previous run left as ACTIVE or LEAVING.
    #[must_use]
    pub fn has_returned(&self) -> bool {
        self.life.returned
    }

    /// Returns `true` if the shutdown removes the entry.
    #[must_use]
    pub fn unregisters(&self) -> bool {
        self.life.unregisters
    }

    fn set_state(&mut self, to: InstanceState) {
        let from = std::mem::replace(&mut self.life.own.state, to);
        if from != to {
            self.outputs.push_back(Output::StateChanged { from, to });
        }
    }

    /// Returns the time until the next heartbeat, with ±10 % jitter to spread out instances that started together.
    fn next_heartbeat_delay(&mut self) -> Option<Duration> {
        let period = self.config.heartbeat_period;
        (!period.is_zero()).then(|| period.mul_f64(self.rng.random_range(0.9..=1.1)))
    }

    /// Returns the randomised backoff after a failed write. It grows up to the heartbeat period.
    fn backoff(&mut self) -> Duration {
        let most = Some(self.config.heartbeat_period)
            .filter(|period| !period.is_zero())
            .unwrap_or(MAX_BACKOFF)
            .max(MIN_BACKOFF);
        self.failures = self.failures.saturating_add(1);
        let bound = Backoff::new(MIN_BACKOFF, most).delay_after(self.failures);
        self.rng.random_range(MIN_BACKOFF..=bound)
    }

    /// Returns how long a shutdown retries one write. A shutdown makes two writes: the LEAVING state and the removal.
    /// They share the leave timeout, minus one second in which the node can report a failed write.
    fn shutdown_write_timeout(&self) -> Duration {
        let share = self.config.leave_timeout.saturating_sub(Duration::from_secs(1)) / 2;
        self.config.heartbeat_period.max(MIN_SHUTDOWN_WRITE_TIMEOUT).max(share)
    }
}

#[cfg(test)]
mod tests;
