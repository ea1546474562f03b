//! The span of a message, and the context that links it to a caller on another node.
//!
//! A span keeps its parent open, and `tracing_subscriber` closes parents recursively. If each handler sends the next
//! message, an unbounded chain of parents would fill the memory and then overflow the stack. Long chains are cut.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;

use annulus_core::sharding::frame::{MAX_TRACE_CONTEXT, Verb};
use tracing::level_filters::LevelFilter;
use tracing::{Dispatch, Level, Span};
use tracing_subscriber::registry::{LookupSpan as _, Registry};

const TARGET: &str = "annulus::message";

/// The number of nested spans, including the application's, after which a chain of messages gets a new root.
const MAX_CHAIN_LEN: usize = 64;

type Write = dyn Fn(&Span) -> Vec<u8> + Send + Sync;
type Read = dyn Fn(&Span, &[u8]) + Send + Sync;

/// Creates the spans of messages.
pub(crate) struct Tracing(Option<Hooks>);

/// The application's functions that carry a span's context between nodes.
struct Hooks {
    write: Box<Write>,
    read: Box<Read>,
    size_warning: Once,
}

impl fmt::Debug for Tracing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tracing").field("crosses_nodes", &self.0.is_some()).finish()
    }
}

/// The receiver of a message, as spans and reports name it.
#[derive(Clone, Copy)]
pub(crate) enum Receiver<'a> {
    Shard {
        table: &'a str,
        shard: u32,
    },
    /// The actor of an instance.
    Actor(&'a str),
}

/// Creates the span of a message. Its parent is the current span, unless the last argument names another.
macro_rules! message_span {
    ($to:expr, $verb:expr, $name:expr $(, parent: $parent:expr)?) => {
        match $to {
            Receiver::Shard { table, shard } => tracing::info_span!(
                target: TARGET,
                $(parent: $parent,)?
                "shard_message",
                table = table,
                shard = shard,
                message_name = $name,
                otel.name = %format_args!("{}/{}", table, $name),
                otel.kind = if $verb == Verb::ASK { "server" } else { "consumer" },
            ),
            Receiver::Actor(actor) => tracing::info_span!(
                target: TARGET,
                $(parent: $parent,)?
                "instance_message",
                actor = actor,
                message_name = $name,
                otel.name = %format_args!("{}/{}", actor, $name),
                otel.kind = "server",
            ),
        }
    };
}

/// Returns `true` if the current span descends from a message and has reached [`MAX_CHAIN_LEN`].
///
/// Only the subscriber knows this, because a chain can pass through the application's own spans and tasks.
fn is_chain_full(subscriber: &Dispatch) -> bool {
    let Some(registry) = subscriber.downcast_ref::<Registry>() else { return false };
    let Some(current) = subscriber.current_span().id().and_then(|id| registry.span(id)) else { return false };
    current.scope().count() >= MAX_CHAIN_LEN && current.scope().any(|span| span.metadata().target() == TARGET)
}

/// Returns the span for a message from the current task.
#[inline]
pub(crate) fn local_span(to: Receiver<'_>, verb: Verb, name: &'static str) -> Span {
    if Level::INFO <= LevelFilter::current() && tracing::dispatcher::get_default(is_chain_full) {
        let span = root_span(to, verb, name);
        span.follows_from(Span::current().id());
        return span;
    }
    message_span!(to, verb, name)
}

fn root_span(to: Receiver<'_>, verb: Verb, name: &'static str) -> Span {
    message_span!(to, verb, name, parent: None)
}

impl Tracing {
    /// Traces end at the node's boundary.
    pub(crate) const LOCAL: Self = Self(None);

    pub(crate) fn across_nodes(write: Box<Write>, read: Box<Read>) -> Self {
        Self(Some(Hooks { write, read, size_warning: Once::new() }))
    }

    /// Returns the span for a peer's message, which came with `context`.
    pub(crate) fn remote_span(&self, to: Receiver<'_>, verb: Verb, name: &'static str, context: &[u8]) -> Span {
        let span = root_span(to, verb, name);
        if let Some(hooks) = self.0.as_ref().filter(|_| !context.is_empty() && !span.is_disabled()) {
            // A peer's context must not end the connection, which other calls share.
            let _ = catch_unwind(AssertUnwindSafe(|| (hooks.read)(&span, context)));
        }
        span
    }

    /// Returns the context to send with a message from the current task, which may be empty.
    pub(crate) fn context(&self, to: Receiver<'_>) -> Vec<u8> {
        let Some(hooks) = &self.0 else { return Vec::new() };
        let context = (hooks.write)(&Span::current());
        if context.len() <= MAX_TRACE_CONTEXT {
            return context;
        }
        hooks.size_warning.call_once(|| {
            let (table, actor) = match to {
                Receiver::Shard { table, .. } => (Some(table), None),
                Receiver::Actor(actor) => (None, Some(actor)),
            };
            let bytes = context.len();
            tracing::warn!(table, actor, bytes, limit = MAX_TRACE_CONTEXT, "a trace context is too large to send");
        });
        Vec::new()
    }
}
