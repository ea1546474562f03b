//! Sends one message to the owner of a shard, and follows the shard until the deadline.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use annulus_core::backoff::Backoff;
use annulus_core::sharding::frame::{MAX_NAME, Verb, from_payload};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::handler::{Caller, Handler, ShardMessage, encode};
use super::link::Outgoing;
use super::mailbox::Mailbox;
use super::{Exchange, Fault, Kind};
use crate::actors::sharding::table::{Table, Waiter};

const LONGEST_TIMEOUT: Duration = Duration::from_secs(86_400);

/// The delays between attempts. A change of the table ends a delay early.
pub(super) const RETRY: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));

pub(crate) async fn ask<M: ShardMessage>(
    table: &Arc<Table>,
    shard: u32,
    mut message: M,
    timeout: Duration,
) -> Result<M::Result, Fault> {
    let mut call = Call::new(table, shard, timeout)?;
    loop {
        if let Some((mailbox, handler)) = call.local::<M>() {
            match ask_locally(mailbox, handler, message, call.deadline).await? {
                Ok(result) => return Ok(result),
                Err(unhandled) => message = unhandled,
            }
        }
        let request = call.prepare(Verb::ASK, &message)?;
        if let Some(reply) = call.send(request).await? {
            return from_payload(&reply)
                .map_err(|error| Fault::new(Kind::BadReply, format!("the reply cannot be decoded: {error}")));
        }
    }
}

pub(crate) async fn tell<M: ShardMessage>(table: &Arc<Table>, shard: u32, mut message: M) -> Result<(), Fault> {
    let mut call = Call::new(table, shard, table.limits.time)?;
    // A loop of local tells never waits, and would otherwise keep their receiver from running.
    tokio::task::coop::consume_budget().await;
    loop {
        if let Some((mailbox, handler)) = call.local::<M>() {
            // A tell outlives its call, so its size must count against the mailbox's limit.
            let bytes = encode(&message, "message")?.len();
            match mailbox.post(message, bytes, |message| handler.job(message, None)) {
                Ok(_) => return Ok(()),
                Err(rejected) => message = for_retry(rejected)?,
            }
        }
        let request = call.prepare(Verb::TELL, &message)?;
        if call.send(request).await?.is_some() {
            return Ok(());
        }
    }
}

/// Returns the handler's result, or the message if the shard does not run here.
async fn ask_locally<M: ShardMessage>(
    mailbox: &Mailbox,
    handler: &Handler<M>,
    message: M,
    deadline: Instant,
) -> Result<Result<M::Result, M>, Fault> {
    let (sender, mut reply) = oneshot::channel();
    let mut posted =
        match mailbox.post(message, size_of::<M>(), |message| handler.job(message, Some(Caller::Local(sender)))) {
            Ok(id) => Posted { mailbox, id: Some(id) },
            Err(rejected) => return for_retry(rejected).map(Err),
        };
    // An owner on this thread usually replies during this pause, and the call then needs no timer.
    requeue().await;
    let result = match reply.try_recv() {
        Err(oneshot::error::TryRecvError::Empty) => match timeout_at(deadline, reply).await {
            Ok(result) => result.ok(),
            Err(_) => return Err(if posted.withdraw() { Fault::EXPIRED } else { Fault::TIMEOUT }),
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
    deadline: Instant,
    backoff: Backoff,
    waiter: Option<Waiter<'a>>,
}

impl<'a> Call<'a> {
    #[inline]
    fn new(table: &'a Arc<Table>, shard: u32, timeout: Duration) -> Result<Self, Fault> {
        let (exchange, deadline) =
            (table.messages.get().ok_or(Fault::CLOSED)?, Instant::now() + timeout.min(LONGEST_TIMEOUT));
        Ok(Self { table, exchange, shard, deadline, backoff: RETRY, waiter: None })
    }

    /// Returns the shard's mailbox and the handler for `M`, if the shard runs on this node.
    fn local<M: ShardMessage>(&self) -> Option<(&'a Mailbox, &'a Handler<M>)> {
        let mailbox = self.exchange.mailboxes.get(self.shard as usize).filter(|mailbox| mailbox.is_open())?;
        Some((mailbox, self.exchange.settings.handlers.by_type()?))
    }

    /// Returns the owner's id and the request for it, or `None` while the shard is in transit. A type without a local
    /// handler goes through this node's own port, so that it has the same result on every node.
    fn prepare<M: ShardMessage>(&self, verb: Verb, message: &M) -> Result<Option<(Arc<str>, Outgoing)>, Fault> {
        if M::NAME.len() > MAX_NAME {
            return Err(Fault::new(Kind::UnknownMessage, format!("a name has at most {MAX_NAME} bytes")));
        }
        let Self { table, exchange, shard, deadline, .. } = *self;
        let owner = table.owners.load().owner_of_shard(shard).map(|owner| owner.id.clone());
        let needs_link = |id: &Arc<str>| *id != table.own_id || exchange.settings.handlers.by_type::<M>().is_none();
        let Some(owner) = owner.filter(needs_link) else { return Ok(None) };
        Ok(Some((owner, Outgoing { verb, shard, deadline, name: M::NAME, payload: encode(message, "message")? })))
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
        let (mut changes, next) = (self.table.changed.subscribe(), Instant::now() + self.backoff.next_delay());
        let _ = timeout_at(next.min(self.deadline), changes.changed()).await;
        if Instant::now() < self.deadline { Ok(()) } else { Err(fault) }
    }
}
