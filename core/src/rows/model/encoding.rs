//! Turns the application's rows into bytes, so that the procedures need not know their type.

use std::hash::Hasher as _;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_cbor::Value;
use siphasher::sip::SipHasher13;

use super::message::Failure;
use super::row::{Row, RowKey, RowStore, ScannedRow, UnreadableRow};
use crate::payload::{from_payload, to_payload};

/// The maximum size of an encoded row that is written, in bytes.
pub const MAX_ROW: usize = 1 << 20;

/// The maximum size of an encoded row that is read or copied, in bytes. Merging can make a row grow.
const MAX_MERGED_ROW: usize = 4 << 20;

/// The maximum length of a key or of a tenant's name, in bytes.
pub const MAX_NAME: usize = 1024;

/// An encoded row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub(crate) key: RowKey,
    #[serde(with = "serde_bytes")]
    pub(crate) bytes: Vec<u8>,
    /// Since the Unix epoch. Only the node that has encoded the row knows it.
    #[serde(skip)]
    expiry: Option<Duration>,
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

    /// Decodes a row in order to store it. Fails if this version of the application would store something else.
    pub fn decode_whole<R: Row>(&self) -> Result<R, String> {
        let row: R = from_payload(&self.bytes)?;
        if row.key() != self.key {
            return Err(format!("this version of the program gives it the key {}", row.key()));
        }
        let kept = to_payload(&row)?;
        if kept != self.bytes && !has_fields_of(&from_payload(&kept)?, &from_payload(&self.bytes)?) {
            return Err("it has a field that this version of the program would drop".to_owned());
        }
        Ok(row)
    }

    pub(crate) fn has_expired(&self, cutoff: Duration) -> bool {
        self.expiry.is_some_and(|expiry| expiry <= cutoff)
    }

    /// Returns a hash that does not depend on the order of a map's entries. Each message has another salt, so that no
    /// collision lasts.
    pub fn digest(&self, tenant: &str, salt: u64) -> u64 {
        let sorted = from_payload::<Value>(&self.bytes).and_then(|value| to_payload(&value));
        let mut hasher = SipHasher13::new_with_keys(salt, tenant.len() as u64);
        hasher.write(tenant.as_bytes());
        hasher.write(sorted.as_ref().unwrap_or(&self.bytes));
        hasher.finish()
    }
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

/// A [`RowStore`] of any type. The methods are those of that trait.
#[allow(missing_docs)]
pub trait AnyStore: Send + Sync {
    /// Stores the other rows even if one cannot be decoded.
    fn merge<'a>(&'a self, tenant: &'a str, rows: &'a [Entry]) -> BoxFuture<'a, Result<(), Failure>>;
    fn scan<'a>(
        &'a self,
        tenant: &'a str,
        from: &'a RowKey,
        limit: usize,
    ) -> BoxFuture<'a, Result<Vec<ScannedRow<Entry>>, Failure>>;
    fn remove<'a>(&'a self, tenant: &'a str, keys: Vec<RowKey>) -> BoxFuture<'a, Result<(), Failure>>;
    fn tenants<'a>(&'a self, after: &'a str, limit: usize) -> BoxFuture<'a, Result<Vec<String>, Failure>>;
    fn load_record(&self) -> BoxFuture<'_, Result<Option<Vec<u8>>, Failure>>;
    fn save_record(&self, record: Vec<u8>) -> BoxFuture<'_, Result<(), Failure>>;
}

/// Makes a [`RowStore`] an [`AnyStore`].
pub struct Typed<S>(pub S);

impl<S: RowStore> AnyStore for Typed<S> {
    fn merge<'a>(&'a self, tenant: &'a str, rows: &'a [Entry]) -> BoxFuture<'a, Result<(), Failure>> {
        let merged = async move {
            let mut decoded = Vec::with_capacity(rows.len());
            let mut outcome = Ok(());
            for entry in rows {
                match entry.decode_whole() {
                    Ok(row) => decoded.push(row),
                    Err(reason) => outcome = Err(Failure::bad_row(tenant, &entry.key, &reason)),
                }
            }
            if !decoded.is_empty() {
                self.0.merge(tenant, decoded).await.map_err(Failure::store)?;
            }
            outcome
        };
        merged.boxed()
    }

    fn scan<'a>(
        &'a self,
        tenant: &'a str,
        from: &'a RowKey,
        limit: usize,
    ) -> BoxFuture<'a, Result<Vec<ScannedRow<Entry>>, Failure>> {
        let scanned = async move {
            let rows = self.0.scan(tenant, from, limit).await.map_err(Failure::store)?;
            Ok(rows.into_iter().map(|row| Entry::encode(&row?, MAX_MERGED_ROW)).collect())
        };
        scanned.boxed()
    }

    fn remove<'a>(&'a self, tenant: &'a str, keys: Vec<RowKey>) -> BoxFuture<'a, Result<(), Failure>> {
        async move { self.0.remove(tenant, keys).await.map_err(Failure::store) }.boxed()
    }

    fn tenants<'a>(&'a self, after: &'a str, limit: usize) -> BoxFuture<'a, Result<Vec<String>, Failure>> {
        async move { self.0.tenants(after, limit).await.map_err(Failure::store) }.boxed()
    }

    fn load_record(&self) -> BoxFuture<'_, Result<Option<Vec<u8>>, Failure>> {
        async move { self.0.load_record().await.map_err(Failure::store) }.boxed()
    }

    fn save_record(&self, record: Vec<u8>) -> BoxFuture<'_, Result<(), Failure>> {
        async move { self.0.save_record(record).await.map_err(Failure::store) }.boxed()
    }
}
