//! Connects typed messages and handlers to the queues and connections, which know no types.

use std::any::Any;
use std::collections::BTreeSet;
use std::fmt;
use std::panic::catch_unwind;
use std::sync::Arc;
use std::time::Duration;

use actix::Message;
use annulus_core::payload::{from_payload, to_payload};
use annulus_core::sharding::frame::{MAX_MESSAGE, MAX_NAME, Request, RequestId, Verb};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::{Instrument as _, Span};

use super::mailbox::Mailbox;
use super::outbox::{Outbox, Responder};
use super::portable::{ENCODING_ADVICE, LocalCheck};
use super::{Fault, Kind};

/// A message that can be sent to the owner of a key, or to the [actor of an instance](crate::instances), on any node.
/// The message and its result travel as CBOR.
///
/// # Types that cannot travel
///
/// An ask to a local owner is not encoded, so these values fail only when the owner is another node:
///
/// | Value in a message or reply | Remedy |
/// |---|---|
/// | More than 1 MiB of encoded data | Split it into several messages |
/// | A `u128` or `i128` that needs more than 64 bits | Send it as a string |
/// | Any 128-bit integer, or a type with a binary form such as `IpAddr`, under `#[serde(tag)]`, `untagged` or `flatten` | Remove the attribute, or send the field as a string |
///
/// A debug build encodes and decodes the first 1,000 local messages and replies of each handler. If one fails, the call
/// proceeds, and the node logs and reports the problem `shard_message_local_only`.
pub trait ShardMessage:
    Message<Result: Serialize + DeserializeOwned + Send> + Serialize + DeserializeOwned + Send + 'static
{
    /// The name by which the owner finds the handler, of 1 to 255 bytes. Keep it the same across your releases.
    const NAME: &'static str;
}

/// The part of a running receiver that a handler works on.
pub(crate) enum Target<'a> {
    /// An actor and its context.
    Actor(&'a mut dyn Any, &'a mut dyn Any),
    /// The handle of a task.
    Task(&'a dyn Any),
}

