//! Delivers a mailbox's messages to one run of its shard, and drains the mailbox before the run stops.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::actors::messages::handler::Target;
use crate::actors::messages::mailbox::Mailbox;
use crate::actors::messages::scope::{Handling, Scope, ShardStop};
use crate::actors::messages::unfinished::Unfinished;
use crate::actors::sharding::run::{Run, Ticket};
use crate::actors::sharding::table::Table;
use crate::actors::slice::{Slice, when_woken};

pub(crate) struct Inbox {
    table: Arc<Table>,
    run: Arc<Run>,
    mailbox: Arc<Mailbox>,
    handlers: Unfinished,
    unfinished_tells: usize,
    stage: Stage,
    drained: CancellationToken,
}

enum Stage {
    /// Waits for the run's other requests to finish, because they may still send messages. Returns the time at which
    /// the stop began.
    Open(BoxFuture<'static, Instant>),
    /// Handles the remaining messages until this future ends.
    Draining(BoxFuture<'static, ()>),
    Closed,
}

impl Inbox {
    /// Opens the mailbox of a shard that has loaded. Returns `None` if the table has no message port.
    pub(crate) fn open(ticket: &Ticket) -> Option<Self> {
        let table = ticket.table.clone();
        let run = ticket.run.clone();
        let exchange = table.messages.get()?;
        let mailbox = exchange.mailboxes.get(run.shard as usize)?.clone();
        mailbox.open();
        let closing = run.closing.clone();
        let stopping = run.stopping.clone();
        let stage = Stage::Open(Box::pin(when_woken(async move {
            closing.cancelled().await;
            let began = Instant::now();
            stopping.cancelled().await;
            began
        })));
        let drained = run.delay_stop();
        Some(Self { table, run, mailbox, handlers: Unfinished::default(), unfinished_tells: 0, stage, drained })
    }

    /// Returns the scope in which the shard's code and [`Inbox::deliver`] must run.
    pub(crate) fn scope(&self) -> Scope {
        Scope::new(self.mailbox.clone(), Some(self.run.clone()))
    }

    /// Handles the next message, or returns `false` if there is none. Call [`Inbox::poll`] before the task yields.
    pub(crate) fn deliver(&mut self, cx: &Context<'_>, target: Target<'_>) -> bool {
        let Some(queued) = self.mailbox.pop(cx) else { return false };
        self.run.meter.messages.fetch_add(1, Ordering::Relaxed);
        match self.handlers.start(&self.mailbox, queued, target) {
            Some(handling) => self.unfinished_tells += usize::from(handling.is_tell),
            None => self.run.meter.advance(),
        }
        true
    }

    /// Advances the asynchronous handlers and the drain. Returns `true` if a handler is unfinished.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        while let Some(handling) = self.handlers.next_finished(&self.mailbox, cx) {
            self.unfinished_tells -= usize::from(handling.is_tell);
            if handling.is_exclusive {
                Handling::default().set();
                if self.run.has_final_state() {
                    let cause = "a handler ended after hand_over, so the state may lack its changes";
                    self.table.report_loss(self.run.shard, cause);
                }
            }
            self.run.meter.advance();
        }
        if let Stage::Open(requests) = &mut self.stage
            && let Poll::Ready(began) = requests.poll_unpin(cx)
        {
            self.mailbox.drain();
            // The shard is cancelled after half of the timeout, and needs some of that time to stop.
            let deadline = began + self.table.handoff_timeout * 3 / 8;
            let hurried = self.run.hurried.clone().cancelled_owned();
            self.stage = Stage::Draining(timeout_at(deadline, hurried).map(drop).boxed());
        }
        if let Stage::Draining(limit) = &mut self.stage
            && (self.mailbox.is_drained() || limit.poll_unpin(cx).is_ready())
        {
            self.close();
        }
        !self.handlers.is_empty()
    }

    /// Runs a shard's task, and meanwhile passes one message at a time to the handlers with the task's handle.
    pub(crate) async fn beside(inbox: Option<Self>, task: impl Future<Output = ()>) {
        let served = inbox.as_ref().and_then(|inbox| inbox.table.served[inbox.run.shard as usize].load_full());
        let Some((mut inbox, served)) = inbox.zip(served) else { return task.await };
        let mut task = pin!(task);
        let mut slice = Slice::new(served.run.clock.clone());
        let mut scope = Some(inbox.scope());
        let mut poll = |cx: &mut Context<'_>| {
            slice.begin(cx);
            while !inbox.poll(cx) && slice.admits(cx) && inbox.deliver(cx, Target::Task(&*served.handle)) {}
            served.run.meter.set_working(!inbox.handlers.is_empty());
            let ended = task.as_mut().poll(cx);
            if ended.is_ready() {
                // The task may have produced a result just before it ended.
                inbox.poll(cx);
            }
            ended
        };
        poll_fn(|cx| Scope::enter(&mut scope, || poll(cx))).await;
    }

    /// Only the log gets the count, so that the losses of all shards share one cause.
    fn report_tells(&self, count: usize, cause: &str) {
        if count > 0 {
            tracing::warn!(table = %self.table.name, shard = self.run.shard, count, cause, "a shard lost tells");
            self.table.report_loss(self.run.shard, cause);
        }
    }

    fn close(&mut self) {
        self.report_tells(self.mailbox.clear(), "it stopped with unhandled tells");
        self.stage = Stage::Closed;
        self.drained.cancel();
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        self.close();
        self.report_tells(self.unfinished_tells, "it stopped with unfinished tells");
    }
}
