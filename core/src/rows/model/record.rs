//! The record: the layouts that a fleet has decided, and its steps. This is a stored format.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::layout::{DiskId, Layout};
use super::message::MAX_RECORD;
use crate::payload::to_payload;

/// The position of a record in the history of its founding. The higher step wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Step {
    /// How often a loss was accepted. It outranks the steps that the lost members may have decided among themselves.
    pub losses: u64,
    /// The number of steps since the founding.
    pub number: u64,
}

/// The identity of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Stamp {
    /// The random id of the founding. Records of different foundings never merge.
    pub founding: u64,
    /// The step.
    pub step: Step,
}

/// The state on which a fleet has agreed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Record {
    /// The record's identity.
    pub stamp: Stamp,
    /// The layout in which a majority of each key's replicas has its acknowledged rows.
    pub installed: Layout,
    /// The step at which the installed layout was pending, or was founded.
    pub begun: Step,
    /// The layout whose members are pulling their rows.
    pub pending: Option<Layout>,
    /// Whether requests are served. After a founding, the rows that the disks already had are first put in place.
    pub is_open: bool,
    /// The disks whose loss an operator has accepted.
    pub barred: BTreeSet<DiskId>,
}

impl Record {
    /// Returns the first record of a founding.
    #[must_use]
    pub fn found(founding: u64, installed: Layout) -> Self {
        let step = Step::default();
        let stamp = Stamp { founding, step };
        Self { stamp, installed, begun: step, pending: None, is_open: false, barred: BTreeSet::new() }
    }

    /// Returns the record as it travels, unless it is too large.
    pub(crate) fn encode(&self) -> Result<Vec<u8>, String> {
        let encoded = to_payload(self)?;
        if encoded.len() > MAX_RECORD {
            return Err(format!(
                "the layouts need {} bytes, more than the limit of {MAX_RECORD}; use fewer tokens or shard sizes",
                encoded.len()
            ));
        }
        Ok(encoded)
    }

    /// Returns the next step, without a pending layout. That abandons the present one, if any.
    #[must_use]
    pub fn next(&self) -> Self {
        let mut next = Self { pending: None, ..self.clone() };
        next.stamp.step.number = self.stamp.step.number.saturating_add(1);
        next
    }

    /// Returns the step that makes a layout pending.
    #[must_use]
    pub fn begin(&self, layout: Layout) -> Self {
        Self { pending: Some(layout), ..self.next() }
    }

    /// Returns the step that installs the latest layout.
    #[must_use]
    pub fn install(&self) -> Self {
        Self { installed: self.latest().clone(), begun: self.stamp.step, ..self.next() }
    }

    /// Returns the pending layout, or else the installed one.
    #[must_use]
    pub fn latest(&self) -> &Layout {
        self.pending.as_ref().unwrap_or(&self.installed)
    }

    /// Returns whether a layout has been installed since an earlier record.
    #[must_use]
    pub fn has_installed_since(&self, earlier: &Self) -> bool {
        self.installed != earlier.installed || self.begun != earlier.begun
    }

    /// Iterates over the installed layout and the pending one.
    pub fn layouts(&self) -> impl Iterator<Item = &Layout> {
        [&self.installed].into_iter().chain(&self.pending)
    }

    /// Returns whether a layout names this disk.
    #[must_use]
    pub fn names(&self, disk: DiskId) -> bool {
        self.layouts().any(|layout| layout.names(disk))
    }

    /// Iterates over the disks that the layouts name for an instance.
    pub fn disks_of(&self, id: &str) -> impl Iterator<Item = DiskId> {
        self.layouts().filter_map(move |layout| Some(layout.members.get(id)?.disk))
    }

    /// Returns whether the disks for which `counts` is `true` can decide a step, or be the sources of a pull. After an
    /// accepted loss, all remaining members can.
    pub fn has_quorum(&self, counts: impl Fn(DiskId) -> bool) -> bool {
        let mut remaining = self.installed.members.values().filter(|member| !self.barred.contains(&member.disk));
        self.installed.has_quorum(&counts) || remaining.all(|member| counts(member.disk))
    }

    /// Returns whether the installed layout still names a disk whose loss was accepted.
    #[must_use]
    pub fn awaits_replacements(&self) -> bool {
        self.barred.iter().any(|disk| self.installed.names(*disk))
    }
}
