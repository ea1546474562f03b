//! Sends one message to the owner of a shard, and follows the shard until the deadline.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use annulus_core::backoff::Backoff;
use annulus_core::sharding::StopReason;
use annulus_core::sharding::frame::{MAX_NAME, Verb, from_payload};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::deferred::Tell;
use super::handler::{Caller, Handler, ShardMessage, Unhandled, encode};
use super::link::Outgoing;
use super::mailbox::Mailbox;
use super::portable::{DECODING_ADVICE, round_trip};
use super::scope::Scope;
use super::{Exchange, Fault, Kind};
use crate::actors::sharding::table::{Table, Waiter};

const LONGEST_TIMEOUT: Duration = Duration::from_secs(86_400);

/// The delays between attempts. A change of the table ends a delay early.
pub(super) const RETRY: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));

/// The depth at which the tells within one drain are taken for a loop, which then continues after the move.
const TELL_LOOP_DEPTH: u8 = 3;

/// The call of an exclusive handler gains a level after this many attempts, which take about half a second. Deeper
/// messages may be queued behind that handler, and the receiver's drain may be waiting for them.
const ATTEMPTS_PER_LEVEL: u32 = 8;

pub(crate) async fn ask<M: ShardMessage>(
    table: &Arc<Table>,
    shard: u32,
    mut message: M,
    timeout: Duration,
) -> Result<M::Result, Fault> {
    let mut call = Call::new(table, shard, M::NAME, timeout)?;
    call.is_timed = true;
    while call.follows_deferred() {
        call.send(None).await?;
    }
    loop {
        if let Some((mailbox, handler)) = call.local::<M>() {
            handler.check.run(table, M::NAME, &message, "message");
            match ask_locally(&call, mailbox, handler, message).await? {
                Ok(result) => {
                    handler.check.run(table, M::NAME, &result, "reply");
                    return Ok(result);
                }
                Err(Unhandled::SentBack(unhandled)) => message = unhandled,
                Err(Unhandled::Shed) => return Err(Fault::SHED),
            }
        }
        let request = call.prepare(Verb::ASK, &message)?;
        let response = call.send(request).await;
        if let Some(reply) = response.map_err(|fault| explain(fault, &message))? {
            return from_payload(&reply).map_err(|error| {
                let advice = "Check that the owner replies with the same type";
                Fault::new(Kind::BadReply, format!("the reply cannot be decoded: {error}. {advice}. {DECODING_ADVICE}"))
            });
        }
    }
}

pub(crate) async fn tell<M: ShardMessage>(table: &Arc<Table>, shard: u32, mut message: M) -> Result<(), Fault> {
    let mut call = Call::new(table, shard, M::NAME, table.limits.time)?;
    if call.defers_tells() {
        call.depth = 0;
    }
    // A loop of local tells never waits, and would otherwise keep their receiver from running.
    tokio::task::coop::consume_budget().await;
    loop {
        if call.follows_deferred() || (call.attempts > 0 && call.defers_tells()) {
            let deadline = Instant::now() + table.handoff_timeout;
            let tell =
                Tell { name: M::NAME, payload: encode(&message, "message")?, context: table.trace_context(), deadline };
            return call.exchange.defer(table, shard, tell);
        }
        if let Some((mailbox, handler)) = call.local::<M>() {
            // A tell outlives its call, so its size must count against the mailbox's limit.
            let bytes = encode(&message, "message")?.len();
            handler.check.run(table, M::NAME, &message, "message");
            let job = |message| handler.job(message, None, table.local_span(shard, Verb::TELL, M::NAME));
            match mailbox.post(message, bytes, call.depth, None, job) {
                Ok(_) => return Ok(()),
                Err(rejected) => message = for_retry(rejected)?,
            }
        }
        let request = call.prepare(Verb::TELL, &message)?;
        let response = call.send(request).await;
        if response.map_err(|fault| explain(fault, &message))?.is_some() {
            return Ok(());
        }
    }
}

/// Sends a deferred tell. Its sender cannot repeat it, so this also waits for room in full queues.
pub(super) async fn forward(table: &Arc<Table>, shard: u32, tell: &Tell) -> Result<(), Fault> {
    let mut call = Call::new(table, shard, tell.name, tell.deadline.saturating_duration_since(Instant::now()))?;
    loop {
        let request =
            call.owner().map(|owner| (owner, call.request(Verb::TELL, tell.payload.clone(), tell.context.clone())));
        match call.send(request).await {
            Ok(Some(_)) => return Ok(()),
            Ok(None) => {}
            Err(fault) if fault.kind == Kind::Full => call.back_off(fault).await?,
            Err(fault) => return Err(fault),
        }
    }
}

