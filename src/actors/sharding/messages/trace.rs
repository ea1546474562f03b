//! The span of a message, and the context that links it to a caller on another node.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;

use annulus_core::sharding::frame::MAX_TRACE_CONTEXT;
use tracing::Span;

use crate::actors::sharding::table::Table;

type Write = dyn Fn(&Span) -> Vec<u8> + Send + Sync;
type Read = dyn Fn(&Span, &[u8]) + Send + Sync;

/// The application's functions that carry a span's context between nodes.
pub(crate) struct TraceHooks {
    write: Box<Write>,
    read: Box<Read>,
    size_warning: Once,
}

impl TraceHooks {
    pub(crate) fn new(write: Box<Write>, read: Box<Read>) -> Self {
        Self { write, read, size_warning: Once::new() }
    }
}

impl fmt::Debug for TraceHooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TraceHooks").finish_non_exhaustive()
    }
}

impl Table {
    /// Returns the span for a message from the current task.
    #[inline]
    pub(super) fn local_span(&self, shard: u32, name: &'static str) -> Span {
        tracing::info_span!(target: "annulus::message", "shard_message", table = self.name, shard, name)
    }

    /// Returns the span for a peer's message, which came with `context`.
    pub(super) fn remote_span(&self, shard: u32, name: &'static str, context: &[u8]) -> Span {
        let span = tracing::info_span!(target: "annulus::message", parent: None, "shard_message", table = self.name, shard, name);
        if let Some(hooks) = self.trace_hooks().filter(|_| !context.is_empty() && !span.is_disabled()) {
            // A peer's context must not end the connection, which other calls share.
            let _ = catch_unwind(AssertUnwindSafe(|| (hooks.read)(&span, context)));
        }
        span
    }

    /// Returns the context to send with a message from the current task, which may be empty.
    pub(super) fn trace_context(&self) -> Vec<u8> {
        let Some(hooks) = self.trace_hooks() else { return Vec::new() };
        let context = (hooks.write)(&Span::current());
        if context.len() <= MAX_TRACE_CONTEXT {
            return context;
        }
        hooks.size_warning.call_once(|| {
            let bytes = context.len();
            tracing::warn!(table = self.name, bytes, limit = MAX_TRACE_CONTEXT, "a trace context is too large to send");
        });
        Vec::new()
    }

    fn trace_hooks(&self) -> Option<&TraceHooks> {
        self.messages.get()?.settings.trace_hooks.as_ref()
    }
}
