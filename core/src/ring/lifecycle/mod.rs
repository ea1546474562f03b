//! The life of one instance in one ring: PENDING → JOINING → ACTIVE → LEAVING → gone.
//!
//! A core without I/O: it asks for compare-and-swaps ([`Output::Cas`]) and is told how they ended
//! ([`Input::CasDone`]); there is at most one at a time. A store that fails never stops it: writes are tried again with
//! growing pauses, each later state follows from what was last written, and a shutdown ends in bounded time.
//!
//! The instance alone is the authority on its entry. What somebody else did to it, up to removing it, the next
//! heartbeat writes back, with the tokens and the registration time that it remembers.
//!
//! Source: dskit de1ec7541c44, ring/basic_lifecycler.go, `registerInstance`, `unregisterInstance`.

mod claims;
mod config;
mod edit;
mod forget;
mod progress;
mod ready;
mod repair;
mod rival;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::SmallRng;

pub use config::LifecycleConfig;
pub use edit::{Action, Edit, Findings, Foreign, GivenUp, Outcome};
pub use forget::{Forget, HeldBack};

use self::claims::Sharers;
use self::forget::Evidence;
use self::repair::Repairs;
use self::rival::Rivals;
use super::desc::{Desc, Instance, InstanceState};
use crate::backoff::Backoff;
use crate::clock::Now;

/// The first pause after a failed write.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// The longest pause after failed writes of an instance that writes no heartbeats.
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// How long an instance waits for the one before it.
const LONGEST_QUEUE: Duration = Duration::from_secs(300);
/// How long a shutdown at least tries to write before it goes on without.
const MIN_PATIENCE: Duration = Duration::from_secs(1);

/// What the core is told.
#[derive(Clone, Debug)]
pub enum Input {
    /// Time has passed.
    Tick,
    /// A compare-and-swap ended. Every [`Output::Cas`] is answered by exactly one of these.
    CasDone {
        /// Which.
        id: u64,
        /// The instance's own entry as it is stored now, whether the write changed it or not (`None`: there is none),
        /// or why the store failed. After a failure the write may still have happened.
        result: Result<Option<Instance>, String>,
        /// What the edit noticed in the value that it was applied to last.
        findings: Box<Findings>,
    },
    /// The ring as the store's watch delivers it.
    Observed {
        /// The value, with or without tombstones.
        desc: Desc,
    },
    /// What gossip says of its members, whose names are the ids of their instances: whole lists.
    Members {
        /// Those that are dead or have left.
        gone: BTreeSet<Arc<str>>,
        /// Those that are alive.
        live: BTreeSet<Arc<str>>,
    },
    /// Switch reads-only.
    SetReadOnly(bool),
    /// The hand-over of this number is done.
    HandedOver(u64),
    /// Leave the ring. Ends with [`Output::Finished`].
    Shutdown,
}

/// What the core wants or tells.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Run this edit in a compare-and-swap of the ring's key: [`Edit::apply`] to the current value, write what it
    /// returns (`None`: keep), and answer with [`Input::CasDone`].
    Cas {
        /// To be given back.
        id: u64,
        /// What to apply.
        edit: Box<Edit>,
    },
    /// The instance is in another state. It is what the instance goes by; the store may learn it later.
    StateChanged {
        /// The state before.
        from: InstanceState,
        /// The state now.
        to: InstanceState,
    },
    /// The tokens to keep for the next life.
    SaveTokens(Vec<u32>),
    /// Tokens were drawn anew, because living instances have those that we had or wanted.
    Redrawn(GivenUp),
    /// Somebody else writes our entry. Told with each of its writes that is noticed.
    Rival {
        /// The address that it writes.
        addr: String,
        /// Whether it was there before us.
        earlier: bool,
    },
    /// The application has something to do before the instance goes on: to fetch the data of its tokens, or to give it
    /// away. Answer with [`Input::HandedOver`].
    HandOver {
        /// To be given back.
        id: u64,
        /// Whether it is LEAVING; else it is JOINING.
        leaving: bool,
    },
    /// The hand-over was not done in time, and the instance goes on without.
    HandOverLate,
    /// The instance is ready, once and for all.
    Ready,
    /// The end, after a shutdown: the entry is removed, or kept as configured, or the store stayed out of reach, which
    /// [`Lifecycle::unwritten`] tells.
    Finished,
}