/// Replaces the owner's decoding error if the message's own type is the cause.
fn explain(fault: Fault, message: &impl ShardMessage) -> Fault {
    if fault.kind == Kind::Encoding
        && let Err(reason) = round_trip(message, "message")
    {
        return Fault::new(Kind::Encoding, reason);
    }
    fault
}

/// Returns the handler's result, or the message if the shard does not run here.
async fn ask_locally<M: ShardMessage>(
    call: &Call<'_>,
    mailbox: &Mailbox,
    handler: &Handler<M>,
    message: M,
) -> Result<Result<M::Result, Unhandled<M>>, Fault> {
    let (sender, mut reply) = oneshot::channel();
    let span = || call.table.local_span(call.shard, Verb::ASK, M::NAME);
    let job = |message| handler.job(message, Some(Caller::Local { sender, deadline: call.deadline }), span());
    let mut posted = match mailbox.post(message, size_of::<M>(), call.depth, Some(call.deadline), job) {
        Ok(id) => Posted { mailbox, id: Some(id) },
        Err(rejected) => return for_retry(rejected).map(Unhandled::SentBack).map(Err),
    };
    // An owner on this thread usually replies during this pause, and the call then needs no timer.
    requeue().await;
    let result = match reply.try_recv() {
        Err(oneshot::error::TryRecvError::Empty) => match timeout_at(call.deadline, reply).await {
            Ok(result) => result.ok(),
            Err(_) if posted.withdraw() => {
                mailbox.record_missed_deadline();
                return Err(Fault::EXPIRED);
            }
            Err(_) => return Err(Fault::TIMEOUT),
        },
        result => result.ok(),
    };
    posted.id = None;
    result.ok_or(Fault::NO_REPLY)
}

fn for_retry<M>((message, fault): (M, Fault)) -> Result<M, Fault> {
    if fault.kind == Kind::Unavailable { Ok(message) } else { Err(fault) }
}

/// Moves the task to the end of its run queue. Unlike `yield_now`, this does not make the runtime poll its sockets.
fn requeue() -> impl Future<Output = ()> {
    let mut has_paused = false;
    poll_fn(move |cx| {
        if std::mem::replace(&mut has_paused, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
}

/// A local ask, which is withdrawn if its caller stops waiting.
struct Posted<'a> {
    mailbox: &'a Mailbox,
    id: Option<u64>,
}

impl Posted<'_> {
    fn withdraw(&mut self) -> bool {
        self.id.take().and_then(|id| self.mailbox.withdraw(id)).is_some()
    }
}

impl Drop for Posted<'_> {
    fn drop(&mut self) {
        self.withdraw();
    }
}

/// The state of a call across its attempts.
struct Call<'a> {
    table: &'a Arc<Table>,
    exchange: &'a Arc<Exchange>,
    shard: u32,
    began: Instant,
    /// Whether the call's duration counts in the metrics.
    is_timed: bool,
    deadline: Instant,
    name: &'static str,
    /// Set if a shard makes the call.
    sender: Option<Scope>,
    depth: u8,
    /// The number of failed attempts.
    attempts: u32,
    backoff: Backoff,
    waiter: Option<Waiter<'a>>,
}

impl<'a> Call<'a> {
    #[inline]
    fn new(table: &'a Arc<Table>, shard: u32, name: &'static str, timeout: Duration) -> Result<Self, Fault> {
        if shard >= table.shards {
            return Err(Fault::new(Kind::UnknownShard, format!("the table has the shards 0 to {}", table.shards - 1)));
        }
        if name.len() > MAX_NAME {
            return Err(Fault::new(Kind::UnknownMessage, format!("a name has at most {MAX_NAME} bytes")));
        }
        let exchange = table.messages.get().ok_or(Fault::CLOSED)?;
        let began = Instant::now();
        let deadline = began + timeout.min(LONGEST_TIMEOUT);

        let sender = Scope::current();
        if let Some(sender) = &sender {
            sender.mailbox.calls.fetch_add(1, Ordering::Relaxed);
        }
        let depth = sender.as_ref().map_or(0, |sender| sender.handling.depth.saturating_add(1));
        Ok(Self {
            table,
            exchange,
            shard,
            began,
            is_timed: false,
            deadline,
            name,
            sender,
            depth,
            attempts: 0,
            backoff: RETRY,
            waiter: None,
        })
    }

