//! The queues and connections that carry the application's messages to shards and to the actors of instances.
//!
//! ```text
//! call ─┬─ local receiver ─────────────────────┬─▶ mailbox ─▶ handler
//!       └─ link ─▶ connection ─▶ peer's server ┘
//! ```
//!
//! Nothing here repeats a message, or knows where a receiver is. Every step uses [`Kind::Unavailable`] only for a
//! message that it has not passed on and never will. All of this runs on the application's threads.

pub(crate) mod access;
pub(crate) mod actor;
pub(crate) mod ask;
pub(crate) mod calls;
pub(crate) mod connection;
pub(crate) mod error;
pub(crate) mod handler;
pub(crate) mod link;
pub(crate) mod mailbox;
mod noise;
pub(crate) mod outbox;
pub(crate) mod portable;
pub(crate) mod scope;
pub(crate) mod server;
pub(crate) mod sockets;
pub(crate) mod trace;
pub(crate) mod unfinished;

use std::any::Any;
use std::borrow::Cow;
use std::net::SocketAddr;

use annulus_core::sharding::frame::{MAX_MESSAGE, MAX_NAME, MessageErrorKind as Kind};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;

use self::handler::Handlers;
use self::trace::Tracing;
use crate::task;

/// The reason why a request failed, and an explanation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) kind: Kind,
    pub(crate) text: Cow<'static, str>,
}

impl Fault {
    pub(crate) const NOT_RUNNING: Self = Self::fixed(Kind::Unavailable, "the receiver is not running");
    pub(crate) const SHED: Self =
        Self::fixed(Kind::Full, "the receiver is overloaded and cannot answer by the deadline; send less");
    pub(crate) const CLOSED: Self = Self::fixed(Kind::Closed, "the node or the runtime of its connections has ended");
    const EXPIRED: Self = Self::fixed(Kind::Unavailable, "the deadline passed while the message was queued");
    const TIMEOUT: Self = Self::fixed(Kind::Timeout, "no reply arrived by the deadline");
    const NO_REPLY: Self = Self::fixed(Kind::Interrupted, "the receiver ended while it was handling the message");

    pub(crate) const fn fixed(kind: Kind, text: &'static str) -> Self {
        Self { kind, text: Cow::Borrowed(text) }
    }

    pub(crate) const fn new(kind: Kind, text: String) -> Self {
        Self { kind, text: Cow::Owned(text) }
    }
}

/// The name of a builder's setting, and what is wrong with it.
pub(crate) type InvalidSetting = (&'static str, String);

/// The limits of a receiver, and of the links to it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The maximum size of an encoded message or reply.
    pub(crate) max_message: usize,
    /// The maximum number of messages in a mailbox.
    pub(crate) max_count: usize,
    /// The size at which a mailbox, a link or a connection's queue of responses is full.
    pub(crate) max_bytes: usize,
    /// Returns `true` for a message that may use the reserve of a full mailbox.
    pub(crate) is_urgent: fn(&dyn Any) -> bool,
}

/// The settings that shard tables and instances' actors have in common.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) handlers: Handlers,
    pub(crate) tracing: Tracing,
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) allow_unauthenticated: bool,
    pub(crate) max_count: usize,
    pub(crate) max_bytes: usize,
}

impl Settings {
    pub(crate) const DEFAULT: Self = Self {
        handlers: Handlers::NONE,
        tracing: Tracing::LOCAL,
        listen: None,
        allow_unauthenticated: false,
        max_count: 1024,
        max_bytes: 8 << 20,
    };

    pub(crate) fn limits(&self) -> Limits {
        Limits { max_message: MAX_MESSAGE, max_count: self.max_count, max_bytes: self.max_bytes, is_urgent: |_| false }
    }

    pub(crate) fn validate(&self) -> Result<(), InvalidSetting> {
        if self.max_count == 0 || self.max_bytes == 0 {
            return Err(("max_queued", "must not be 0".to_owned()));
        }
        if let Some(name) = self.handlers.invalid_name() {
            return Err(("handle", format!("needs distinct message names of 1 to {MAX_NAME} bytes, but got {name:?}")));
        }
        Ok(())
    }
}

/// Spawns tasks on the runtime that created it, from any thread.
#[derive(Clone)]
pub(crate) struct Tasks(mpsc::UnboundedSender<BoxFuture<'static, ()>>);

impl Tasks {
    /// With `is_local`, the tasks run in the current `LocalSet`. Receivers there need that, because waking a local task
    /// from outside costs a system call.
    pub(crate) fn start(is_local: bool) -> Self {
        let spawn: fn(BoxFuture<'static, ()>) = match is_local {
            true => |work| drop(task::spawn_local(work)),
            false => |work| drop(task::spawn(work)),
        };
        let (tasks, mut to_spawn) = mpsc::unbounded_channel();
        spawn(Box::pin(async move {
            while let Some(work) = to_spawn.recv().await {
                spawn(work);
            }
        }));
        Self(tasks)
    }

    /// Drops `work` if the runtime has ended.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let _ = self.0.send(work.boxed());
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.0.is_closed()
    }
}
