//! Settings whose default value has another meaning when the user writes it.
//!
//! For example, a node refuses to gossip on a network without a label, unless the label is written as `""`.

use std::collections::{BTreeMap, BTreeSet};

use super::Origin;

/// The settings that are recorded. `[]` stands for any index of a list.
const RECORDED: [&str; 7] = [
    "http.protect_values",
    "kv.multi.keep_tombstones",
    "kv.root",
    "memberlist.cluster_label",
    "memberlist.durable",
    "partition_rings[].key",
    "rings[].key",
];

/// Returns `true` if writing this dotted key counts as a decision.
pub(super) fn is_recorded(key: &str) -> bool {
    RECORDED.contains(&key.replace(|c: char| c.is_ascii_digit(), "").as_str())
}

/// The recorded settings that a source or the builder has set, by their dotted keys, such as `rings[0].key`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Choices(BTreeSet<String>);

/// Configurations are equal if their values are, wherever those come from.
impl PartialEq for Choices {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Choices {
    /// Collects the recorded settings that do not come from a default.
    pub(super) fn of(origins: &BTreeMap<String, Origin>) -> Self {
        let chosen = origins.iter().filter(|(key, origin)| **origin != Origin::Default && is_recorded(key));
        Self(chosen.map(|(key, _)| key.clone()).collect())
    }

    /// Records that the program has set `key`.
    pub(super) fn insert(&mut self, key: &str) {
        self.0.insert(key.to_owned());
    }

    /// Returns `true` if the configuration writes every one of these settings that is not in a list. It was then
    /// probably serialised by a program, and its defaults are not decisions.
    pub(super) fn looks_serialised(&self) -> bool {
        RECORDED.iter().filter(|key| !key.contains("[]")).all(|key| self.contains(key))
    }

    /// Returns `true` if the user has set `key`, even to its default.
    pub(crate) fn contains(&self, key: &str) -> bool {
        self.0.contains(key)
    }
}
