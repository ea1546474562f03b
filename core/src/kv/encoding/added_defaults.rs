//! A mode for comparing stored data of format 4 and earlier (see `docs/upgrades.md`).
//!
//! Its writers decoded each entry into their own type, and stored the result with the original timestamp. One store may
//! therefore hold an entry, and the other a copy of it in which defaults were filled in.

use std::cell::Cell;

use super::scoped::with_value;

thread_local! {
    static ARE_IGNORED: Cell<bool> = const { Cell::new(false) };
}

/// Calls `f`. During the call, an entry equals a copy in which this node's defaults were filled in.
///
/// That copy wins every merge, so an attempt to make it equal to its original would be undone and repeated.
pub(crate) fn ignoring_added_defaults<R>(f: impl FnOnce() -> R) -> R {
    with_value(&ARE_IGNORED, true, f)
}

pub(in crate::kv) fn are_ignored() -> bool {
    ARE_IGNORED.get()
}
