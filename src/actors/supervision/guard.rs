//! The guard that restarts an actor after a panic or stop. `actix::Supervisor` does not survive panics.
//!
//! A guard owns the actor's context future and polls it under `catch_unwind`. The mailbox lives inside that future, so
//! a restart *in place* keeps the address and all queued messages. Only the message being handled is lost, and its
//! sender gets `MailboxError::Closed`. Restarts back off exponentially with jitter. If an actor dies too often, the
//! guard escalates to its parent.
//!
//! Every actor rebuilds itself in [`actix::Supervised::restarting`] from state that outlives it.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use actix::dev::ContextFut;
use actix::{Actor, ActorContext, Addr, AsyncContext, Context, SpawnHandle, Supervised};
use annulus_core::backoff::Backoff;
use parking_lot::Mutex;
use rand::RngExt as _;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use crate::actors::diagnostics::death::Death;
use crate::env::Env;
use crate::task;

/// Limits and backoff for restarts of an actor.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RestartPolicy {
    /// Maximum restarts within `window` before the guard escalates to the parent.
    pub(crate) max_restarts: usize,
    /// The window in which deaths are counted.
    pub(crate) window: Duration,
    /// Backoff before a restart. It grows with each death in the window.
    pub(crate) backoff: Backoff,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self {
            max_restarts: 10,
            window: Duration::from_secs(60),
            backoff: Backoff::new(Duration::from_millis(10), Duration::from_secs(2)),
        }
    }
}

impl RestartPolicy {
    /// Returns the backoff after `deaths` deaths in the window, with up to 25 % jitter.
    fn pause(&self, deaths: usize, env: &Env) -> Duration {
        let deaths = u32::try_from(deaths).unwrap_or(u32::MAX);
        self.backoff.delay_after(deaths).mul_f64(env.rng().random_range(1.0..1.25))
    }
}

/// The supervision state of an actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ActorState {
    /// Handling messages.
    Running,
    /// Waiting for its restart backoff to elapse. Messages are queued in the meantime.
    Restarting,
    /// Died too often and is waiting for the supervisor's decision.
    Escalated,
    /// Stopped because the node is shutting down.
    Stopped,
    /// Failed permanently and will not be restarted.
    Failed,
}

impl ActorState {
    const ALL: [Self; 5] = [Self::Running, Self::Restarting, Self::Escalated, Self::Stopped, Self::Failed];
}

/// The shared status of one actor. Survives restarts.
#[derive(Debug)]
pub(crate) struct ChildStatus {
    /// The actor's name, for example `heartbeat/ingester`.
    pub(crate) name: String,
    state: AtomicU8,
    panics: AtomicU64,
    stops: AtomicU64,
    siblings: AtomicU64,
    last: Mutex<Option<(Instant, Death)>>,
}

impl ChildStatus {
    pub(crate) fn new(name: impl Into<String>) -> Arc<Self> {
        Arc::new(Self {
            name: name.into(),
            state: AtomicU8::new(ActorState::Running as u8),
            panics: AtomicU64::new(0),
            stops: AtomicU64::new(0),
            siblings: AtomicU64::new(0),
            last: Mutex::new(None),
        })
    }

    pub(crate) fn state(&self) -> ActorState {
        let index = usize::from(self.state.load(Ordering::Relaxed));
        ActorState::ALL.get(index).copied().unwrap_or(ActorState::Failed)
    }

    pub(crate) fn set_state(&self, state: ActorState) {
        self.state.store(state as u8, Ordering::Relaxed);
    }

