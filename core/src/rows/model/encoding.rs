//! Turns the application's rows into bytes, so that the procedures need not know their type.

use std::hash::Hasher as _;
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use serde_cbor::Value;
use siphasher::sip::SipHasher13;

use super::row::{Row, RowKey, ScannedRow, UnreadableRow};
use crate::payload::{from_payload, to_payload};

/// The maximum size of an encoded row that is written, in bytes.
pub const MAX_ROW: usize = 1 << 20;

/// The size to which a client may make a row grow in the included store, in bytes. Larger rows travel in pieces.
pub const MAX_GROWN_ROW: usize = 4 << 20;

/// The maximum size of an encoded row that is read or copied, in bytes.
pub const MAX_STORED_ROW: usize = 1 << 30;

/// The maximum length of a key or of a tenant's name, in bytes.
pub const MAX_NAME: usize = 1024;

/// An encoded row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub(crate) key: RowKey,
    /// Empty if the receiver must fetch the row in pieces.
    #[serde(with = "serde_bytes")]
    pub(crate) bytes: Vec<u8>,
    /// Since the Unix epoch. Only the node that has read the row from its store knows it.
    #[serde(skip)]
    pub(crate) expiry: Option<Duration>,
}

impl Entry {
    /// Encodes a row in at most `max_bytes`.
    pub fn encode(row: &impl Row, max_bytes: usize) -> ScannedRow<Self> {
        let key = row.key();
        let reason = match to_payload(row) {
            Ok(bytes) if bytes.len() <= max_bytes => return Ok(Self { key, bytes, expiry: expiry(row) }),
            Ok(bytes) => format!("it has {} bytes, more than the limit of {max_bytes}", bytes.len()),
            Err(error) => format!("it cannot be encoded: {error}"),
        };
        Err(UnreadableRow { key, reason })
    }

    /// Returns the row's key.
    #[must_use]
    pub const fn key(&self) -> &RowKey {
        &self.key
    }

    /// Decodes a row in order to store it. Fails if this version of the application would store something else.
    pub fn decode_whole<R: Row>(&self) -> Result<R, String> {
        let row: R = from_payload(&self.bytes).map_err(|error| format!("it cannot be decoded: {error}"))?;
        if row.key() != self.key {
            return Err(format!("this version of the program gives it the key {}", row.key()));
        }
        let kept = to_payload(&row)?;
        if kept != self.bytes && !has_fields_of(&from_payload(&kept)?, &from_payload(&self.bytes)?) {
            return Err("it has a field that this version of the program would drop".to_owned());
        }
        Ok(row)
    }

    /// Leaves out the bytes of a row that is too large for a message.
    pub(crate) fn fit_into_message(&mut self) {
        if self.bytes.len() > MAX_GROWN_ROW {
            self.bytes = Vec::new();
        }
    }

    pub(crate) fn size(&self) -> usize {
        self.key.as_bytes().len() + self.bytes.len()
    }

    pub(crate) fn has_expired(&self, cutoff: Duration) -> bool {
        self.expiry.is_some_and(|expiry| expiry <= cutoff)
    }

    /// Returns a hash that does not depend on the order of a map's entries. Each message has another salt, so that no
    /// collision lasts.
    pub fn digest(&self, tenant: &str, salt: u64) -> u64 {
        let sorted = from_payload::<Value>(&self.bytes).and_then(|value| to_payload(&value));
        hash(tenant, sorted.as_ref().unwrap_or(&self.bytes), salt)
    }

    /// Returns a hash of the bytes as they are. All replicas get the same bytes from one put.
    #[must_use]
    pub fn fingerprint(&self, tenant: &str) -> u64 {
        hash(tenant, &self.bytes, 0)
    }
}

fn hash(tenant: &str, bytes: &[u8], salt: u64) -> u64 {
    let mut hasher = SipHasher13::new_with_keys(salt, tenant.len() as u64);
    hasher.write(tenant.as_bytes());
    hasher.write(bytes);
    hasher.finish()
}

/// Returns a row's expiry, since the Unix epoch.
pub(crate) fn expiry(row: &impl Row) -> Option<Duration> {
    row.expires_at().map(|time| time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// Returns the key of a row that a scan has found.
pub(crate) const fn key_of(scanned: &ScannedRow<Entry>) -> &RowKey {
    match scanned {
        Ok(entry) => &entry.key,
        Err(unreadable) => &unreadable.key,
    }
}

/// Returns whether `kept` has every field of `sent` that is not null, at any depth.
fn has_fields_of(kept: &Value, sent: &Value) -> bool {
    match (kept, sent) {
        (Value::Map(kept), Value::Map(sent)) => sent.iter().all(|(name, sent)| match kept.get(name) {
            Some(kept) => has_fields_of(kept, sent),
            None => *sent == Value::Null,
        }),
        // The items of a set can have another order.
        (Value::Array(kept), Value::Array(sent)) => sent
            .iter()
            .enumerate()
            .all(|(index, sent)| kept.get(index).into_iter().chain(kept).any(|kept| has_fields_of(kept, sent))),
        _ => true,
    }
}
