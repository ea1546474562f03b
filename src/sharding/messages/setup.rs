//! Registers message handlers, and configures a table's message port.

use std::fmt::{self, Display};
use std::net::SocketAddr;

use actix::{Actor, Context, Handler};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tracing::Span;

use crate::actors::messages::InvalidSetting;
use crate::actors::messages::access::Access;
use crate::actors::messages::actor::call_actor;
use crate::actors::messages::handler::{Outcome, Target};
use crate::actors::messages::sockets::Listener;
use crate::actors::messages::trace::Tracing;
use crate::sharding::{ActorsBuilder, OwnedShard, ShardMessage, Sharding, ShardingBuilder, ShardingError};

impl ShardingBuilder {
    /// Sets the address of this table's message port, and opens the port even if the table has no handlers. Peers
    /// connect to that port number on the host of `node.address`. Default: any free port on that host.
    ///
    /// Requires the feature `messages`.
    pub fn listen(mut self, address: SocketAddr) -> Self {
        self.messages.listen = Some(address);
        self
    }

    /// Exchanges messages also with peers that prove neither a gossip key nor a certificate.
    /// Any program that reaches the port may then be able to send messages and to read states. Connections between
    /// nodes that have the key are still encrypted.
    ///
    /// Requires the feature `messages`.
    pub fn allow_unauthenticated(mut self) -> Self {
        self.messages.allow_unauthenticated = true;
        self
    }

    /// Limits each shard's mailbox. `bytes` also limits the unsent data of each connection. Default: 1,024 messages and
    /// 8 MiB. Higher limits absorb longer bursts, but use more memory and delay moves.
    ///
    /// Requires the feature `messages`.
    pub fn max_queued(mut self, count: usize, bytes: usize) -> Self {
        self.messages.max_count = count;
        self.messages.max_bytes = bytes;
        self
    }

    /// Continues traces across nodes. Within a node, the caller's span is always the parent of the handler's span.
    ///
    /// `write` encodes the context of the caller's span, in at most 1,024 bytes. A larger or empty context is not sent.
    /// On the owner, `read` gets the handler's new span and those bytes, and sets the span's parent. It must not block
    /// or use the table. `examples/traces` does this with OpenTelemetry; run it with `cargo run -p traces`.
    ///
    /// Requires the feature `messages`.
    ///
    /// # The span of a message
    ///
    /// Each handler runs in a `tracing` span named `shard_message`. The span begins when the owner queues the message.
    /// It covers the handler's future too, unless that is inside actix's `Response` or `ActorResponse`. Its level is
    /// `INFO` and its target is `annulus::message`, so a filter can turn it off.
    ///
    /// | Field | Value |
    /// |---|---|
    /// | `table`, `shard` | The table's name and the shard's number |
    /// | `message_name` | The message's `NAME` |
    /// | `otel.name` | `TABLE/NAME`, which becomes the span's name in OpenTelemetry |
    /// | `otel.kind` | `server` for an `ask`, and `consumer` for a `tell` |
    ///
    /// Handlers that send further messages form a chain of spans, which stay open until the last one closes. Once a
    /// chain on one node has 64 spans, including your own, the next message starts a new trace, linked to its caller
    /// with `follows_from`. This limit needs a subscriber that is built on the registry of `tracing-subscriber` 0.3, as
    /// `fmt()` is.
    pub fn trace_context(
        mut self,
        write: impl Fn(&Span) -> Vec<u8> + Send + Sync + 'static,
        read: impl Fn(&Span, &[u8]) + Send + Sync + 'static,
    ) -> Self {
        self.messages.tracing = Tracing::across_nodes(Box::new(write), Box::new(read));
        self
    }

    /// Returns a builder for tasks that receive messages. `load` is as in [`ShardingBuilder::start_with`].
    ///
    /// Requires the feature `messages`.
    pub fn tasks<T, F, E, L>(self, load: impl Fn(OwnedShard) -> L + Send + Sync + 'static) -> TasksBuilder<T>
    where
        L: Future<Output = Result<(T, F), E>> + Send + 'static,
        E: Display + 'static,
        T: Clone + Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        TasksBuilder { table: self, start: Box::new(move |table: Self| table.start_with(load).boxed()) }
    }