/// Where on its way the instance is.
#[derive(Clone, Debug, PartialEq)]
enum Phase {
    /// Not in the ring as yet.
    Registering,
    /// PENDING until the time is up, then it takes tokens.
    Waiting { until: Instant },
    /// JOINING until the time is up, then it looks whether its tokens are its own.
    Observing { until: Instant },
    /// ACTIVE.
    Active,
    /// LEAVING, which the store does not know yet. Not waited for beyond `give_up`.
    Leaving { give_up: Instant },
    /// LEAVING, until the final sleep is over.
    Sleeping { until: Instant },
    /// Removing itself; not tried beyond `give_up`.
    Unregistering { give_up: Instant },
    /// Done.
    Finished,
}

/// What survives a restart of the actor that runs the core, within the same process. See [`Lifecycle::resume`].
#[derive(Clone, Debug)]
pub struct LifecycleDurable {
    phase: Phase,
    /// The own entry as last decided; its timestamp is the one last known to be stored.
    own: Instance,
    /// The tokens last given out by [`Output::SaveTokens`], or read from the file.
    saved: Arc<[u32]>,
    next_id: u64,
    /// The time by a clock that does not go back.
    clock: Now,
    /// When the store last confirmed our entry as it is.
    confirmed: Option<Instant>,
    /// The ring as the watch showed it last.
    seen: Option<Desc>,
    /// Who has all of our tokens before us, if anybody does.
    robbed_by: Vec<Arc<str>>,
    ready_since: Option<Instant>,
    ready: bool,
    /// What a goodbye wanted to write and could not, so far.
    unwritten: Option<&'static str>,
    /// The number of the hand-over that is under way, and until when it may be.
    hand_over: Option<(u64, Instant)>,
    /// Whether it was ACTIVE when it was told to go: only then others need its data.
    served: bool,
}

impl LifecycleDurable {
    /// The instance's own entry as it was last decided.
    #[must_use]
    pub const fn entry(&self) -> &Instance {
        &self.own
    }
}

/// The lifecycle core.
#[derive(Debug)]
pub struct Lifecycle {
    config: LifecycleConfig,
    id: Arc<str>,
    rng: SmallRng,
    life: LifecycleDurable,
    /// The compare-and-swap that runs, and what it writes.
    in_flight: Option<(u64, Edit)>,
    /// When the next heartbeat is due.
    heartbeat_at: Option<Instant>,
    /// When what others did to our entry is repaired.
    repairs: Repairs,
    /// When tokens that living others have are drawn anew.
    redraws: Repairs,
    redraw: bool,
    rivals: Rivals,
    sharers: Sharers,
    /// What is known of others that are to be forgotten.
    evidence: Evidence,
    /// This core has written our entry, so it knows what it should be.
    wrote: bool,
    /// Something other than a heartbeat waits to be written.
    dirty: bool,
    failures: u32,
    retry_at: Option<Instant>,
    /// When the core was made or last handled something, as the floor of deadlines.
    last: Instant,
    outputs: VecDeque<Output>,
}

impl Lifecycle {
    /// A new life. It wants to be driven at once: [`Lifecycle::next_deadline`] is `now`.
    #[must_use]
    pub fn new(config: LifecycleConfig, rng: SmallRng, now: Now) -> Self {
        let mut own = Instance {
            addr: config.addr.as_str().into(),
            zone: config.zone.as_str().into(),
            state: InstanceState::Pending,
            tokens: config.tokens.clone().into(),
            versions: config.versions.clone(),
            ..Instance::default()
        };
        own.normalize();
        let life = LifecycleDurable {
            phase: Phase::Registering,
            saved: own.tokens.clone(),
            own,
            next_id: 1,
            clock: now,
            confirmed: None,
            seen: None,
            robbed_by: Vec::new(),
            ready_since: None,
            ready: false,
            unwritten: None,
            hand_over: None,
            served: false,
        };
        Self::resume(config, rng, now, life)
    }

