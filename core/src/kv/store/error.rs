//! Why an operation on a store failed.

use std::time::Duration;

use super::kind::StoreKind;
use crate::kv::codec::CodecError;
use crate::kv::fault::Panicked;
use crate::kv::value::{TypeMismatch, ValueError};

/// Why a store operation failed. Unless a variant says otherwise, the stored value was not changed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The store cannot be reached or answered with a server error. A write may still have happened. Try again later.
    #[error("{store} is not available: {reason}")]
    Unavailable {
        /// Which store.
        store: StoreKind,
        /// What happened, in the words of the client.
        reason: String,
    },
    /// The store refuses us (permission, ACL). Check the token or the account.
    #[error("{store} refused {operation} of key {key:?}: {reason}")]
    Refused {
        /// Which store.
        store: StoreKind,
        /// What we tried.
        operation: &'static str,
        /// On which key.
        key: String,
        /// Status and text of the answer.
        reason: String,
    },
    /// The value is larger than the store takes.
    #[error("the value of key {key:?} has {size} bytes, but {store} takes at most {limit}")]
    TooLarge {
        /// Which store.
        store: StoreKind,
        /// Which key.
        key: String,
        /// Encoded size.
        size: usize,
        /// The store's limit; one byte less than `size` when the store did not say it.
        limit: usize,
    },
    /// The key is not there, nor in the store that it would be brought from: somebody deleted it, and it is not created
    /// again by what had waited. Only a mirror that writes what another store has ends so.
    #[error("key {key:?} was deleted")]
    Absent {
        /// Which key.
        key: String,
    },
    /// Others wrote in between each time. Try again.
    #[error("compare-and-swap of key {key:?} conflicted with other writers {attempts} times; try again")]
    Conflict {
        /// Which key.
        key: String,
        /// How often it was tried.
        attempts: u32,
    },
    /// What is stored does not decode. It is left as it is; repair or delete the key.
    #[error("the stored value of key {key:?} does not decode: {reason}")]
    Decode {
        /// Which key.
        key: String,
        /// What the decoder said.
        reason: String,
    },
    /// No codec is registered for this key. Register one before using the key.
    #[error("no codec is registered for key {key:?}")]
    NoCodec {
        /// Which key.
        key: String,
    },
    /// The value is of another type than what is stored.
    #[error("key {key:?}: {source}")]
    Type {
        /// Which key.
        key: String,
        /// The mismatch.
        source: TypeMismatch,
    },
    /// Code of the application panicked over the value: of its codec, or of its type. The node is unharmed; mend that
    /// code.
    #[error("key {key:?}: {source}")]
    Panicked {
        /// Which key.
        key: String,
        /// What panicked, and with which message.
        source: Panicked,
    },
    /// The callback gave up.
    #[error("{0}")]
    Aborted(String),
    /// No answer in time. A write may still have happened.
    #[error("{store} did not answer within {}", humantime::format_duration(*.after))]
    Timeout {
        /// Which store.
        store: StoreKind,
        /// How long we waited.
        after: Duration,
    },
    /// The node is shutting down, or the actor behind this store died while it handled the operation.
    #[error("the {0} store is closed")]
    Closed(StoreKind),
}

impl StoreError {
    /// Two values of a key did not go together.
    pub fn of_value(key: &str, error: ValueError) -> Self {
        let key = key.to_owned();
        match error {
            ValueError::Type(source) => Self::Type { key, source },
            ValueError::Panicked(source) => Self::Panicked { key, source },
        }
    }

    /// A value could not be encoded: it is of another type than its codec's.
    pub fn of_encoding(key: &str, error: &CodecError) -> Self {
        Self::of_value(key, error.panicked().cloned().map_or(ValueError::Type(TypeMismatch), ValueError::Panicked))
    }

    /// Stored bytes could not be decoded.
    pub fn of_decoding(key: &str, error: CodecError) -> Self {
        let key = key.to_owned();
        match error.panicked().cloned() {
            Some(source) => Self::Panicked { key, source },
            None => Self::Decode { key, reason: error.reason },
        }
    }
}
