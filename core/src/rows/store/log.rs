//! The log of clients' puts, within the tables. This is a stored format.
//!
//! An entry is a list of [`Writes`] as CBOR. Its number is the room that all earlier entries have taken, so each entry
//! leads to the next, and the difference of two numbers is a size.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{Batch, Tables, keys};
use crate::payload::{from_payload, to_payload};
use crate::rows::model::log::{LogPage, Writes};
use crate::rows::model::message::Version;

/// The size beyond which the oldest entries are removed.
const MAX_LOG: u64 = 64 << 20;

/// The room that an entry takes beyond its bytes.
const ENTRY_OVERHEAD: u64 = 32;

/// The size of the keys and names at which an entry takes no further write.
const MAX_ENTRY: usize = 4 << 10;

/// The size at which a page takes no further entry.
const MAX_PAGE: u64 = 64 << 10;

/// The numbers of the first entry and of the next one.
#[derive(Default, Serialize, Deserialize)]
struct Bounds {
    first: u64,
    end: u64,
}

fn bounds(tables: &dyn Tables) -> Result<Bounds, String> {
    tables.get(&keys::log_bounds_slot())?.map_or(Ok(Bounds::default()), |bytes| from_payload(&bytes))
}

const fn room_for(entry: &[u8]) -> u64 {
    entry.len() as u64 + ENTRY_OVERHEAD
}

/// Returns the number of the next entry.
pub fn end(tables: &dyn Tables) -> Result<u64, String> {
    Ok(bounds(tables)?.end)
}

/// Returns the first entries of a range, or `None` if the log lacks them.
pub fn read(tables: &dyn Tables, numbers: Range<u64>) -> Result<Option<LogPage>, String> {
    let mut page = LogPage { writes: Vec::new(), next: numbers.start };
    while page.next < numbers.end && page.next - numbers.start < MAX_PAGE {
        let Some(entry) = tables.get(&keys::log_slot(page.next))? else { return Ok(None) };
        page.writes.extend(from_payload::<Vec<Writes>>(&entry)?);
        page.next += room_for(&entry);
    }
    Ok(Some(page))
}

/// The entries for the next commit.
#[derive(Default)]
pub(super) struct Entries {
    entries: Vec<Vec<Writes>>,
    /// The size of the keys and names in the last one.
    bytes: usize,
}

impl Entries {
    pub(super) fn push(&mut self, tenant: &str, version: Version) {
        let size = tenant.len() + version.key.as_bytes().len();
        let writes = |version| Writes { tenant: tenant.to_owned(), versions: vec![version] };
        let Some(entry) = self.entries.last_mut().filter(|_| self.bytes < MAX_ENTRY) else {
            self.bytes = size;
            return self.entries.push(vec![writes(version)]);
        };
        self.bytes += size;
        match entry.last_mut().filter(|last| last.tenant == tenant) {
            Some(last) => last.versions.push(version),
            None => entry.push(writes(version)),
        }
    }

    /// Adds the entries to a batch, and removes the oldest ones.
    pub(super) fn append(self, tables: &dyn Tables, batch: &mut Batch) -> Result<(), String> {
        if self.entries.is_empty() {
            return Ok(());
        }
        let mut bounds = bounds(tables)?;
        let stored_end = bounds.end;
        for entry in self.entries {
            let entry = to_payload(&entry)?;
            let slot = keys::log_slot(bounds.end);
            bounds.end += room_for(&entry);
            batch.set(slot, Some(entry), None);
        }
        while bounds.end - bounds.first > MAX_LOG && bounds.first < stored_end {
            let slot = keys::log_slot(bounds.first);
            let entry = tables.get(&slot)?.ok_or("the store is damaged: its log lacks an entry")?;
            bounds.first += room_for(&entry);
            batch.set(slot, None, Some(entry.len()));
        }
        batch.set(keys::log_bounds_slot(), Some(to_payload(&bounds)?), None);
        Ok(())
    }
}
