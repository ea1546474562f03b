//! Corrections: overrides for ring entries, which undo a merge where its result disagrees with the primary store.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::entries::{Entry, Id, Ring};
use crate::kv::Value;

/// Maximum number of corrections per ring. The oldest are dropped first; every watch has applied them by then.
const MAX_PER_RING: usize = 1024;

/// The ring entries for which the primary's current state overrules a merge, by key. Cloning is cheap.
///
/// The core publishes each change as [`Output::Corrections`](crate::migration::Output::Corrections), for
/// [`MonotonicWatch::correct`](crate::migration::MonotonicWatch::correct).
#[derive(Clone, Debug, Default)]
pub struct Corrections {
    rings: Arc<BTreeMap<Arc<str>, BTreeMap<Id, Correction>>>,
    /// The number of changes so far.
    version: u64,
}

/// The replacement for all versions of an entry up to a timestamp.
#[derive(Clone, Debug)]
pub(crate) struct Correction {
    pub(crate) up_to: i64,
    /// The entry to show, or `None` to hide it.
    pub(crate) entry: Option<Entry>,
    /// The value of `Corrections::version` when this correction was made.
    version: u64,
}

impl Correction {
    /// Returns whether the correction changes an entry that is currently `found`.
    fn changes(&self, found: Option<&Entry>) -> bool {
        match (&self.entry, found) {
            (_, Some(found)) if found.timestamp() > self.up_to => false,
            (None, found) => found.is_some_and(Entry::is_live),
            (Some(entry), Some(found)) => !entry.same_content(found) || entry.timestamp() > found.timestamp(),
            (Some(_), None) => true,
        }
    }
}

impl Corrections {
    /// Returns whether values of this type can be corrected.
    #[must_use]
    pub fn can_affect(value: &Value) -> bool {
        Ring::of(value).is_some()
    }

    pub(in crate::migration) const fn version(&self) -> u64 {
        self.version
    }

    /// Iterates over the keys that have corrections.
    pub(in crate::migration) fn keys(&self) -> impl Iterator<Item = &Arc<str>> {
        self.rings.keys()
    }

    /// Returns the corrected value, or `None` if it needs no correction.
    pub(in crate::migration) fn applied(&self, key: &str, value: &Value) -> Option<Value> {
        self.apply_where(key, value, |_| true)
    }

    /// Returns the value without the entries that corrections hide, or `None` if it has no such entries. Unlike
    /// `applied`, this is safe to use on a delta.
    pub(in crate::migration) fn without_hidden(&self, key: &str, value: &Value) -> Option<Value> {
        self.apply_where(key, value, |correction| correction.entry.is_none())
    }

    fn apply_where(&self, key: &str, value: &Value, selected: impl Fn(&Correction) -> bool) -> Option<Value> {
        let corrections = self.rings.get(key)?;
        let mut ring = Ring::of(value)?;
        let mut changed = false;
        for (id, correction) in corrections.iter().filter(|(_, correction)| selected(correction)) {
            if correction.changes(ring.get(id).as_ref()) {
                ring.set(id, correction.entry.clone());
                changed = true;
            }
        }
        changed.then(|| ring.into_value())
    }

    pub(crate) fn get(&self, key: &str, id: &Id) -> Option<&Correction> {
        self.rings.get(key)?.get(id)
    }

    pub(crate) fn set(&mut self, key: &Arc<str>, id: &Id, up_to: i64, entry: Option<Entry>) {
        self.version += 1;
        let ring = Arc::make_mut(&mut self.rings).entry(key.clone()).or_default();
        ring.insert(id.clone(), Correction { up_to, entry, version: self.version });
        if ring.len() > MAX_PER_RING
            && let Some(oldest) = ring.values().map(|correction| correction.version).min()
        {
            ring.retain(|_, correction| correction.version != oldest);
        }
    }

    /// Removes the corrections for which `obsolete` returns `true`.
    pub(crate) fn remove_where(&mut self, obsolete: impl Fn(&str, &Id, &Correction) -> bool) {
        if !self.rings.iter().any(|(key, ring)| ring.iter().any(|(id, correction)| obsolete(key, id, correction))) {
            return;
        }
        self.version += 1;
        Arc::make_mut(&mut self.rings).retain(|key, ring| {
            ring.retain(|id, correction| !obsolete(key, id, correction));
            !ring.is_empty()
        });
    }
}