    /// Returns the number of restarts so far, by reason.
    pub(crate) fn restarts(&self) -> [(&'static str, u64); 3] {
        [
            ("panic", self.panics.load(Ordering::Relaxed)),
            ("stop", self.stops.load(Ordering::Relaxed)),
            ("sibling", self.siblings.load(Ordering::Relaxed)),
        ]
    }

    pub(crate) fn last_death(&self) -> Option<(Instant, Death)> {
        self.last.lock().clone()
    }

    fn record(&self, now: Instant, death: &Death) {
        let counter = match death {
            Death::Panic(_) => &self.panics,
            Death::Stop => &self.stops,
            Death::Sibling => &self.siblings,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        *self.last.lock() = Some((now, death.clone()));
    }
}

/// A command from a parent to a guard.
#[derive(Debug)]
pub(crate) enum Control {
    /// Restart the actor in place, because a sibling died too often.
    Restart,
    /// Stop the actor permanently, because the node is shutting down.
    Stop,
}

/// A report from a guard to its parent.
#[derive(Debug)]
pub(crate) enum ChildEvent {
    /// The actor died and was restarted.
    Restarted { status: Arc<ChildStatus>, death: Death },
    /// The actor died too often. The guard waits for the parent to send its answer on `decision`.
    Escalated { status: Arc<ChildStatus>, death: Death, decision: oneshot::Sender<Decision> },
}

/// A parent's answer to an escalation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Restart the actor and reset its death count.
    Restart,
    /// Do not restart the actor.
    GiveUp,
}

/// The parent's handle to a guard.
pub(crate) struct Guarded {
    pub(crate) status: Arc<ChildStatus>,
    pub(crate) control: mpsc::UnboundedSender<Control>,
    pub(crate) done: tokio::task::JoinHandle<()>,
}

/// Starts an actor under a guard on the current thread's `LocalSet`.
///
/// The guard reports to `events`. If the receiver is gone, an escalation is treated as [`Decision::GiveUp`].
pub(crate) fn spawn<A>(
    env: &Env,
    status: Arc<ChildStatus>,
    policy: RestartPolicy,
    events: mpsc::UnboundedSender<ChildEvent>,
    context: Context<A>,
    actor: A,
) -> (Addr<A>, Guarded)
where
    A: Actor<Context = Context<A>> + Supervised,
{
    let future = context.into_future(actor);
    let address = future.address();
    let (control, controls) = mpsc::unbounded_channel();
    let env = env.clone();
    let deaths = VecDeque::new();
    let guard = Guard { future, env, status: status.clone(), policy, events, controls, deaths };
    let done = task::spawn_local(guard.run());
    (address, Guarded { status, control, done })
}

/// Upper bound on the number of futures that any actor spawns at startup.
const MAX_STARTUP_FUTURES: usize = 64;

struct Guard<A: Actor<Context = Context<A>> + Supervised> {
    future: ContextFut<A, Context<A>>,
    env: Env,
    status: Arc<ChildStatus>,
    policy: RestartPolicy,
    events: mpsc::UnboundedSender<ChildEvent>,
    controls: mpsc::UnboundedReceiver<Control>,
    deaths: VecDeque<Instant>,
}

impl<A: Actor<Context = Context<A>> + Supervised> Guard<A> {
    async fn run(mut self) {
        loop {
            let death = tokio::select! {
                biased;
                control = self.controls.recv() => match control {
                    Some(Control::Restart) => Death::Sibling,
                    Some(Control::Stop) | None => return self.finish(ActorState::Stopped),
                },
                death = run_until_death(&mut self.future) => death,
            };
            self.status.record(self.env.instant(), &death);
            ignore_panic(|| match &death {
                Death::Panic(message) => tracing::error!(actor = %self.status.name, "actor panicked: {message}"),
                Death::Stop => tracing::warn!(actor = %self.status.name, "actor stopped"),
                Death::Sibling => {
                    tracing::warn!(actor = %self.status.name, "restarting actor: a sibling actor failed too often");
                }
            });
            if !self.allowed_to_restart(&death).await {
                return self.finish(ActorState::Failed);
            }
            if !self.restart() {
                // All addresses were dropped, so the actor can never receive another message.
                return self.finish(ActorState::Stopped);
            }
            let _ = self.events.send(ChildEvent::Restarted { status: self.status.clone(), death });
        }
    }

