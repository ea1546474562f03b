//! Errors from store operations.

use std::time::Duration;

use super::name::StoreName;
use crate::escape::quoted;
use crate::kv::codec::CodecError;
use crate::kv::panic_guard::Panicked;
use crate::kv::value::{TypeMismatch, ValueError};

/// An error from a store operation. The stored value is unchanged unless a variant states otherwise.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The store is unreachable or returned a server error. A write may still have been applied. Retry later.
    #[error("{store} is not available: {reason}")]
    Unavailable {
        /// The store.
        store: StoreName,
        /// The client's error message.
        reason: String,
    },
    /// The store refused the operation, for example because of an ACL or a limit. For a permission error, check the
    /// token or account.
    #[error("{store} refused {operation} of key {}: {reason}", quoted(.key))]
    Refused {
        /// The store.
        store: StoreName,
        /// The refused operation.
        operation: &'static str,
        /// The key.
        key: String,
        /// The store's reason, such as the status and text of its response.
        reason: String,
    },
    /// The value exceeds the store's size limit.
    #[error("the value of key {} has {size} bytes, but {store} accepts at most {limit}", quoted(.key))]
    TooLarge {
        /// The store.
        store: StoreName,
        /// The key.
        key: String,
        /// The encoded size, in bytes.
        size: usize,
        /// The store's limit, or `size - 1` if the store did not report it.
        limit: usize,
    },
    /// The key was deleted from both stores, so a queued write does not recreate it. Only writes that mirror another
    /// store fail with this error.
    #[error("key {} was deleted", quoted(.key))]
    Absent {
        /// The key.
        key: String,
    },
    /// Every attempt conflicted with another writer. Retry the operation.
    #[error("compare-and-swap of key {} conflicted with other writers {attempts} times; try again", quoted(.key))]
    Conflict {
        /// The key.
        key: String,
        /// The number of attempts.
        attempts: u32,
    },
    /// The stored value cannot be decoded and was left unchanged. Repair or delete the key.
    #[error("the stored value of key {} does not decode: {reason}", quoted(.key))]
    Decode {
        /// The key.
        key: String,
        /// The decoder's error message.
        reason: String,
    },
    /// No codec is registered for this key. Register one before using the key.
    #[error("no codec is registered for key {}", quoted(.key))]
    NoCodec {
        /// The key.
        key: String,
    },
    /// The value's type differs from the stored type.
    #[error("key {}: {source}", quoted(.key))]
    Type {
        /// The key.
        key: String,
        /// The mismatch.
        source: TypeMismatch,
    },
    /// The application's codec or value type panicked. The node keeps running. Fix the code that panicked.
    #[error("key {}: {source}", quoted(.key))]
    Panicked {
        /// The key.
        key: String,
        /// The function that panicked and its message.
        source: Panicked,
    },
    /// The node is an observer (`node.observer`), which writes to no store. Write through another node.
    #[error("cannot change key {}: this node is an observer (node.observer) and writes to no store", quoted(.key))]
    #[non_exhaustive]
    ReadOnly {
        /// The key.
        key: String,
    },
    /// The callback aborted with this reason.
    #[error("{0}")]
    Aborted(String),
    /// The store did not respond in time. A write may still have been applied.
    #[error("{store} did not answer within {}", rounded(*.after))]
    Timeout {
        /// The store.
        store: StoreName,
        /// The timeout that elapsed.
        after: Duration,
    },
    /// The node is shutting down, or the actor behind this store died while it handled the operation.
    #[error("the {}store is closed", if *.0 == StoreName::MULTI { String::new() } else { format!("{} ", .0) })]
    Closed(StoreName),
    /// The write was refused, because its value encodes to bytes that do not decode. Change the value or its type.
    #[error(
        "cannot write key {}, because the value would not decode again: {reason}. Check that the type can read \
         its own encoding; common causes are an IP address or UUID inside a tagged enum or a flattened struct, a \
         skipped field without a default, and more than 127 levels of nesting",
        quoted(.key)
    )]
    #[non_exhaustive]
    Unreadable {
        /// The key.
        key: String,
        /// The decoder's error message, with the entry's name if it is known.
        reason: String,
    },
}

