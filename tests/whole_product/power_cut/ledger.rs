//! The oracle of a power cut.
//!
//! An entry must be as in the last version of its key that a surviving disk has confirmed, or as in a later one. A
//! removed entry may return only from an outdated disk that a problem names.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::history::Change;
use crate::oracle::Oracle;
use crate::values::Entries;

/// A disk, or a copy of one.
#[derive(Clone, Debug)]
pub(super) struct Disk {
    /// The id of its node.
    pub(super) node: String,
    /// The disk has no later changes.
    pub(super) time: Duration,
}

/// The content of a key after a change.
#[derive(Debug)]
pub(super) struct Version {
    pub(super) entries: Entries,
    /// The disks that confirmed it, each with the time of the confirmation.
    pub(super) confirmed: Vec<Disk>,
}

/// The disks from which a fleet has started.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    pub(super) surviving: Vec<Disk>,
    /// The disks that missed a break in the removal window, and that a problem names.
    pub(super) outdated: Vec<Disk>,
}

/// The versions of each key, oldest first.
#[derive(Default)]
pub(super) struct Ledger(BTreeMap<String, Vec<Version>>);

impl Ledger {
    pub(super) fn push(&mut self, key: &str, version: Version) {
        self.0.entry(key.to_owned()).or_default().push(version);
    }

    pub(super) fn check(&self, oracle: &mut Oracle, evidence: &Evidence, key: &str, seen: &Entries) -> Result<()> {
        let versions = &self.0[key];
        let survives = |at: &Disk| evidence.surviving.iter().any(|disk| disk.node == at.node && disk.time >= at.time);
        let required = versions.iter().rposition(|version| version.confirmed.iter().any(survives));
        let allowed = &versions[required.expect("one disk stays intact")..];

        let names: BTreeSet<_> = allowed[0].entries.keys().chain(seen.keys()).collect();
        for name in names {
            let is_allowed = |number| allowed.iter().any(|version| version.entries.get(name) == number);
            if is_allowed(seen.get(name)) {
                continue;
            }

            let puts = |change: &Change| matches!(change, Change::Put(put, _) if put == name);
            let written = oracle.history.writes[key].iter().find(|write| puts(&write.change));
            let may_hold = |disk: &Disk| written.is_some_and(|write| write.call.time.start <= disk.time);
            ensure!(
                is_allowed(None) && evidence.outdated.iter().any(may_hold),
                "entry {name} of {key} is {:?}, but the key must be one of {allowed:?}. {evidence:?}",
                seen.get(name)
            );
            oracle.count("power cut: entries that returned from a named disk");
        }

        let is_latest = versions.last().is_some_and(|version| version.entries == *seen);
        oracle.count(if is_latest { "power cut: keys unchanged" } else { "power cut: keys changed within the rules" });
        Ok(())
    }
}