    /// Records the death and waits for the backoff, escalating first if the actor died too often. Returns whether to
    /// restart.
    async fn allowed_to_restart(&mut self, death: &Death) -> bool {
        let now = self.env.instant();
        self.deaths.push_back(now);
        while self.deaths.front().is_some_and(|at| now.duration_since(*at) > self.policy.window) {
            self.deaths.pop_front();
        }
        if self.deaths.len() > self.policy.max_restarts {
            self.status.set_state(ActorState::Escalated);
            if self.escalate(death).await == Decision::GiveUp {
                return false;
            }
            self.deaths.clear();
        }
        self.status.set_state(ActorState::Restarting);
        let pause = self.policy.pause(self.deaths.len().max(1), &self.env);
        tokio::select! {
            biased;
            // A stop cancels the restart. A restart request only shortens the wait.
            control = self.controls.recv() => matches!(control, Some(Control::Restart)),
            () = tokio::time::sleep(pause) => true,
        }
    }

    async fn escalate(&self, death: &Death) -> Decision {
        loop {
            let (decision, decided) = oneshot::channel();
            let question = ChildEvent::Escalated { status: self.status.clone(), death: death.clone(), decision };
            if self.events.send(question).is_err() {
                return Decision::GiveUp;
            }
            // The parent is an actor too. If it crashes before deciding, escalate again.
            if let Ok(decision) = decided.await {
                return decision;
            }
        }
    }

    fn restart(&mut self) -> bool {
        let future = &mut self.future;
        let last = future.ctx().spawn(actix::fut::ready(()));
        // `restart` calls the actor's `restarting`, which rebuilds it. If that panics, the next poll also panics and is
        // counted as a death.
        let connected = catch_unwind(AssertUnwindSafe(|| future.restart())).unwrap_or(true);
        // After a restart, actix numbers spawn handles from 1 again, but still applies the cancellations that were
        // pending before the crash. Those could cancel one of the restarted actor's first timers. Use up the old handle
        // numbers by spawning empty futures.
        let handles = std::iter::successors(Some(SpawnHandle::default()), |handle| Some(handle.next()));
        let spawned = handles.take(MAX_STARTUP_FUTURES + 1).position(|handle| handle == last);
        for _ in 0..spawned.unwrap_or(0) {
            self.future.ctx().spawn(actix::fut::ready(()));
        }
        if connected {
            self.status.set_state(ActorState::Running);
        }
        connected
    }

    fn finish(mut self, state: ActorState) {
        self.status.set_state(state);
        // Terminate the context first. Otherwise dropping the future would poll the broken actor once more.
        self.future.ctx().terminate();
    }
}

/// Polls the actor until it panics or stops.
async fn run_until_death<A>(future: &mut ContextFut<A, Context<A>>) -> Death
where
    A: Actor<Context = Context<A>> + Supervised,
{
    std::future::poll_fn(|cx| {
        let polled = catch_unwind(AssertUnwindSafe(|| Pin::new(&mut *future).poll(cx)));
        match polled {
            Ok(Poll::Pending) => Poll::Pending,
            Ok(Poll::Ready(())) => Poll::Ready(Death::Stop),
            Err(payload) => Poll::Ready(Death::Panic(panic_message(&*payload))),
        }
    })
    .await
}

/// Runs a logging call and ignores any panic. The application chooses the log subscriber, which may panic (on a full
/// disk, for example), and that must not take down a guard or the supervisor.
pub(crate) fn ignore_panic(log: impl FnOnce()) {
    let _ = catch_unwind(AssertUnwindSafe(log));
}

pub(crate) fn panic_message(payload: &(dyn std::any::Any + Send)) -> String {
    annulus_core::kv::panic_text(payload).to_owned()
}

#[cfg(test)]
mod tests;
