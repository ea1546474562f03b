//! Sets a thread-local variable for the duration of a call.

use std::cell::Cell;
use std::thread::LocalKey;

/// Calls `f` while `variable` holds `value`. Restores the previous value even if `f` panics.
pub(super) fn with_value<T: Default, R>(variable: &'static LocalKey<Cell<T>>, value: T, f: impl FnOnce() -> R) -> R {
    let _restore = Restore { variable, previous: variable.replace(value) };
    f()
}

struct Restore<T: Default + 'static> {
    variable: &'static LocalKey<Cell<T>>,
    previous: T,
}

impl<T: Default> Drop for Restore<T> {
    fn drop(&mut self) {
        self.variable.set(std::mem::take(&mut self.previous));
    }
}
