//! The result of a sweep.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::migration::model::comparison::{ParityReport, ValueParity};
use crate::migration::model::record::Record;

/// The keys that one sweep found, and their lasting differences.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The keys of the instance rings in either store, which `parity` compares.
    pub(crate) rings: BTreeSet<Arc<str>>,
    /// The number of other keys in the primary and in the secondary.
    pub(crate) keys: [usize; 2],
    /// Whether either store holds an application value.
    pub(crate) has_values: bool,
    pub(crate) differing: BTreeMap<Arc<str>, Finding>,
    pub(crate) unreadable: BTreeSet<Arc<str>>,
    /// Whether a [`Mismatch::EmptyInSecondary`] was ignored, because repair was stopped.
    pub(crate) has_ignored_empty: bool,
}

/// A key that differs between the stores.
#[derive(Debug)]
pub(crate) struct Finding {
    pub(crate) mismatch: Mismatch,
    /// See [`is_membership`](crate::migration::values::is_membership).
    pub(crate) is_membership: bool,
    /// Whether the migration removes the difference by itself.
    pub(crate) is_repaired: bool,
    /// Since which Unix second an overwrite has waited for gossip from every instance.
    pub(crate) waits_since: Option<i64>,
}

/// How a key differs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Mismatch {
    OnlyPrimary,
    OnlySecondary,
    /// Only the secondary has the key, without entries. No data differs, but a flip would list the key again.
    EmptyInSecondary,
    Entries(ValueParity),
}

impl Mismatch {
    /// Returns whether the secondary has data that the primary lacks.
    pub(crate) const fn has_extra(&self) -> bool {
        matches!(self, Self::OnlySecondary | Self::Entries(ValueParity { missing_in_primary: 1.., .. }))
    }

    /// Returns whether the primary has data that the secondary lacks.
    pub(crate) const fn has_missing(&self) -> bool {
        matches!(self, Self::OnlyPrimary | Self::Entries(ValueParity { missing_in_secondary: 1.., .. }))
    }
}

impl Finding {
    /// Returns whether only the secondary has the key, and it will stay there.
    pub(crate) fn is_extra_key(&self) -> bool {
        self.mismatch == Mismatch::OnlySecondary && !self.is_repaired
    }
}

impl Findings {
    /// Returns the number of keys in the larger store, apart from rings.
    pub(crate) fn size(&self) -> usize {
        self.keys[0].max(self.keys[1])
    }

    /// Returns whether the stores held the same data.
    pub(crate) fn is_equal(&self) -> bool {
        self.differing.is_empty() && self.unreadable.is_empty()
    }

    /// Returns whether the stores held the same application values.
    pub(crate) fn has_equal_values(&self) -> bool {
        self.differing.values().all(|finding| finding.is_membership) && self.unreadable.is_empty()
    }

    /// Returns the differing keys that `wanted` selects.
    pub(crate) fn select(&self, wanted: impl Fn(&Finding) -> bool) -> impl Iterator<Item = &str> {
        self.differing.iter().filter(move |(_, finding)| wanted(finding)).map(|(key, _)| &**key)
    }

    /// Adds all keys other than instance rings to a report.
    pub(crate) fn add_to(&self, report: &mut ParityReport) {
        report.keys.primary += self.keys[0];
        report.keys.secondary += self.keys[1];
        self.unreadable.iter().for_each(|key| report.unreadable.add(key));
        for (key, finding) in self.differing.iter().filter(|(key, _)| !self.rings.contains(*key)) {
            match &finding.mismatch {
                Mismatch::OnlyPrimary => report.only_primary.add(key),
                Mismatch::OnlySecondary => report.only_secondary.add(key),
                Mismatch::EmptyInSecondary => {}
                Mismatch::Entries(entries) => _ = report.values.insert(key.to_string(), entries.clone()),
            }
        }
    }
}

/// The state of the fleet under which the stores were compared.
#[derive(Debug)]
pub(crate) struct Circumstances {
    pub(crate) record: Arc<Record>,
    /// The digest of the live instances and members.
    pub(crate) live: u64,
    /// Whether there is evidence that every live instance mirrors.
    pub(crate) all_mirror: bool,
    /// The number of live nodes.
    pub(crate) nodes: usize,
    /// Whether every node that may write a value would have recorded its flip.
    pub(crate) all_report: bool,
}

impl Circumstances {
    /// Returns whether stores that were equal under the `earlier` circumstances may differ now.
    pub(crate) fn have_changed_since(&self, earlier: &Self) -> bool {
        // Heartbeats are the only sign of a node that does not report. A flip discards that evidence.
        self.live != earlier.live
            || (!self.all_report && self.all_mirror != earlier.all_mirror)
            || self.all_report != earlier.all_report
            || self.record.has_changed_since(&earlier.record)
    }
}
