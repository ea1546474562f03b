//! Constructors for the etcd store's errors.

use annulus_core::kv::{StoreError, StoreName};

/// Returns the error for unreachable servers or an unusable configuration.
pub(super) fn unavailable(reason: impl Into<String>) -> StoreError {
    StoreError::Unavailable { store: StoreName::ETCD, reason: reason.into() }
}

/// Returns the error for a response that is not valid for its request.
pub(super) fn malformed(what: &str) -> StoreError {
    unavailable(format!("invalid response: {what}"))
}
