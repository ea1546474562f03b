//! The traits that an application implements, and the keys of its rows.

use std::fmt::{self, Debug, Display};
use std::sync::Arc;
use std::time::SystemTime;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::any_store::AnyStore;
use super::typed_store::Typed;
use crate::ring::key_hash;
use crate::wording::shorten;

/// Follows the name of a group in a key. No UTF-8 text contains this byte or the next.
const GROUP_END: u8 = 0xfe;

/// The identity of a row within its tenant.
///
/// It consists of a ring key, which chooses the replicas, and a name. Keys sort as their [bytes](Self::as_bytes) do.
/// The default is the lowest key.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RowKey(#[serde(with = "serde_bytes")] Vec<u8>);

impl RowKey {
    /// Returns the key of the row with this name.
    pub fn new(name: impl AsRef<[u8]>) -> Self {
        let name = name.as_ref();
        Self([&key_hash(name).to_be_bytes(), name].concat())
    }

    /// Returns the key of a row in a group, such as a line in a log stream. The rows of a group have the same replicas,
    /// and sort by their names.
    pub fn in_group(group: &str, name: impl AsRef<[u8]>) -> Self {
        let mut key = Self::new(group);
        key.0.push(GROUP_END);
        key.0.extend_from_slice(name.as_ref());
        key
    }

    /// Returns the key that has these [bytes](Self::as_bytes).
    pub fn from_bytes(bytes: impl Into<Vec<u8>>) -> Self {
        Self(bytes.into())
    }

    /// Returns the bytes under which a store keeps the row. They are the same in every release.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the lowest key that has this ring key.
    pub(crate) fn first_of(ring_key: u32) -> Self {
        let bytes = ring_key.to_be_bytes();
        let length = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        Self(bytes[..length].to_vec())
    }

    /// Returns the lowest key above all rows of a group.
    pub(crate) fn after_group(group: &str) -> Self {
        let mut key = Self::new(group);
        key.0.push(GROUP_END + 1);
        key
    }

    /// Returns the lowest key above this one.
    pub(crate) fn successor(&self) -> Self {
        Self([&self.0[..], &[0]].concat())
    }

    /// Returns whether this is the lowest key above `other`.
    pub(crate) fn follows(&self, other: &Self) -> bool {
        self.0.strip_suffix(&[0]) == Some(&other.0)
    }

    /// Returns the first four bytes. Zeros fill up a shorter key, so that ring keys have the order of their keys.
    pub(crate) fn ring_key(&self) -> u32 {
        u32::from_be_bytes(std::array::from_fn(|index| self.0.get(index).copied().unwrap_or(0)))
    }
}

impl Display for RowKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.0.get(size_of::<u32>()..).unwrap_or_default();
        let group_end = name.iter().position(|byte| *byte == GROUP_END);
        match group_end.filter(|end| key_hash(&name[..*end]) == self.ring_key()) {
            Some(end) => write!(f, "{} in group {}", quoted(&name[end + 1..]), quoted(&name[..end])),
            None => f.write_str(&quoted(name)),
        }
    }
}

/// Shows a name as text, or in hexadecimal if it is binary.
fn quoted(name: &[u8]) -> String {
    match str::from_utf8(name).ok().filter(|text| !text.contains('\0')) {
        Some(text) => format!("{:?}", shorten(text, 100)),
        None => format!("0x{}", shorten(&hex::encode(name), 100)),
    }
}

impl Debug for RowKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RowKey({:08x}, {self})", self.ring_key())
    }
}

/// A row that can merge with another version of itself. It travels as CBOR, in at most 1 MiB.
///
/// A deletion is a version of its row: store it, and hide it after a read.
pub trait Row: Serialize + DeserializeOwned + Send + 'static {
    /// Returns the key, of at most 1,024 bytes. All versions of a row have the same key.
    fn key(&self) -> RowKey;

    /// Merges another version into this one.
    ///
    /// Versions arrive in any order and more than once, so the result must not depend on their order or repetition. To
    /// keep the highest version, break ties by comparing the content.
    fn merge(&mut self, other: Self);

    /// Returns the time after which reads omit the row, and the replicas remove it. Default: never.
    ///
    /// A version must not expire before those that it replaces, or they can reappear until their own expiry.
    fn expires_at(&self) -> Option<SystemTime> {
        None
    }
}

/// A stored row that cannot be decoded. Reads then rely on the other replicas, and a repair replaces it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreadableRow {
    /// The key under which the row is stored.
    pub key: RowKey,
    /// The decoder's error.
    pub reason: String,
}

/// A row that [`RowStore::scan`] has found.
pub type ScannedRow<R> = Result<R, UnreadableRow>;

/// The storage of one instance's rows. `DiskStore` is one; implement this trait to use your own database instead.
///
/// The methods run side by side, so a store can share one sync among several calls. They must not block their thread.
pub trait RowStore: Send + Sync + 'static {
    /// The type of the rows.
    type Row: Row;
    /// A failure of the storage.
    type Error: Display;

    /// Merges each row with the stored version of its key, and returns when the results are on disk.
    ///
    /// Concurrent calls for one key must not lose a version. A stored row that cannot be decoded is replaced.
    fn merge(&self, tenant: &str, rows: Vec<Self::Row>) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Returns up to `limit` rows in the order of their keys, beginning with the first key that is not below `from`.
    /// The result is empty only if there is no such row.
    ///
    /// Return only versions that are on disk, because another instance may then remove its copy.
    fn scan(
        &self,
        tenant: &str,
        from: &RowKey,
        limit: usize,
    ) -> impl Future<Output = Result<Vec<ScannedRow<Self::Row>>, Self::Error>> + Send;

    /// Removes the rows with these keys.
    fn remove(&self, tenant: &str, keys: Vec<RowKey>) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Returns up to `limit` of the tenants that have rows, in the order of their bytes, beginning with the first above
    /// `after`. The result is empty only if there is no such tenant. It may include tenants whose rows were removed.
    fn tenants(&self, after: &str, limit: usize) -> impl Future<Output = Result<Vec<String>, Self::Error>> + Send;

    /// Returns the bytes of the last [`save_record`](Self::save_record), or `None` if there was none.
    fn load_record(&self) -> impl Future<Output = Result<Option<Vec<u8>>, Self::Error>> + Send;

    /// Replaces the record atomically, and returns when it is on disk.
    ///
    /// The record says that this disk has its rows. Keep it in the same file or database, so that it is lost with them.
    fn save_record(&self, record: Vec<u8>) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Returns the interface that a node calls. The included store has its own, which keeps rows encoded.
    #[doc(hidden)]
    fn into_any_store(self) -> Arc<dyn AnyStore>
    where
        Self: Sized,
    {
        Arc::new(Typed::new(self))
    }
}
