//! A value that stays encoded until it is used.

use std::sync::{Arc, LazyLock, OnceLock};

use bytes::Bytes;

use super::Value;
use crate::kv::codec::{Codec as _, Route};
use crate::kv::pair::KeyValuePair;

/// An encoded pair whose value is known to decode, and has neither tombstones nor undecodable entries.
pub(crate) struct EncodedValue {
    pub(crate) route: Arc<Route>,
    pair: Box<[u8]>,
    decoded: OnceLock<Value>,
}

/// Lends the bytes of a pair.
struct SharedPair(Arc<EncodedValue>);

impl AsRef<[u8]> for SharedPair {
    fn as_ref(&self) -> &[u8] {
        &self.0.pair
    }
}

impl EncodedValue {
    pub(crate) fn new(route: Arc<Route>, pair: &[u8]) -> Arc<Self> {
        Arc::new(Self { route, pair: pair.into(), decoded: OnceLock::new() })
    }

    /// Returns the pair without copying it.
    pub(crate) fn pair(self: &Arc<Self>) -> Bytes {
        Bytes::from_owner(SharedPair(self.clone()))
    }

    /// Returns the value, and keeps it for later calls.
    #[inline]
    pub(super) fn decoded(self: &Arc<Self>) -> &Value {
        self.decoded.get().unwrap_or_else(|| self.decode())
    }

    /// A failure is not kept, so the next use tries again.
    #[cold]
    fn decode(self: &Arc<Self>) -> &Value {
        static UNREADABLE: LazyLock<Value> = LazyLock::new(Value::unreadable);

        let Ok(pair) = KeyValuePair::from_bytes(self.pair()) else { return &UNREADABLE };
        match self.route.clone().for_key(&pair.key).decode(&pair.value) {
            Ok(value) => self.decoded.get_or_init(|| value),
            Err(_) => &UNREADABLE,
        }
    }
}
