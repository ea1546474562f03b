//! The entries that each key must have, according to the responses that the clients got.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::values::Entries;

/// The time after a key's last change from which every copy must be right. The manual counts nodes as connected if a
/// change reaches them within this time.
pub(super) const SETTLING_TIME: Duration = Duration::from_secs(30);

/// The name of the only entry of a raw value.
pub(super) const RAW_ENTRY: &str = "raw";

/// A plain change.
#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Put {
        entry: &'static str,
        number: u64,
    },
    Remove {
        entry: &'static str,
    },
    Delete,
    /// `annulus kv import --into --overwrite`.
    Import {
        number: u64,
    },
}

#[derive(Default)]
struct Key {
    entries: Entries,
    last_response: Duration,
    is_reserved: bool,
}

#[derive(Default)]
pub(super) struct Ledger {
    keys: BTreeMap<String, Key>,
    /// The names of the keys, oldest first.
    names: Vec<String>,
}

impl Ledger {
    pub(super) fn names(&self) -> &[String] {
        &self.names
    }

    /// Reserves a key for one client's changes. Returns `false` if another client has reserved it.
    pub(super) fn reserve(&mut self, name: &str) -> bool {
        if !self.keys.contains_key(name) {
            self.names.push(name.to_owned());
        }
        let key = self.keys.entry(name.to_owned()).or_default();
        !std::mem::replace(&mut key.is_reserved, true)
    }

    pub(super) fn release(&mut self, name: &str) {
        self.keys.get_mut(name).unwrap().is_reserved = false;
    }

    /// Records the successful response to a change of a reserved key.
    pub(super) fn acknowledge(&mut self, name: &str, change: Change, now: Duration) {
        let key = self.keys.get_mut(name).unwrap();
        assert!(key.is_reserved, "{name} was changed without a reservation");
        key.last_response = now;
        match change {
            Change::Put { entry, number } => _ = key.entries.insert(entry.to_owned(), number),
            Change::Remove { entry } => _ = key.entries.remove(entry),
            Change::Delete => key.entries.clear(),
            Change::Import { number } => key.entries = [(RAW_ENTRY.to_owned(), number)].into(),
        }
    }

    /// Returns the keys that had settled at `time` and have not changed since, with their entries.
    pub(super) fn settled(&self, time: Duration) -> impl Iterator<Item = (&String, &Entries)> {
        let has_settled = move |key: &Key| !key.is_reserved && key.last_response + SETTLING_TIME <= time;
        self.keys.iter().filter(move |(_, key)| has_settled(key)).map(|(name, key)| (name, &key.entries))
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.keys.contains_key(name)
    }
}
