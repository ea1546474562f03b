//! The logic of the included store: where a row lies, how versions merge, and which writes are refused.
//!
//! It runs on the [`Tables`] of a storage engine, or on a twin of them in memory.

mod keys;
pub mod log;
pub mod reading;
pub mod writing;

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

pub use self::keys::{notes_slot, record_slot};
use super::model::any_store::Origin;

/// The number of tables. An engine frees space by rewriting one table, and so needs only that much spare room.
pub const TABLES: usize = 16;

/// No key of the store begins with this byte, so an engine can keep its own entries there.
pub const ENGINE_PREFIX: u8 = 0xff;

/// A key within one of the tables.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot {
    /// A number below [`TABLES`].
    pub table: usize,
    /// The key.
    pub key: Vec<u8>,
}

impl Slot {
    /// Returns whether this is the place of an entry of the log.
    #[must_use]
    pub fn is_in_log(&self) -> bool {
        self.key.first() == Some(&keys::LOG_PREFIX)
    }
}

/// Gets a stored key and its value, and says whether it wants the next.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// Changes that take effect together.
#[derive(Default)]
pub struct Batch {
    /// The new values. `None` removes a key.
    pub values: BTreeMap<Slot, Option<Vec<u8>>>,
    /// The size of the new keys and values.
    pub bytes: u64,
    /// For each table, the size of the keys and values that this batch replaces or removes.
    pub obsolete_bytes: [u64; TABLES],
}

impl Batch {
    /// Sets or removes a value. `stored_size` is the size of the one that it replaces.
    fn set(&mut self, slot: Slot, value: Option<Vec<u8>>, stored_size: Option<usize>) {
        self.bytes += (slot.key.len() + value.as_ref().map_or(0, Vec::len)) as u64;
        self.obsolete_bytes[slot.table] += stored_size.map_or(0, |stored| slot.key.len() + stored) as u64;
        self.values.insert(slot, value);
    }
}

/// Ordered maps of bytes. Reads see only what is on disk.
pub trait Tables {
    /// Returns a value.
    fn get(&self, slot: &Slot) -> Result<Option<Vec<u8>>, String>;

    /// Visits a range that is not empty, in the order of its keys.
    fn visit(&self, table: usize, keys: Range<Vec<u8>>, visit: Visit<'_>) -> Result<(), String>;

    /// Applies a batch atomically, and returns when it is on disk. Only one thread calls this.
    fn commit(&self, batch: Batch) -> Result<(), String>;

    /// Returns the room that is left.
    fn room(&self) -> Result<Room, String>;
}

/// The free space of a disk, and the parts of it that are set aside, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Room {
    /// All free space.
    pub free: u64,
    /// The space that the engine needs in order to save records and to remove rows.
    pub for_engine: u64,
    /// The further space that only copies from other replicas may use.
    pub for_copies: u64,
}

impl Room {
    /// Returns the reason for refusing rows of this origin.
    #[must_use]
    pub fn lack_for(self, origin: Origin) -> Option<String> {
        const MIB: u64 = 1 << 20;
        let reserve = self.for_engine + if origin == Origin::Client { self.for_copies } else { 0 };
        (self.free <= reserve).then(|| {
            let free = self.free / MIB;
            format!("its disk is nearly full: {free} MiB are free, and moving rows needs {}", reserve.div_ceil(MIB))
        })
    }
}
