//! The figures behind the metrics of messages.

use std::sync::atomic::AtomicU64;

use super::Kind;
use crate::actors::messages::mailbox::Traffic;
use crate::actors::sharding::table::Table;
use crate::histogram::HistogramSnapshot;

impl Table {
    pub(crate) fn count_error(&self, kind: Kind) {
        if let Some(exchange) = self.messages.get() {
            exchange.calls.count_error(kind);
        }
    }

    /// Returns the label and the count of each kind of error.
    pub(crate) fn errors(&self) -> impl Iterator<Item = (&'static str, &AtomicU64)> {
        self.messages.get().into_iter().flat_map(|exchange| exchange.calls.errors())
    }

    pub(crate) fn ask_durations(&self) -> Option<HistogramSnapshot> {
        Some(self.messages.get()?.calls.ask_durations.snapshot())
    }

    pub(crate) fn traffic(&self) -> impl Iterator<Item = Traffic> {
        self.messages.get().into_iter().flat_map(|exchange| exchange.mailboxes.iter()).map(|mailbox| mailbox.traffic())
    }
}
