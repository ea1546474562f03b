//! Modes in which values agree with those of members that run release 0.1.2 or earlier.
//!
//! Such a member decodes each entry into its own type, and gossips the result with the original timestamp. It rejects a
//! whole value if one entry does not decode.

use std::cell::Cell;

use super::scoped::with_value;

thread_local! {
    static IS_ON: Cell<bool> = const { Cell::new(false) };
    static IGNORES_DEFAULTS: Cell<bool> = const { Cell::new(false) };
}

/// Calls `f`. If such members are `present`, last-writer-wins maps behave differently during the call:
///
/// - They encode only the entries and fields that such a member would keep if it had this node's types.
/// - They break a tie as that member would, if the winner is exactly of this node's type.
pub(in crate::kv) fn beside_earlier_releases<R>(present: bool, f: impl FnOnce() -> R) -> R {
    with_value(&IS_ON, present, f)
}

pub(in crate::kv) fn is_on() -> bool {
    IS_ON.get()
}

/// Calls `f`. During the call, an entry equals a copy in which such a member has filled in this node's defaults.
///
/// That copy wins every merge, so an attempt to make it equal to its original would be undone and repeated.
pub(crate) fn ignoring_added_defaults<R>(f: impl FnOnce() -> R) -> R {
    with_value(&IGNORES_DEFAULTS, true, f)
}

pub(in crate::kv) fn ignores_added_defaults() -> bool {
    IGNORES_DEFAULTS.get()
}
