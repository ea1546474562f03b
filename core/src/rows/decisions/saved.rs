//! The state that an instance keeps beside its rows, and its part in single-decree Paxos. This is a stored format.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::payload::{from_payload, to_payload};
use crate::rows::model::layout::DiskId;
use crate::rows::model::message::{Ballot, Proposal};
use crate::rows::model::record::{Record, Stamp};

/// The first byte of the encoding. CBOR follows it, and then a CRC-32 of both.
const FORMAT: u8 = 1;

/// All that a store's `save_record` gets. Only `record` is ever copied from a peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Saved {
    /// The id of the instance to which the disk belongs.
    pub instance: String,
    /// The disk's id.
    pub disk: DiskId,
    /// The latest record that the instance has learned.
    pub record: Option<Record>,
    /// The highest ballot for the next step.
    pub promised: Ballot,
    /// The last proposal for the next step that the instance has accepted.
    pub accepted: Option<Proposal>,
    /// The members that have said that they leave, or were forgotten.
    pub dismissed: BTreeSet<DiskId>,
}

impl Saved {
    /// Returns the state of a disk that has had none.
    #[must_use]
    pub fn new(instance: String, disk: DiskId) -> Self {
        Self { instance, disk, record: None, promised: Ballot::default(), accepted: None, dismissed: BTreeSet::new() }
    }

    /// Returns the identity of the record.
    #[must_use]
    pub fn stamp(&self) -> Option<Stamp> {
        self.record.as_ref().map(|record| record.stamp)
    }

    /// Takes a record if it is later. A disk that it bars takes the id `new_disk`, and is then like any new one.
    pub fn learn(&mut self, record: &Record, new_disk: DiskId) {
        if !supersedes(record.stamp, self.stamp()) {
            return;
        }
        if record.barred.contains(&self.disk) {
            self.disk = new_disk;
        }
        self.promised = Ballot::default();
        self.accepted = None;
        self.dismissed.retain(|disk| record.names(*disk));
        self.record = Some(record.clone());
    }

    /// Replaces the id `disk`, unless that has been done. The votes belong to the old id.
    pub fn renew(&mut self, disk: DiskId, new_disk: DiskId) {
        if self.disk == disk {
            self.disk = new_disk;
            self.promised = Ballot::default();
            self.accepted = None;
        }
    }

    /// Promises a ballot for the step after `stamp`, and accepts `next` if it is given. A higher promise prevents both.
    pub fn vote(&mut self, stamp: Option<Stamp>, ballot: Ballot, next: Option<Record>) {
        // Every later proposer would have to repeat a record that no instance can learn.
        let is_valid =
            |next: &Record| supersedes(next.stamp, stamp) && next.layouts().all(|one| one.validate().is_ok());
        if stamp != self.stamp() || ballot < self.promised || !next.as_ref().is_none_or(is_valid) {
            return;
        }
        self.promised = ballot;
        if let Some(next) = next {
            self.accepted = Some(Proposal { ballot, next });
        }
    }

    /// Notes that those of these disks that are members may be removed.
    pub fn dismiss(&mut self, disks: impl IntoIterator<Item = DiskId>) {
        let is_member = |disk: &DiskId| self.record.as_ref().is_some_and(|record| record.names(*disk));
        self.dismissed.extend(disks.into_iter().filter(is_member));
    }

    /// Returns the bytes to store.
    ///
    /// # Errors
    /// Returns the encoder's error.
    pub fn encode(&self) -> Result<Vec<u8>, String> {
        let mut bytes = vec![FORMAT];
        bytes.extend(to_payload(self)?);
        bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
        Ok(bytes)
    }

    /// Reads stored bytes.
    ///
    /// # Errors
    /// Returns the reason why they are not a record of this release.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let checked = bytes.split_last_chunk().filter(|(content, sum)| crc32fast::hash(content).to_be_bytes() == **sum);
        match checked {
            Some(([FORMAT, content @ ..], _)) => from_payload(content),
            Some(_) => Err("a later release has written it".to_owned()),
            None => Err("its checksum is wrong".to_owned()),
        }
    }
}

/// Returns whether a record replaces the known one.
#[must_use]
pub fn supersedes(record: Stamp, known: Option<Stamp>) -> bool {
    known.is_none_or(|known| known.founding == record.founding && known.step < record.step)
}

/// Returns the record that a proposer must propose, given its own and those that a quorum has accepted.
///
/// An accepted loss overrides ordinary proposals, because only the lost members could complete their quorum.
pub fn choose(own: Record, accepted: impl Iterator<Item = Proposal>) -> Record {
    let losses = own.stamp.step.losses;
    let binding = accepted.filter(|proposal| proposal.next.stamp.step.losses >= losses);
    binding.max_by_key(|proposal| proposal.ballot).map_or(own, |proposal| proposal.next)
}
