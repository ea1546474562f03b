//! Runs the actor of this node's instance, and loads it again after a panic.

use std::any::Any;
use std::fmt::Display;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::{Duration, Instant};

use actix::{Actor, Context};
use annulus_core::backoff::Backoff;
use futures_util::FutureExt as _;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::InstanceActors;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::messages::handler::Target;
use crate::actors::messages::mailbox::Mailbox;
use crate::actors::messages::scope::Scope;
use crate::actors::messages::unfinished::Unfinished;
use crate::actors::pump::{Host, Running};
use crate::actors::slice::{SliceClock, when_woken};
use crate::actors::supervision::guard::panic_message;
use crate::env::Env;

/// The delays before an actor is loaded again. They grow only while the loads fail.
const RELOAD: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));

/// How long a stopping actor may take to finish the handlers that it has begun.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a failure is reported.
const REPORTED_FOR: Duration = Duration::from_secs(600);

pub(super) struct Supervisor {
    handle: InstanceActors,
    stopping: CancellationToken,
}

impl Supervisor {
    /// Admits asks, which wait until [`Supervisor::run`] is polled.
    pub(super) fn open(handle: InstanceActors, stopping: CancellationToken) -> Self {
        handle.0.mailbox.open();
        handle.0.traffic.mailbox.get_or_init(|| handle.0.mailbox.clone());
        Self { handle, stopping }
    }

    /// Runs the actor and its successors until the instance stops them.
    pub(super) async fn run<A, E, F>(self, mut actor: A, load: impl Fn(InstanceActors) -> F)
    where
        A: Actor<Context = Context<A>>,
        E: Display,
        F: Future<Output = Result<A, E>>,
    {
        let mailbox = &self.handle.0.mailbox;
        while let Err(failure) = catch_panic(self.serve(actor)).await {
            mailbox.close();
            self.report(&failure);
            actor = tokio::select! {
                biased;
                () = self.stopping.cancelled() => return,
                actor = self.reload(&load) => actor,
            };
            mailbox.open();
        }
    }

    async fn serve<A: Actor<Context = Context<A>>>(&self, actor: A) -> Result<(), String> {
        let mailbox = &self.handle.0.mailbox;
        let env = self.handle.0.ring.env.clone();
        let inbox = Inbox { env, mailbox: mailbox.clone(), handlers: Unfinished::default() };
        let (mut running, _address) = Running::new(inbox, actor);
        tokio::select! {
            biased;
            () = when_woken(self.stopping.cancelled()) => {}
            () = &mut running => return Err("stopped by itself".to_owned()),
        }

        mailbox.close();
        let drained = poll_fn(|cx| match running.poll_unpin(cx).is_ready() || mailbox.is_drained() {
            true => Poll::Ready(()),
            false => Poll::Pending,
        });
        let _ = timeout(DRAIN_TIMEOUT, drained).await;
        Ok(())
    }

    async fn reload<A, E, F>(&self, load: &impl Fn(InstanceActors) -> F) -> A
    where
        E: Display,
        F: Future<Output = Result<A, E>>,
    {
        let mut backoff = RELOAD;
        loop {
            sleep(backoff.next_delay()).await;
            let attempt = async { load(self.handle.clone()).await.map_err(|error| format!("failed to load: {error}")) };
            match catch_panic(attempt).await {
                Ok(actor) => return actor,
                Err(failure) => self.report(&failure),
            }
        }
    }

    fn report(&self, failure: &str) {
        let exchange = &self.handle.0;
        let text = format!("ring {}: actor {} {failure}", exchange.ring.name, exchange.name);
        let code = ProblemCode::InstanceActorFailed;
        exchange.ring.events.raise_for(REPORTED_FOR, code, &self.subject(), Severity::Warning, text);
    }

    fn subject(&self) -> String {
        format!("{}/{}", self.handle.0.ring.name, self.handle.0.name)
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        let exchange = &self.handle.0;
        exchange.mailbox.close();
        exchange.disk.write().take();
        if !self.stopping.is_cancelled() {
            let text = format!(
                "ring {}: actor {} ended with the runtime that started it, while the instance is still in the ring",
                exchange.ring.name, exchange.name
            );
            exchange.ring.events.raise(ProblemCode::InstanceActorFailed, &self.subject(), Severity::Warning, text);
        }
    }
}

/// Turns a panic of the application's code into a description of the failure.
fn catch_panic<T>(work: impl Future<Output = Result<T, String>>) -> impl Future<Output = Result<T, String>> {
    let caught = AssertUnwindSafe(work).catch_unwind();
    caught.map(|result| result.unwrap_or_else(|panic| Err(Scope::describe_panic(&panic_message(&*panic)))))
}

/// Delivers the mailbox's messages to one run of the actor.
struct Inbox {
    env: Env,
    mailbox: Arc<Mailbox>,
    handlers: Unfinished,
}

impl Host for Inbox {
    type Clock = Clock;

    fn clock(&self) -> Clock {
        Clock { env: self.env.clone(), origin: self.env.instant() }
    }

    fn scope(&self) -> Option<Scope> {
        Some(Scope::new(self.mailbox.clone(), None))
    }

    fn deliver(&mut self, actor: &mut dyn Any, context: &mut dyn Any, cx: &task::Context<'_>) -> bool {
        let Some(queued) = self.mailbox.pop(cx) else { return false };
        self.handlers.start(&self.mailbox, queued, Target::Actor(actor, context));
        true
    }

    fn end_poll(&mut self, cx: &mut task::Context<'_>, _: bool) {
        while self.handlers.next_finished(&self.mailbox, cx).is_some() {}
    }
}

struct Clock {
    env: Env,
    origin: Instant,
}

impl SliceClock for Clock {
    fn coarse(&self) -> Duration {
        self.env.coarse_time().unwrap_or_else(|| self.env.instant().saturating_duration_since(self.origin))
    }

    #[inline]
    fn may_run(&self) -> bool {
        true
    }
}
