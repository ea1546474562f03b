//! Carries messages and handed-over state to the owner of a shard. All of this runs on the application's threads.
//!
//! ```text
//! call ─┬─ local owner ────────────────────────┬─▶ mailbox ─▶ inbox ─▶ handler
//!       └─ link ─▶ connection ─▶ peer's server ┘
//! ```
//!
//! A call is repeated only after [`Kind::Unavailable`]. Every step uses that kind only for a message that it has not
//! passed on and never will, so a message is handled at most once.

pub(crate) mod call;
mod connection;
mod deferred;
mod departure;
mod fetch;
pub(crate) mod handler;
pub(crate) mod inbox;
mod link;
mod mailbox;
mod outbox;
mod portable;
pub(super) mod probe;
pub(crate) mod scope;
mod server;
pub(crate) mod sockets;
pub(crate) mod state;
pub(crate) mod trace;
pub(crate) mod traffic;

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;

use annulus_core::sharding::frame::MessageErrorKind as Kind;
use annulus_core::sharding::{Admission, Backlog, Input};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use self::deferred::Deferred;
use self::fetch::Downloads;
use self::handler::Handlers;
use self::link::Links;
use self::mailbox::Mailbox;
use self::sockets::{Listener, Sockets};
use self::trace::TraceHooks;
use self::traffic::{ASK_BUCKETS, ErrorCounts};
use super::registry::Registry;
use super::table::Table;
use crate::histogram::Histogram;
use crate::task;

/// The reason why a request failed, and an explanation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) kind: Kind,
    pub(crate) text: Cow<'static, str>,
}

impl Fault {
    const IN_TRANSIT: Self = Self::fixed(Kind::Unavailable, "no instance served the shard before the deadline");
    const EXPIRED: Self = Self::fixed(Kind::Unavailable, "the deadline passed while the message was queued");
    const SHED: Self = Self::fixed(Kind::Full, "the shard is overloaded and cannot answer by the deadline; send less");
    const TIMEOUT: Self = Self::fixed(Kind::Timeout, "no reply arrived by the deadline");
    const NO_REPLY: Self = Self::fixed(Kind::Interrupted, "the shard ended while it was handling the message");
    const CLOSED: Self = Self::fixed(Kind::Closed, "the node or the table's runtime has ended");

    const fn fixed(kind: Kind, text: &'static str) -> Self {
        Self { kind, text: Cow::Borrowed(text) }
    }

    const fn new(kind: Kind, text: String) -> Self {
        Self { kind, text: Cow::Owned(text) }
    }
}

/// A table's settings for messages.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) handlers: Handlers,
    pub(crate) trace_hooks: Option<TraceHooks>,
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) allow_unauthenticated: bool,
    pub(crate) max_count: usize,
    pub(crate) max_bytes: usize,
    /// Whether the table starts inside a `LocalSet`. Its connections then run there too, because waking a local task
    /// from outside costs a system call.
    pub(crate) is_local: bool,
}

impl Settings {
    pub(crate) const DEFAULT: Self = Self {
        handlers: Handlers::NONE,
        trace_hooks: None,
        listen: None,
        allow_unauthenticated: false,
        max_count: 1024,
        max_bytes: 8 << 20,
        is_local: false,
    };
}

/// One table's messaging state on this node.
pub(crate) struct Exchange {
    settings: Settings,
    sockets: Arc<Sockets>,
    /// One for each shard, or none if the table has no message port on this node.
    mailboxes: Box<[Arc<Mailbox>]>,
    links: Links,
    deferred: Deferred,
    errors: ErrorCounts,
    ask_durations: Histogram,
    downloads: Downloads,
    /// The tasks to spawn on the runtime that started the table.
    tasks: mpsc::UnboundedSender<BoxFuture<'static, ()>>,
    /// Cancelled when the message port and its connections are closed.
    pub(super) closed: CancellationToken,
}

impl Exchange {
    /// Attaches an exchange to `table`, and starts its tasks.
    pub(crate) fn start(
        table: &Arc<Table>,
        registry: &Registry,
        settings: Settings,
        listener: Option<Listener>,
        incarnation: u64,
    ) {
        let spawn: fn(BoxFuture<'static, ()>) = match settings.is_local {
            true => |work| drop(task::spawn_local(work)),
            false => |work| drop(task::spawn(work)),
        };
        let (tasks, mut to_spawn) = mpsc::unbounded_channel();
        let shards = if listener.is_some() { table.shards } else { 0 };
        let mailboxes = (0..shards).map(|shard| Arc::new(Mailbox::new(shard, &settings))).collect();
        let exchange = table.messages.get_or_init(|| {
            Arc::new(Self {
                settings,
                sockets: registry.sockets.clone(),
                mailboxes,
                links: Links::default(),
                deferred: Deferred::default(),
                errors: ErrorCounts::default(),
                ask_durations: Histogram::new(ASK_BUCKETS),
                downloads: Downloads::default(),
                tasks,
                closed: CancellationToken::new(),
            })
        });
        let open = exchange.closed.clone().drop_guard();
        if let Some(listener) = listener {
            spawn(
                server::run(table.clone(), exchange.clone(), listener, incarnation).map(move |()| drop(open)).boxed(),
            );
        }
        spawn(Box::pin(async move {
            while let Some(work) = to_spawn.recv().await {
                spawn(work);
            }
        }));
    }

    /// Turns the senders of a cancelled shard away. Its own task may be blocked.
    pub(super) fn cancel(&self, shard: u32) {
        if let Some(mailbox) = self.mailboxes.get(shard as usize) {
            mailbox.close();
        }
    }

    pub(super) fn backlog(&self, shard: u32) -> Backlog {
        self.mailboxes.get(shard as usize).map(|mailbox| mailbox.backlog()).unwrap_or_default()
    }

    pub(super) fn admit(&self, shard: u32, admission: Admission) {
        let Some(mailbox) = self.mailboxes.get(shard as usize) else { return };
        match admission {
            Admission::All | Admission::Messages => mailbox.resume(),
            Admission::Awaited => mailbox.drain(),
        }
    }

    pub(super) fn favour(&self, favoured: Option<u32>) {
        for (shard, mailbox) in (0..).zip(&self.mailboxes) {
            mailbox.give_way(favoured.is_some_and(|favoured| favoured != shard));
        }
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let _ = self.tasks.send(work.boxed());
    }
}

impl Table {
    /// Reports that a shard has lost its state or some of its updates.
    pub(crate) fn report_loss(&self, shard: u32, cause: impl std::fmt::Display) {
        let cause = cause.to_string();
        self.machine.lock().record_loss(shard, &cause);
        self.send(Input::StatesChanged);
    }
}
