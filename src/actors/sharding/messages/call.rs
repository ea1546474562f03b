//! Sends one message to the owner of a shard, and follows the shard until the deadline.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::backoff::Backoff;
use annulus_core::sharding::frame::Verb;
use tokio::time::{Instant, timeout_at};

use super::deferred::Tell;
use super::{Exchange, Fault, IN_TRANSIT, Kind};
use crate::actors::messages::ask::{LONGEST_TIMEOUT, Local, check_name, decode_reply, for_retry};
use crate::actors::messages::handler::{ShardMessage, encode};
use crate::actors::messages::link::Outgoing;
use crate::actors::messages::portable::round_trip;
use crate::actors::messages::scope::{Scope, Sender};
use crate::actors::messages::trace::local_span;
use crate::actors::sharding::table::{Table, Waiter};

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
        if let Some(local) = call.local::<M>() {
            match local.ask(message, call.depth, call.deadline).await? {
                Ok(result) => return Ok(result),
                Err(unhandled) => message = unhandled,
            }
        }
        let request = call.prepare(Verb::ASK, &message)?;
        let response = call.send(request).await;
        if let Some(reply) = response.map_err(|fault| explain(fault, &message))? {
            return decode_reply(&reply);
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
                Tell { name: M::NAME, payload: encode(&message, "message")?, context: call.trace_context(), deadline };
            return call.exchange.defer(table, shard, tell);
        }
        if let Some(Local { ring, receiver, mailbox, handler }) = call.local::<M>() {
            // A tell outlives its call, so its size must count against the mailbox's limit.
            let bytes = encode(&message, "message")?.len();
            handler.check.run(ring, receiver, M::NAME, &message, "message");
            let job = |message| handler.job(message, None, local_span(receiver, Verb::TELL, M::NAME));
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
    sender: Sender,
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
        check_name(name)?;
        let exchange = table.messages.get().ok_or(Fault::CLOSED)?;
        let began = Instant::now();
        let deadline = began + timeout.min(LONGEST_TIMEOUT);

        let sender = Sender::current();
        let depth = sender.depth();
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
        let Some(Scope { stop: Some(stop), mailbox, handling, .. }) = &self.sender.0 else { return false };
        let is_loop = handling.is_tell && handling.depth >= TELL_LOOP_DEPTH;
        (is_loop || !mailbox.is_open())
            && self.exchange.mailboxes.get(mailbox.shard as usize).is_some_and(|own| Arc::ptr_eq(own, mailbox))
            // After a shutdown, no instance is left to receive the tell.
            && !stop.is_shutdown()
    }

    /// Returns `true` if sending the message now could overtake a deferred tell of the same sender.
    #[inline]
    fn follows_deferred(&self) -> bool {
        self.defers_tells() && self.exchange.deferred.has(self.shard)
    }

    fn owner(&self) -> Option<Arc<str>> {
        self.table.owners.load().owner_of_shard(self.shard).map(|owner| owner.id.clone())
    }

    fn trace_context(&self) -> Vec<u8> {
        self.exchange.settings.tracing.context(self.table.receiver(self.shard))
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
    fn local<M: ShardMessage>(&self) -> Option<Local<'a, M>> {
        let mailbox = self.exchange.mailboxes.get(self.shard as usize).filter(|mailbox| mailbox.is_open())?;
        let handler = self.exchange.settings.handlers.by_type()?;
        Some(Local { ring: &self.table.ring, receiver: self.table.receiver(self.shard), mailbox, handler })
    }

    /// Returns the owner's id and the request for it, or `None` while the shard is in transit. A type without a local
    /// handler goes through this node's own port, so that it has the same result on every node.
    fn prepare<M: ShardMessage>(&self, verb: Verb, message: &M) -> Result<Option<(Arc<str>, Outgoing)>, Fault> {
        let Self { table, exchange, .. } = *self;
        let needs_link = |id: &Arc<str>| *id != table.own_id || exchange.settings.handlers.by_type::<M>().is_none();
        let Some(owner) = self.owner().filter(needs_link) else { return Ok(None) };
        Ok(Some((owner, self.request(verb, encode(message, "message")?, self.trace_context()))))
    }

    /// Sends a request and returns the reply. Returns `None` when it is time for another attempt.
    async fn send(&mut self, request: Option<(Arc<str>, Outgoing)>) -> Result<Option<Vec<u8>>, Fault> {
        let result = match request {
            Some((owner, request)) => self.exchange.request(self.table, &owner, request).await,
            None => Err(IN_TRANSIT),
        };
        match result {
            Err(fault) if fault.kind == Kind::Unavailable => Box::pin(self.back_off(fault)).await.map(|()| None),
            result => result.map(Some),
        }
    }

    async fn back_off(&mut self, fault: Fault) -> Result<(), Fault> {
        if self.table.ended.is_cancelled() || self.exchange.tasks.has_ended() {
            return Err(Fault::CLOSED);
        }
        if self.waiter.is_none() {
            let full = Fault::fixed(Kind::Full, "too many requests are waiting for shards in transit; see max_waiting");
            self.waiter = Some(Waiter::admit(self.table).ok_or(full)?);
        }

        self.attempts += 1;
        let is_exclusive = self.sender.0.as_ref().is_some_and(|sender| sender.handling.is_exclusive);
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
            self.exchange.calls.ask_durations.observe(self.began.elapsed());
        }
    }
}
