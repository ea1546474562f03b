//! The figures behind the metrics of messages.

use std::sync::atomic::{AtomicU64, Ordering};

use super::Kind;
use crate::actors::sharding::table::Table;

const ERROR_LABELS: [(Kind, &str); 12] = [
    (Kind::Unavailable, "unavailable"),
    (Kind::UnknownMessage, "unknown_message"),
    (Kind::Encoding, "encoding"),
    (Kind::TooLarge, "too_large"),
    (Kind::Full, "full"),
    (Kind::Unsupported, "unsupported"),
    (Kind::Refused, "refused"),
    (Kind::Closed, "closed"),
    (Kind::Timeout, "timeout"),
    (Kind::Interrupted, "interrupted"),
    (Kind::BadReply, "bad_reply"),
    (Kind::UnknownShard, "unknown_shard"),
];

/// The numbers of failed calls, in the order of [`ERROR_LABELS`].
pub(super) type ErrorCounts = [AtomicU64; ERROR_LABELS.len()];

/// One shard's figures on this node.
pub(crate) struct Traffic {
    pub(crate) shard: u32,
    pub(crate) is_running: bool,
    /// The messages that all runs have begun to handle.
    pub(crate) handled: u64,
    /// The number and the size of the queued and the unfinished messages.
    pub(crate) messages: usize,
    pub(crate) bytes: usize,
    pub(crate) state_bytes: usize,
}

impl Table {
    pub(crate) fn count_error(&self, kind: Kind) {
        let index = ERROR_LABELS.iter().position(|(known, _)| *known == kind);
        if let Some((exchange, index)) = self.messages.get().zip(index) {
            exchange.errors[index].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the label and the count of each kind of error.
    pub(crate) fn errors(&self) -> impl Iterator<Item = (&'static str, &AtomicU64)> {
        let counts = self.messages.get().into_iter().flat_map(|exchange| &exchange.errors);
        ERROR_LABELS.into_iter().map(|(_, label)| label).zip(counts)
    }

    pub(crate) fn traffic(&self) -> impl Iterator<Item = Traffic> {
        self.messages.get().into_iter().flat_map(|exchange| exchange.mailboxes.iter()).map(|mailbox| mailbox.traffic())
    }
}