/// Formats a timeout in milliseconds or tenths of a second, such as `500ms` or `6.7s`.
fn rounded(timeout: Duration) -> String {
    if timeout < Duration::from_secs(1) {
        format!("{}ms", timeout.as_micros().div_ceil(1000))
    } else {
        format!("{}s", (timeout.as_secs_f64() * 10.0).round() / 10.0)
    }
}

impl StoreError {
    /// Creates a [`StoreError::Unavailable`].
    pub fn unavailable(store: impl Into<StoreName>, reason: impl Into<String>) -> Self {
        Self::Unavailable { store: store.into(), reason: reason.into() }
    }

    /// Creates a [`StoreError::Refused`].
    pub fn refused(
        store: impl Into<StoreName>,
        operation: &'static str,
        key: impl Into<String>,
        reason: impl Into<String>,
    ) -> Self {
        Self::Refused { store: store.into(), operation, key: key.into(), reason: reason.into() }
    }

    /// Creates a [`StoreError::ReadOnly`].
    pub fn read_only(key: impl Into<String>) -> Self {
        Self::ReadOnly { key: key.into() }
    }

    /// Creates a [`StoreError::TooLarge`].
    pub fn too_large(store: impl Into<StoreName>, key: impl Into<String>, size: usize, limit: usize) -> Self {
        Self::TooLarge { store: store.into(), key: key.into(), size, limit }
    }

    /// Creates a [`StoreError::Timeout`].
    pub fn timeout(store: impl Into<StoreName>, after: Duration) -> Self {
        Self::Timeout { store: store.into(), after }
    }

    /// Returns `true` if the store as a whole failed, rather than an operation on one key.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_outage(&self) -> bool {
        matches!(self, Self::Unavailable { .. } | Self::Timeout { .. } | Self::Closed(_))
    }

    /// Returns `true` if the store, or a proxy in front of it, rejected a request to limit its load. Every client
    /// reports that in its reason: as HTTP status 429 or 503, or in etcd's words.
    #[doc(hidden)]
    #[must_use]
    pub fn is_overload(&self) -> bool {
        let Self::Unavailable { reason, .. } = self else { return false };
        let is_status = |word: &str| matches!(word.trim_matches(['(', ')', ':', ',']), "429" | "503");
        reason.split(' ').any(is_status) || reason.to_ascii_lowercase().contains("too many requests")
    }

    /// Converts an error from joining or comparing two values of `key`.
    #[doc(hidden)]
    pub fn of_value(key: &str, error: ValueError) -> Self {
        let key = key.to_owned();
        match error {
            ValueError::Type(source) => Self::Type { key, source },
            ValueError::Panicked(source) => Self::Panicked { key, source },
        }
    }

    /// Converts an encoding error into a type mismatch, or into a panic error if the codec panicked.
    pub fn of_encoding(key: &str, error: &CodecError) -> Self {
        Self::of_value(key, error.panicked().cloned().map_or(ValueError::Type(TypeMismatch), ValueError::Panicked))
    }

    /// Converts an error from decoding the bytes that were about to be written to `key`.
    #[doc(hidden)]
    pub fn of_write_check(key: &str, error: &CodecError) -> Self {
        match Self::of_decoding(key, error.clone()) {
            Self::Decode { key, reason } => Self::Unreadable { key, reason },
            panicked => panicked,
        }
    }

    /// Converts an error from decoding the stored bytes of `key`.
    pub fn of_decoding(key: &str, error: CodecError) -> Self {
        let key = key.to_owned();
        match error.panicked().cloned() {
            Some(source) => Self::Panicked { key, source },
            None => Self::Decode { key, reason: error.reason },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overload_is_recognised_by_its_status_and_not_by_a_key_or_port() {
        let is_overload = |reason| StoreError::unavailable(StoreName::CONSUL, reason).is_overload();
        assert!(is_overload("503 Service Unavailable: later"));
        assert!(is_overload("mapped from HTTP status code 429"));
        assert!(is_overload("etcdserver: too many requests"));
        assert!(!is_overload("500 Internal Server Error: failed (write of \"429\")"));
        assert!(!is_overload("cannot connect to consul:503"));
    }
}
