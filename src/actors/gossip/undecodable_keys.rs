//! Reports the entries in gossip that this node cannot decode.

use std::collections::BTreeMap;
use std::sync::Arc;

use annulus_core::kv::Entry;
use annulus_core::kv::undecodable::{self, Undecodable};
use annulus_core::plural::count;
use parking_lot::Mutex;

use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;

/// Maximum number of keys that the problem names.
const MAX_NAMED_KEYS: usize = 5;

/// The keys that have undecodable entries. They share one problem, so that they cannot crowd out other problems.
#[derive(Default)]
pub(super) struct UndecodableKeys(Mutex<BTreeMap<Arc<str>, Undecodable>>);

impl UndecodableKeys {
    /// Records the new state of the `changed` keys, and raises, updates or clears the problem.
    pub(super) fn update(&self, events: &EventHub, changed: &BTreeMap<Arc<str>, Option<Entry>>) {
        let mut keys = self.0.lock();
        let mut is_outdated = false;
        for (key, entry) in changed {
            let found = entry.as_ref().and_then(|entry| undecodable::entries_of(&entry.value));
            let known = match found {
                Some(found) => keys.insert(key.clone(), found.clone()),
                None => keys.remove(key),
            };
            is_outdated |= known.as_ref() != found;
        }

        if !is_outdated {
            return;
        }
        if keys.is_empty() {
            return events.clear(ProblemCode::UndecodableEntry, "");
        }

        let named: Vec<_> = keys.iter().take(MAX_NAMED_KEYS).map(|(key, found)| format!("in {key}, {found}")).collect();
        let text = format!(
            "this node cannot decode entries of {}, so its reads omit them: {}. No data is lost. Deploy a version that \
             can read these entries, or overwrite or remove them",
            count(keys.len(), "key"),
            named.join("; ")
        );
        events.raise(ProblemCode::UndecodableEntry, "", Severity::Warning, text);
    }
}
