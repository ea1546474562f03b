//! The figures behind the metrics of messages.

use std::sync::atomic::{AtomicU64, Ordering};

use super::Kind;
use crate::actors::messages::mailbox::Traffic;
use crate::actors::sharding::table::Table;
use crate::histogram::HistogramSnapshot;

/// The upper bounds in seconds, from a call within a process to one that waits for a move.
pub(super) const ASK_BUCKETS: &[f64] =
    &[0.000_025, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 2.5, 10.0];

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

    pub(crate) fn ask_durations(&self) -> Option<HistogramSnapshot> {
        Some(self.messages.get()?.ask_durations.snapshot())
    }

    pub(crate) fn traffic(&self) -> impl Iterator<Item = Traffic> {
        self.messages.get().into_iter().flat_map(|exchange| exchange.mailboxes.iter()).map(|mailbox| mailbox.traffic())
    }
}
