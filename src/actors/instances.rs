//! The application's actors on the instances of a ring, and the asks to them.
//!
//! The ring is the only directory. A link goes to the address in an instance's entry, and its greeting carries a
//! [digest](identity) of that entry. An ask is sent once and never repeated, so it is handled at most once. All of this
//! runs on the application's threads.

mod error;
mod host;
mod identity;
mod links;
mod own;
mod port;
mod reachability;
pub(crate) mod registration;
mod start;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::ring::RingInstance;
use annulus_core::sharding::frame::Verb;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;

pub use self::error::InstanceActorError;
use self::links::Links;
pub(crate) use self::own::OwnActors;
pub(crate) use self::start::Setup;
use super::messages::ask::{Local, check_name, decode_reply};
use super::messages::error::{Addressee, MessageError};
use super::messages::handler::{ShardMessage, encode};
use super::messages::link::Outgoing;
use super::messages::mailbox::Mailbox;
use super::messages::scope::Sender;
use super::messages::trace::Receiver;
use super::messages::{Fault, Settings};
use super::ring::watcher::shared::RingShared;

/// How long an ask waits for its reply.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A handle for asking the actor of one name on any instance of a ring. See [the module](crate::instances).
///
/// It is `Send + Sync` and cheap to clone. The actor keeps running when the last clone is dropped.
///
/// Requires the feature `messages`.
#[derive(Clone)]
pub struct InstanceActors(Arc<Exchange>);

/// The messaging state of one actor's name on this node.
struct Exchange {
    name: String,
    ring: Arc<RingShared>,
    settings: Settings,
    /// Stays closed on a gateway, which has no handlers either.
    mailbox: Arc<Mailbox>,
    links: Arc<Links>,
    _closes_links: DropGuard,
}

impl InstanceActors {
    /// Sends a message to the actor on an instance, and returns the handler's result.
    ///
    /// The message reaches the instance that has this id in the ring, or no actor at all, and is handled at most once.
    /// Nothing is sent until the future is polled. If you drop the future after that, the message may still be handled.
    /// The future borrows nothing, so it fits [`batch`](crate::RingHandle::batch) and
    /// [`quorum`](crate::ReplicationSet::quorum).
    ///
    /// # Errors
    /// Returns [`MessageError`], which shows whether the message may have been handled. An ask to an instance that is
    /// [unreachable](crate::instances#unreachable-instances), or whose actor is restarting, fails at once.
    pub fn ask<M: ShardMessage>(
        &self,
        instance: &RingInstance,
        message: M,
    ) -> impl Future<Output = Result<M::Result, MessageError>> + Send + use<M> {
        self.0.clone().ask(instance.id.clone(), message)
    }
}

impl Exchange {
    async fn ask<M: ShardMessage>(self: Arc<Self>, id: Arc<str>, message: M) -> Result<M::Result, MessageError> {
        let sender = Sender::current();
        let deadline = Instant::now() + TIMEOUT;
        let result = match self.local::<M>(&id) {
            Some(local) => {
                let result = local.ask(message, sender.depth(), deadline).await;
                result.and_then(|handled| handled.map_err(|_| Fault::NOT_RUNNING))
            }
            None => match self.prepare(message, sender.depth(), deadline) {
                Ok(request) => self.links.request(&id, request).await.and_then(|reply| decode_reply(&reply)),
                Err(fault) => Err(fault),
            },
        };
        result.map_err(|fault| MessageError::new(M::NAME, Addressee::Instance(id), fault))
    }

    /// Returns this node's actor if it is the receiver. A type without a local handler goes through this node's own
    /// port, so that it has the same result on every node.
    fn local<M: ShardMessage>(&self, id: &str) -> Option<Local<'_, M>> {
        if self.ring.own.as_deref() != Some(id) {
            return None;
        }
        let handler = self.settings.handlers.by_type()?;
        Some(Local { ring: &self.ring, receiver: self.receiver(), mailbox: &self.mailbox, handler })
    }

    /// Encodes a message and drops it, because it is never sent again.
    fn prepare<M: ShardMessage>(&self, message: M, depth: u8, deadline: Instant) -> Result<Outgoing, Fault> {
        check_name(M::NAME)?;
        Ok(Outgoing {
            verb: Verb::ASK,
            shard: self.mailbox.shard,
            depth,
            deadline,
            name: M::NAME,
            payload: encode(&message, "message")?,
            context: self.settings.tracing.context(self.receiver()),
        })
    }

    fn receiver(&self) -> Receiver<'_> {
        Receiver::Actor(&self.name)
    }
}

impl fmt::Debug for InstanceActors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InstanceActors")
            .field("ring", &self.0.ring.name)
            .field("name", &self.0.name)
            .finish_non_exhaustive()
    }
}