    /// Returns `true` if the sender is a stopping shard of this table, which must not wait for shards in transit.
    fn defers_tells(&self) -> bool {
        let Some(Scope { run, mailbox, handling, .. }) = &self.sender else { return false };
        let is_loop = handling.is_tell && handling.depth >= TELL_LOOP_DEPTH;
        (is_loop || !mailbox.is_open())
            && self.exchange.mailboxes.get(run.shard as usize).is_some_and(|own| Arc::ptr_eq(own, mailbox))
            // After a shutdown, no instance is left to receive the tell.
            && run.reason.get() != Some(&StopReason::Shutdown)
    }

    /// Returns `true` if sending the message now could overtake a deferred tell of the same sender.
    fn follows_deferred(&self) -> bool {
        self.defers_tells() && self.exchange.deferred.has(self.shard)
    }

    fn owner(&self) -> Option<Arc<str>> {
        self.table.owners.load().owner_of_shard(self.shard).map(|owner| owner.id.clone())
    }

    const fn request(&self, verb: Verb, payload: Vec<u8>, context: Vec<u8>) -> Outgoing {
        Outgoing {
            verb,
            shard: self.shard,
            depth: self.depth,
            deadline: self.deadline,
            name: self.name,
            payload,
            context,
        }
    }

    /// Returns the shard's mailbox and the handler for `M`, if the shard runs on this node.
    fn local<M: ShardMessage>(&self) -> Option<(&'a Mailbox, &'a Handler<M>)> {
        let mailbox = self.exchange.mailboxes.get(self.shard as usize).filter(|mailbox| mailbox.is_open())?;
        Some((mailbox, self.exchange.settings.handlers.by_type()?))
    }

    /// Returns the owner's id and the request for it, or `None` while the shard is in transit. A type without a local
    /// handler goes through this node's own port, so that it has the same result on every node.
    fn prepare<M: ShardMessage>(&self, verb: Verb, message: &M) -> Result<Option<(Arc<str>, Outgoing)>, Fault> {
        let Self { table, exchange, .. } = *self;
        let needs_link = |id: &Arc<str>| *id != table.own_id || exchange.settings.handlers.by_type::<M>().is_none();
        let Some(owner) = self.owner().filter(needs_link) else { return Ok(None) };
        Ok(Some((owner, self.request(verb, encode(message, "message")?, table.trace_context()))))
    }

    /// Sends a request and returns the reply. Returns `None` when it is time for another attempt.
    async fn send(&mut self, request: Option<(Arc<str>, Outgoing)>) -> Result<Option<Vec<u8>>, Fault> {
        let result = match request {
            Some((owner, request)) => self.exchange.request(self.table, &owner, request).await,
            None => Err(Fault::IN_TRANSIT),
        };
        match result {
            Err(fault) if fault.kind == Kind::Unavailable => Box::pin(self.back_off(fault)).await.map(|()| None),
            result => result.map(Some),
        }
    }

    async fn back_off(&mut self, fault: Fault) -> Result<(), Fault> {
        if self.table.ended.is_cancelled() || self.exchange.tasks.is_closed() {
            return Err(Fault::CLOSED);
        }
        if self.waiter.is_none() {
            let full = Fault::fixed(Kind::Full, "too many requests are waiting for shards in transit; see max_waiting");
            self.waiter = Some(Waiter::admit(self.table).ok_or(full)?);
        }

        self.attempts += 1;
        let is_exclusive = self.sender.as_ref().is_some_and(|sender| sender.handling.is_exclusive);
        if is_exclusive && self.attempts.is_multiple_of(ATTEMPTS_PER_LEVEL) {
            self.depth = self.depth.saturating_add(1);
        }

        let mut changes = self.table.changed.subscribe();
        let next = Instant::now() + self.backoff.next_delay();
        let _ = timeout_at(next.min(self.deadline), changes.changed()).await;
        if Instant::now() < self.deadline { Ok(()) } else { Err(fault) }
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if self.is_timed {
            self.exchange.ask_durations.observe(self.began.elapsed());
        }
        if let Some(sender) = &self.sender {
            sender.mailbox.calls.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
