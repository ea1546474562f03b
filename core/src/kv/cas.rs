//! The callbacks and results of a compare-and-swap.

use futures_core::future::BoxFuture;

use super::value::Value;

/// The result of a compare-and-swap callback.
#[derive(Clone, Debug)]
pub enum CasAction {
    /// Store this value. Entries that were in the callback's input but are missing here are removed.
    Write(Value),
    /// Join this delta into the callback's input. It never removes or reverts an entry. As with
    /// [`Store::join`](super::Store::join), the returned version may be a lower bound.
    Join(Value),
    /// Leave the stored value as it is; the operation succeeds.
    Keep,
    /// Abort; the operation fails with [`StoreError::Aborted`](super::StoreError::Aborted).
    Abort(String),
}

/// A compare-and-swap callback. It may be called several times, each time with the current value.
pub type CasFn = Box<dyn FnMut(Option<&Value>) -> CasAction + Send>;

/// An asynchronous compare-and-swap callback. The store calls it with the current value and awaits the result. It may
/// be called several times, and the store drops a future whose result it no longer needs.
pub type Decide = Box<dyn FnMut(Option<Value>) -> BoxFuture<'static, CasAction> + Send>;

/// The result of a successful compare-and-swap or join.
#[derive(Clone, Debug)]
pub enum CasOutcome {
    /// The store acknowledged the write.
    Written {
        /// The change relative to the callback's input.
        delta: Value,
        /// The entry's version after the write. A join or a ring heartbeat may return a lower bound if the exact
        /// version would cost another request.
        version: u64,
    },
    /// The callback kept the value or wrote an identical one. This is a success.
    Unchanged,
}
