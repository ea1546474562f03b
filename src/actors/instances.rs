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
pub(crate) mod rows_request;
mod start;
pub(crate) mod traffic;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::ring::RingInstance;
use annulus_core::rows::model::message::Target;
use annulus_core::sharding::frame::Verb;
use parking_lot::RwLock;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;

pub use self::error::InstanceActorError;
use self::links::{Lane, Links};
pub(crate) use self::own::OwnActors;
use self::rows_request::CurrentDisk;
pub(crate) use self::start::Setup;
use self::traffic::ActorTraffic;
use super::messages::ask::{LONGEST_TIMEOUT, Local, check_name, decode_reply};
use super::messages::error::{Addressee, MessageError};
use super::messages::handler::{ShardMessage, encode_within};
use super::messages::link::Outgoing;
use super::messages::mailbox::Mailbox;
use super::messages::scope::Sender;
use super::messages::trace::Receiver;
use super::messages::{Fault, Settings};
use super::ring::watcher::shared::RingShared;
use crate::histogram::Histogram;

/// How long an ask waits for its reply by default.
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
    traffic: Arc<ActorTraffic>,
    /// Set only for the actor of replicated rows.
    disk: RwLock<Option<CurrentDisk>>,
    _closes_links: DropGuard,
}

/// The route and the deadline of one message.
struct Ask {
    to: Target,
    lane: Lane,
    deadline: Instant,
    /// The memory that the message holds if it is not encoded, as far as that is known.
    local_bytes: usize,
}

/// Records the duration of an ask when it ends or is dropped.
struct Timed<'a> {
    durations: &'a Histogram,
    began: Instant,
}

impl Drop for Timed<'_> {
    fn drop(&mut self) {
        self.durations.observe(self.began.elapsed());
    }
}

fn deadline_after(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(LONGEST_TIMEOUT)
}

impl InstanceActors {
    /// Sends a message to the actor on an instance, and returns the handler's result.
    ///
    /// The message reaches the instance that has this id in the ring, or no actor at all, and is handled at most once.
    /// Nothing is sent until the future is polled, and the deadline is 10 s after that. If you drop the future
    /// meanwhile, the message may still be handled. The future borrows nothing, so it fits
    /// [`batch`](crate::RingHandle::batch) and [`quorum`](crate::ReplicationSet::quorum).
    ///
    /// # Errors
    /// Returns [`MessageError`], which shows whether the message may have been handled. An ask to an instance that is
    /// [unreachable](crate::instances#unreachable-instances), or whose actor is restarting, fails at once.
    pub fn ask<M: ShardMessage>(
        &self,
        instance: &RingInstance,
        message: M,
    ) -> impl Future<Output = Result<M::Result, MessageError>> + Send + use<M> {
        self.ask_within(instance, message, TIMEOUT)
    }

    /// Like [`InstanceActors::ask`], with a deadline of its own of at most 24 h.
    ///
    /// # Errors
    /// As [`InstanceActors::ask`].
    pub fn ask_within<M: ShardMessage>(
        &self,
        instance: &RingInstance,
        message: M,
        timeout: Duration,
    ) -> impl Future<Output = Result<M::Result, MessageError>> + Send + use<M> {
        let exchange = self.0.clone();
        let to = Target::Instance(instance.id.clone());
        async move {
            let ask = Ask { to, lane: Lane::Application, deadline: deadline_after(timeout), local_bytes: 0 };
            exchange.ask(ask, message).await
        }
    }
}

impl Exchange {
    async fn ask<M: ShardMessage>(self: Arc<Self>, ask: Ask, message: M) -> Result<M::Result, MessageError> {
        let calls = &self.traffic.calls;
        let _timed = Timed { durations: &calls.ask_durations, began: Instant::now() };
        let result = self.deliver(&ask, message).await.inspect_err(|fault| calls.count_error(fault.kind));
        result.map_err(|fault| MessageError::new(M::NAME, Addressee::Instance(ask.to.id().clone()), fault))
    }

    async fn deliver<M: ShardMessage>(&self, ask: &Ask, message: M) -> Result<M::Result, Fault> {
        let sender = Sender::current();
        if let Some(local) = self.local::<M>(&ask.to) {
            let handled = local.ask_sized(message, ask.local_bytes, sender.depth(), ask.deadline).await?;
            return handled.map_err(|_| Fault::NOT_RUNNING);
        }
        let limits = match ask.lane {
            Lane::Application => self.settings.limits(),
            Lane::Rows | Lane::UrgentRows => rows_request::LIMITS,
        };
        check_name(M::NAME)?;
        let request = Outgoing {
            verb: Verb::ASK,
            shard: self.mailbox.shard,
            depth: sender.depth(),
            deadline: ask.deadline,
            name: M::NAME,
            payload: encode_within(&message, "message", limits.max_message)?,
            context: self.settings.tracing.context(self.receiver()),
        };
        // The message is never sent again.
        drop(message);
        let reply = self.links.request(&ask.to, ask.lane, request, limits.max_bytes).await?;
        decode_reply(&reply)
    }

    /// Returns this node's actor if it is the receiver. A type without a local handler goes through this node's own
    /// port, so that it has the same result on every node.
    fn local<M: ShardMessage>(&self, to: &Target) -> Option<Local<'_, M>> {
        let is_own_disk = || matches!(to, Target::Member { disk, .. } if self.disk() == Some(*disk));
        if self.ring.own.as_deref() != Some(&**to.id()) && !is_own_disk() {
            return None;
        }
        let handler = self.settings.handlers.by_type()?;
        Some(Local { ring: &self.ring, receiver: self.receiver(), mailbox: &self.mailbox, handler })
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