    /// Validates the settings for messages, and opens the port if the table needs one.
    pub(in crate::sharding) async fn open_port(&self, runs_shards: bool) -> Result<Option<Listener>, InvalidSetting> {
        let settings = &self.messages;
        settings.validate()?;
        if !runs_shards || (settings.handlers.is_empty() && settings.listen.is_none()) {
            return Ok(None);
        }
        let sockets = &self.ring.sharding().0.sockets;
        let advice = "Set it to a free port on an address of this machine";
        let listener = sockets.listen(settings.listen, None).await;
        let listener = listener.map_err(|failure| ("listen", format!("{failure}. {advice}")))?;
        Access::new(sockets.clone(), settings).check_port(listener.is_loopback)?;
        Ok(Some(listener))
    }
}

impl<A: Actor<Context = Context<A>>> ActorsBuilder<A> {
    /// Lets the actors receive `M` from [`ask`](crate::sharding::ShardRouter::ask) and
    /// [`tell`](crate::sharding::ShardRouter::tell).
    ///
    /// Requires the feature `messages`.
    pub fn handle<M: ShardMessage>(mut self) -> Self
    where
        A: Handler<M>,
    {
        self.table.messages.handlers.add::<M>(call_actor::<A, M>);
        self
    }
}

type Start<T> = dyn FnOnce(ShardingBuilder) -> BoxFuture<'static, Result<Sharding<T>, ShardingError>> + Send + Sync;

/// A builder for a table of tasks that receive messages, returned by [`ShardingBuilder::tasks`].
///
/// Requires the feature `messages`.
///
/// # Examples
///
/// A handler gets the shard's handle, and runs for one message at a time. Here the message `Count` has a word, the
/// handle is a map, and the task only waits until the shard stops:
///
/// ```
/// use std::collections::HashMap;
/// use std::convert::Infallible;
/// use std::sync::Arc;
///
/// use annulus::RingHandle;
/// use annulus::sharding::{OwnedShard, Sharding, ShardingError};
/// use tokio::sync::Mutex;
/// #
/// # #[derive(serde::Serialize, serde::Deserialize)]
/// # struct Count(String);
/// # impl actix::Message for Count {
/// #     type Result = u64;
/// # }
/// # impl annulus::sharding::ShardMessage for Count {
/// #     const NAME: &'static str = "count";
/// # }
///
/// type Counts = Arc<Mutex<HashMap<String, u64>>>;
///
/// async fn load(shard: OwnedShard) -> Result<(Counts, impl Future<Output = ()>), Infallible> {
///     let task = async move {
///         shard.stopping().await;
///     };
///     Ok((Counts::default(), task))
/// }
///
/// async fn count(counts: Counts, Count(word): Count) -> u64 {
///     let mut counts = counts.lock().await;
///     let count = counts.entry(word).or_default();
///     *count += 1;
///     *count
/// }
///
/// async fn start(ring: &RingHandle) -> Result<Sharding<Counts>, ShardingError> {
///     Sharding::builder(ring, "words", 64).tasks(load).handle(count).start().await
/// }
/// ```
#[must_use]
pub struct TasksBuilder<T> {
    table: ShardingBuilder,
    start: Box<Start<T>>,
}

impl<T: Clone + Send + Sync + 'static> TasksBuilder<T> {
    /// Handles `M` with a function that gets the shard's handle. A shard runs one handler at a time, beside its task.
    pub fn handle<M, F>(mut self, handler: impl Fn(T, M) -> F + Send + Sync + 'static) -> Self
    where
        M: ShardMessage,
        F: Future<Output = M::Result> + Send + 'static,
    {
        self.table.messages.handlers.add::<M>(move |target, message| {
            let Target::Task(handle) = target else { return None };
            Some(Outcome::Pending(handler(handle.downcast_ref::<T>()?.clone(), message).map(Some).boxed()))
        });
        self
    }

    /// Joins the table, like [`ShardingBuilder::start_with`].
    ///
    /// # Errors
    /// As [`ShardingBuilder::start`], and if the message port cannot be opened.
    pub fn start(self) -> impl Future<Output = Result<Sharding<T>, ShardingError>> + Send {
        (self.start)(self.table)
    }
}

impl<T> fmt::Debug for TasksBuilder<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TasksBuilder").field("table", &self.table).finish_non_exhaustive()
    }
}
