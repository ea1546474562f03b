//! The figures behind the metrics of a sender's calls.

use std::sync::atomic::{AtomicU64, Ordering};

use super::Kind;
use crate::histogram::Histogram;

/// The upper bounds in seconds, from a call within a process to one that waits for a move.
const ASK_BUCKETS: &[f64] =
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

/// This node's calls to one shard table, or to the actors of one name.
pub(crate) struct Calls {
    /// The numbers of failed calls, in the order of [`ERROR_LABELS`].
    errors: [AtomicU64; ERROR_LABELS.len()],
    pub(crate) ask_durations: Histogram,
}

impl Default for Calls {
    fn default() -> Self {
        Self { errors: Default::default(), ask_durations: Histogram::new(ASK_BUCKETS) }
    }
}

impl Calls {
    pub(crate) fn count_error(&self, kind: Kind) {
        if let Some(index) = ERROR_LABELS.iter().position(|(known, _)| *known == kind) {
            self.errors[index].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the label and the count of each kind of error.
    pub(crate) fn errors(&self) -> impl Iterator<Item = (&'static str, &AtomicU64)> {
        ERROR_LABELS.into_iter().map(|(_, label)| label).zip(&self.errors)
    }
}