/// A handler's result, or the future that produces it.
pub(crate) enum Outcome<R> {
    Ready(R),
    Pending(BoxFuture<'static, Option<R>>),
}

/// Returns `None` if there will be no result.
type HandlerFn<M> = dyn Fn(Target<'_>, M) -> Option<Outcome<<M as Message>::Result>> + Send + Sync;

pub(crate) struct Handler<M: ShardMessage> {
    call: Arc<HandlerFn<M>>,
    pub(crate) check: LocalCheck,
}

impl<M: ShardMessage> Handler<M> {
    pub(crate) fn job(&self, message: M, caller: Option<Caller<M>>, span: Span) -> Box<dyn Job> {
        Box::new(TypedJob { handler: self.call.clone(), message, caller, span })
    }
}

/// A [`Handler`] of any message type.
pub(crate) trait AnyHandler: Any + Send + Sync {
    /// Decodes a peer's message and queues it. `span` gets the name of the message.
    fn receive(
        &self,
        request: &Request<'_>,
        mailbox: &Mailbox,
        outbox: &Arc<Outbox>,
        span: &dyn Fn(&'static str) -> Span,
    ) -> Result<(), Fault>;
}

impl<M: ShardMessage> AnyHandler for Handler<M> {
    fn receive(
        &self,
        request: &Request<'_>,
        mailbox: &Mailbox,
        outbox: &Arc<Outbox>,
        span: &dyn Fn(&'static str) -> Span,
    ) -> Result<(), Fault> {
        check_size(request.payload, "message", mailbox.limits.max_message)?;
        let message = catch_unwind(|| from_payload::<M>(request.payload))
            .unwrap_or_else(|_| Err("its Deserialize implementation panicked".to_owned()))
            .map_err(|error| Fault::new(Kind::Encoding, format!("the owner cannot decode the message: {error}")))?;
        let deadline =
            (request.verb == Verb::ASK).then(|| Instant::now() + Duration::from_millis(request.timeout_ms.into()));
        let caller = || deadline.map(|deadline| Caller::Remote(Responder::new(outbox, request.id, deadline)));
        let depth = RequestId::decode(request.id).depth;
        let job = |message| self.job(message, caller(), span(M::NAME));
        let posted = mailbox.post(message, request.payload.len(), depth, deadline, job);
        posted.map(drop).map_err(|(_, fault)| fault)
    }
}

/// A receiver's handlers, with the names of their messages.
pub(crate) struct Handlers(Vec<(&'static str, Box<dyn AnyHandler>)>);

impl Handlers {
    pub(crate) const NONE: Self = Self(Vec::new());

    pub(crate) fn add<M: ShardMessage>(
        &mut self,
        handler: impl Fn(Target<'_>, M) -> Option<Outcome<M::Result>> + Send + Sync + 'static,
    ) {
        self.0.push((M::NAME, Box::new(Handler::<M> { call: Arc::new(handler), check: LocalCheck::default() })));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a name that is empty, too long or used twice.
    pub(crate) fn invalid_name(&self) -> Option<&'static str> {
        let mut seen = BTreeSet::new();
        self.0.iter().map(|(name, _)| *name).find(|name| !(1..=MAX_NAME).contains(&name.len()) || !seen.insert(*name))
    }

    pub(crate) fn by_type<M: ShardMessage>(&self) -> Option<&Handler<M>> {
        self.0.iter().find_map(|(_, handler)| (&**handler as &dyn Any).downcast_ref())
    }

    pub(crate) fn by_name(&self, name: &[u8]) -> Result<&dyn AnyHandler, Fault> {
        match self.0.iter().find(|(known, _)| known.as_bytes() == name) {
            Some((_, handler)) => Ok(&**handler),
            None => Err(Fault::fixed(Kind::UnknownMessage, "no handler is registered for this name")),
        }
    }
}

impl fmt::Debug for Handlers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(name, _)| name)).finish()
    }
}

/// Encodes a message or a reply.
pub(crate) fn encode(value: &impl Serialize, noun: &str) -> Result<Vec<u8>, Fault> {
    encode_within(value, noun, MAX_MESSAGE)
}

/// Like [`encode`], with another limit in bytes.
pub(crate) fn encode_within(value: &impl Serialize, noun: &str, limit: usize) -> Result<Vec<u8>, Fault> {
    let payload = to_payload(value).map_err(|error| {
        Fault::new(Kind::Encoding, format!("the {noun} cannot be encoded: {error}. {ENCODING_ADVICE}"))
    })?;
    check_size(&payload, noun, limit)?;
    Ok(payload)
}

fn check_size(payload: &[u8], noun: &str, limit: usize) -> Result<(), Fault> {
    let bytes = payload.len();
    if bytes > limit {
        return Err(Fault::new(
            Kind::TooLarge,
            format!("the {noun} has {bytes} bytes, more than the limit of {limit}"),
        ));
    }
    Ok(())
}

/// The sender of an ask.
pub(crate) enum Caller<M: ShardMessage> {
    Local { sender: oneshot::Sender<Result<M::Result, Unhandled<M>>>, deadline: Instant },
    Remote(Responder),
}

/// The fate of a local ask that did not reach its handler.
pub(crate) enum Unhandled<M> {
    /// The caller may send the message again.
    SentBack(M),
    Shed,
}

impl<M: ShardMessage> Caller<M> {
    fn reply(self, result: M::Result, limit: usize) {
        match self {
            Self::Local { sender, .. } => drop(sender.send(Ok(result))),
            Self::Remote(responder) => {
                let encoded =
                    encode_within(&result, "reply", limit).map_err(|fault| Fault { kind: Kind::BadReply, ..fault });
                responder.respond(encoded.as_deref());
            }
        }
    }
}

/// A queued message of any type.
pub(crate) trait Job: Send {
    /// Calls the handler. If the result is not ready, returns a future that waits for it and replies.
    fn run(self: Box<Self>, target: Target<'_>, mailbox: &Mailbox) -> Option<BoxFuture<'static, ()>>;

    fn name(&self) -> &'static str;

    fn has_caller(&self) -> bool;

    /// Returns the deadline of an ask.
    fn deadline(&self) -> Option<Instant>;

    /// Refuses an ask, because the receiver is overloaded.
    fn shed(self: Box<Self>);

    /// Lets the caller send the message to the receiver's next run.
    fn send_back(self: Box<Self>);
}

struct TypedJob<M: ShardMessage> {
    handler: Arc<HandlerFn<M>>,
    message: M,
    caller: Option<Caller<M>>,
    span: Span,
}

impl<M: ShardMessage> Job for TypedJob<M> {
    fn run(self: Box<Self>, target: Target<'_>, mailbox: &Mailbox) -> Option<BoxFuture<'static, ()>> {
        let Self { handler, message, caller, span } = *self;
        let caller = match caller {
            Some(Caller::Remote(responder)) => Some(Caller::Remote(responder.admit(mailbox)?)),
            other => other,
        };
        let limit = mailbox.limits.max_message;
        let reply = move |result: Option<M::Result>| {
            if let Some((caller, result)) = caller.zip(result) {
                caller.reply(result, limit);
            }
        };
        match span.in_scope(|| handler(target, message))? {
            Outcome::Ready(result) => reply(Some(result)),
            Outcome::Pending(result) => return Some(result.map(reply).instrument(span).boxed()),
        }
        None
    }

    fn name(&self) -> &'static str {
        M::NAME
    }

    fn has_caller(&self) -> bool {
        self.caller.is_some()
    }

    fn deadline(&self) -> Option<Instant> {
        match self.caller.as_ref()? {
            Caller::Local { deadline, .. } => Some(*deadline),
            Caller::Remote(responder) => Some(responder.deadline),
        }
    }

    fn shed(self: Box<Self>) {
        match self.caller {
            Some(Caller::Local { sender, .. }) => drop(sender.send(Err(Unhandled::Shed))),
            Some(Caller::Remote(responder)) => responder.respond(Err(&Fault::SHED)),
            None => {}
        }
    }

    fn send_back(self: Box<Self>) {
        match self.caller {
            Some(Caller::Local { sender, .. }) => drop(sender.send(Err(Unhandled::SentBack(self.message)))),
            Some(Caller::Remote(responder)) => responder.respond(Err(&Fault::NOT_RUNNING)),
            None => {}
        }
    }
}
