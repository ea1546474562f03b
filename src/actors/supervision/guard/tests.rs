#![allow(clippy::unwrap_used)]

use actix::{Handler, Message};

use super::*;
use crate::actors::run_local;

/// Counts the messages handled since its last start, and dies on request.
struct Counter {
    handled: u32,
    starts: Arc<AtomicU64>,
}

impl Actor for Counter {
    type Context = Context<Self>;

    fn started(&mut self, _: &mut Self::Context) {
        self.starts.fetch_add(1, Ordering::Relaxed);
    }
}

impl Supervised for Counter {
    fn restarting(&mut self, _: &mut Self::Context) {
        self.handled = 0;
    }
}

#[derive(Clone, Copy)]
enum Do {
    Count,
    Panic,
    PanicLater,
    Stop,
}

impl Message for Do {
    type Result = u32;
}

impl Handler<Do> for Counter {
    type Result = u32;

    fn handle(&mut self, what: Do, ctx: &mut Self::Context) -> u32 {
        match what {
            Do::Count => self.handled += 1,
            Do::Panic => panic!("asked to"),
            Do::PanicLater => {
                ctx.run_later(Duration::ZERO, |_, _| panic!("later"));
            }
            Do::Stop => ctx.stop(),
        }
        self.handled
    }
}

fn quick() -> RestartPolicy {
    RestartPolicy {
        backoff: Backoff::new(Duration::from_millis(1), Duration::from_secs(2)),
        ..RestartPolicy::default()
    }
}

fn start(policy: RestartPolicy) -> (Addr<Counter>, Guarded, mpsc::UnboundedReceiver<ChildEvent>, Arc<AtomicU64>) {
    let (events, seen) = mpsc::unbounded_channel();
    let starts = Arc::new(AtomicU64::new(0));
    let actor = Counter { handled: 0, starts: starts.clone() };
    let (address, guarded) =
        spawn(&Env::default(), ChildStatus::new("counter"), policy, events, actix::Context::new(), actor);
    (address, guarded, seen, starts)
}

#[test]
fn a_message_queued_behind_a_panic_is_handled_by_the_successor_at_the_same_address() {
    run_local(async {
        let (address, guarded, mut seen, starts) = start(quick());
        assert_eq!(address.send(Do::Count).await.unwrap(), 1);
        let dying = address.send(Do::Panic);
        let queued = address.send(Do::Count);
        assert!(dying.await.is_err(), "the message that killed the actor is answered with an error");
        assert_eq!(queued.await.unwrap(), 1, "the successor starts fresh and handles what was queued");
        assert_eq!(starts.load(Ordering::Relaxed), 2);
        assert_eq!(guarded.status.restarts()[0], ("panic", 1));
        let Some(ChildEvent::Restarted { death, .. }) = seen.recv().await else { panic!("no event") };
        assert_eq!(death, Death::Panic("asked to".into()));
    });
}

#[test]
fn a_panic_in_a_timer_and_a_stop_are_both_survived() {
    run_local(async {
        let (address, guarded, mut seen, _) = start(quick());
        for request in [Do::PanicLater, Do::Stop] {
            address.send(request).await.unwrap();
            assert!(matches!(seen.recv().await, Some(ChildEvent::Restarted { .. })));
            assert_eq!(address.send(Do::Count).await.unwrap(), 1);
        }
        assert_eq!(guarded.status.restarts(), [("panic", 1), ("stop", 1), ("sibling", 0)]);
    });
}

#[test]
fn actor_exceeding_max_restarts_escalates_to_its_parent() {
    run_local(async {
        let (address, guarded, mut seen, _) = start(RestartPolicy { max_restarts: 2, ..quick() });
        for _ in 0..3 {
            let _ = address.send(Do::Panic).await;
        }
        let decision = loop {
            match seen.recv().await.unwrap() {
                ChildEvent::Escalated { decision, .. } => break decision,
                ChildEvent::Restarted { .. } => {}
            }
        };
        assert_eq!(guarded.status.state(), ActorState::Escalated);
        decision.send(Decision::GiveUp).unwrap();
        guarded.done.await.unwrap();
        assert_eq!(guarded.status.state(), ActorState::Failed);
        assert!(address.send(Do::Count).await.is_err());
    });
}

#[test]
fn restart_decided_by_the_parent_keeps_the_address() {
    run_local(async {
        let (address, _guarded, mut seen, _) = start(RestartPolicy { max_restarts: 0, ..quick() });
        let _ = address.send(Do::Panic).await;
        let Some(ChildEvent::Escalated { decision, .. }) = seen.recv().await else { panic!("no escalation") };
        decision.send(Decision::Restart).unwrap();
        assert_eq!(address.send(Do::Count).await.unwrap(), 1);
    });
}

#[test]
fn a_stopped_guard_ends_and_closes_the_address() {
    run_local(async {
        let (address, guarded, _seen, _) = start(quick());
        guarded.control.send(Control::Stop).unwrap();
        guarded.done.await.unwrap();
        assert_eq!(guarded.status.state(), ActorState::Stopped);
        assert!(!address.connected());
    });
}

/// Counts its running timers, each of which holds a clone of `token`. Cancels its timer before it panics.
struct Canceller {
    token: Arc<()>,
    running: SpawnHandle,
}

impl Actor for Canceller {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let token = self.token.clone();
        self.running = ctx.run_interval(Duration::from_secs(3600), move |_, _| drop(token.clone()));
    }
}

impl Supervised for Canceller {}

impl Handler<Do> for Canceller {
    type Result = u32;

    fn handle(&mut self, what: Do, ctx: &mut Self::Context) -> u32 {
        if matches!(what, Do::Panic) {
            ctx.cancel_future(self.running);
            panic!("asked to");
        }
        u32::try_from(Arc::strong_count(&self.token) - 1).unwrap()
    }
}

/// The guard relies on how actix numbers its spawn handles, which actix does not document.
#[test]
fn a_cancellation_just_before_a_panic_does_not_cancel_a_timer_of_the_successor() {
    run_local(async {
        let (events, _seen) = mpsc::unbounded_channel();
        let actor = Canceller { token: Arc::new(()), running: SpawnHandle::default() };
        let status = ChildStatus::new("canceller");
        let (address, _guarded) = spawn(&Env::default(), status, quick(), events, Context::new(), actor);
        assert!(address.send(Do::Panic).await.is_err());
        assert_eq!(address.send(Do::Count).await.unwrap(), 1, "the successor has exactly one timer");
    });
}

/// A log subscriber that panics on every write.
struct Unwritable;

impl tracing::Subscriber for Unwritable {
    fn enabled(&self, _: &tracing::Metadata<'_>) -> bool {
        true
    }

    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }

    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}

    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}

    fn event(&self, _: &tracing::Event<'_>) {
        panic!("failed printing to stderr");
    }

    fn enter(&self, _: &tracing::span::Id) {}

    fn exit(&self, _: &tracing::span::Id) {}
}

#[test]
fn a_guard_survives_a_log_that_panics() {
    tracing::subscriber::with_default(Unwritable, || {
        run_local(async {
            let (address, guarded, mut seen, _) = start(quick());
            for request in [Do::PanicLater, Do::Stop] {
                address.send(request).await.unwrap();
                assert!(matches!(seen.recv().await, Some(ChildEvent::Restarted { .. })));
            }
            assert_eq!(address.send(Do::Count).await.unwrap(), 1);
            assert_eq!(guarded.status.state(), ActorState::Running);
        });
    });
}