    /// Goes on with a life whose actor died. Whatever was being written is decided anew; a late answer to it is
    /// ignored.
    #[must_use]
    pub fn resume(config: LifecycleConfig, rng: SmallRng, now: Now, durable: LifecycleDurable) -> Self {
        let registered = durable.phase != Phase::Registering;
        let repairs = || Repairs::new(config.heartbeat_period);
        let (repairs, redraws) = (repairs(), repairs());
        let rivals = Rivals::new(config.rival_window());
        let evidence = Evidence::new(config.heartbeat_period, config.heartbeat_timeout);
        // Whoever did it may have died with the actor.
        let leaving = durable.own.state == InstanceState::Leaving;
        let outputs = durable.hand_over.iter().map(|(id, _)| Output::HandOver { id: *id, leaving }).collect();
        Self {
            id: config.id.as_str().into(),
            heartbeat_at: (registered && !config.heartbeat_period.is_zero()).then_some(now.mono),
            dirty: registered,
            config,
            rng,
            life: durable,
            in_flight: None,
            repairs,
            redraws,
            redraw: false,
            rivals,
            sharers: Sharers::default(),
            evidence,
            wrote: false,
            failures: 0,
            retry_at: None,
            last: now.mono,
            outputs,
        }
    }

    /// What to hand to [`Lifecycle::resume`].
    #[must_use]
    pub fn durable(&self) -> LifecycleDurable {
        self.life.clone()
    }

    /// Takes one input. Read [`Lifecycle::poll_output`] and [`Lifecycle::next_deadline`] afterwards.
    pub fn handle(&mut self, now: Now, input: Input) {
        self.last = now.mono;
        let clock = self.life.clock + now.mono.saturating_duration_since(self.life.clock.mono);
        self.life.clock = Now { unix: now.unix.max(clock.unix), ..now };
        match input {
            Input::Tick => {}
            Input::CasDone { id, result, findings } => self.cas_done(now, id, result, *findings),
            Input::Observed { desc } => self.observed(now, desc),
            Input::Members { gone, live } => self.evidence.verdicts(gone, &live),
            Input::SetReadOnly(read_only) => {
                if self.life.own.read_only != read_only {
                    self.life.own.read_only = read_only;
                    self.life.own.read_only_updated_timestamp = now.unix_secs();
                    self.dirty = true;
                }
            }
            Input::HandedOver(id) => {
                // One whose time is over says so when it is given up.
                let _ = self.life.hand_over.take_if(|(known, until)| *known == id && now.mono < *until);
            }
            Input::Shutdown => self.shutdown(now),
        }
        self.advance(now);
        self.watch_readiness(now);
    }

    /// The next thing that the core wants.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// The instance's state. LEFT before it registered and after it unregistered is PENDING and LEAVING here.
    #[must_use]
    pub fn state(&self) -> InstanceState {
        self.life.own.state
    }

    /// The instance's tokens, sorted.
    #[must_use]
    pub fn tokens(&self) -> &[u32] {
        &self.life.own.tokens
    }

    /// The instance's own entry as it was last decided.
    #[must_use]
    pub fn entry(&self) -> &Instance {
        &self.life.own
    }

    /// Whether [`Output::Finished`] was reached.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.life.phase == Phase::Finished
    }

    /// What the goodbye could not write, in words: others take the instance for alive, or wait for it. `None` when
    /// all was written.
    #[must_use]
    pub fn unwritten(&self) -> Option<&'static str> {
        self.life.unwritten
    }

    /// Whether the instance was told to leave.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        use Phase::{Finished, Leaving, Sleeping, Unregistering};
        matches!(self.life.phase, Leaving { .. } | Sleeping { .. } | Unregistering { .. } | Finished)
    }

    fn set_state(&mut self, to: InstanceState) {
        let from = std::mem::replace(&mut self.life.own.state, to);
        if from != to {
            self.outputs.push_back(Output::StateChanged { from, to });
        }
    }

    /// The pause until the next heartbeat: within a tenth of the period, so that instances that started together do
    /// not write together for ever.
    fn heartbeat_pause(&mut self) -> Option<Duration> {
        let period = self.config.heartbeat_period;
        (!period.is_zero()).then(|| period.mul_f64(self.rng.random_range(0.9..=1.1)))
    }

    /// The pause after a failed write: grows up to the heartbeat period, and differs between instances.
    fn backoff(&mut self) -> Duration {
        let most = Some(self.config.heartbeat_period)
            .filter(|period| !period.is_zero())
            .unwrap_or(MAX_BACKOFF)
            .max(MIN_BACKOFF);
        self.failures = self.failures.saturating_add(1);
        let bound = Backoff::new(MIN_BACKOFF, most).pause_after(self.failures);
        self.rng.random_range(MIN_BACKOFF..=bound)
    }

    /// How long a shutdown tries one write.
    fn patience(&self) -> Duration {
        self.config.heartbeat_period.max(MIN_PATIENCE)
    }
}

#[cfg(test)]
mod tests;
