//! The disks that count for a scope. An export is complete only if more than half of them take part.
//!
//! The roster is a part of the [`Lineage`](super::lineage::Lineage). A copy therefore adopts a roster only together
//! with its sender's keys, and a disk saves both in one batch. Only a [round](crate::kv::gossip::transfer) with more
//! than half of the roster may change it, so a minority never becomes a majority by waiting or by growing.
//!
//! For example, the disks A, B and C count. C is killed, and a round of A and B drops it. If A and B then lose their
//! volumes and C returns, C is only one of the three disks in its own roster, and cannot export.
//!
//! The first round needs more than half of the *founders*: the members that were alive when the scope got its first
//! keys. A node that is cut off or killed before that round would otherwise found a roster of its own.
//!
//! A fleet without disks counts names. So does a fleet for the members that do not identify their disks, because they
//! have registered a wider scope.

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeSet;

use prost::Message;

use crate::cold::ColdSort as _;
use crate::kv::gossip::state::legacy_roster::LegacyRoster;
use crate::plural::count;
use crate::wording;

/// Maximum number of members. A larger fleet is judged by that many of them.
const MAX_MEMBERS: usize = 256;

/// Maximum length of a member's name, in bytes.
const MAX_NAME_LEN: usize = 64;

/// Maximum number of members that a message names.
const MAX_NAMED: usize = 10;

/// See the [module](self). This is a wire format and a stored format.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub(crate) struct Roster {
    #[prost(message, required, tag = "1")]
    pub(crate) version: Version,
    #[prost(message, repeated, tag = "2")]
    members: Vec<Member>,
    /// When a minority last replaced the roster, in Unix microseconds, or 0.
    #[prost(int64, tag = "3")]
    loss_accepted: i64,
    /// Whether a round has ever had more than one node.
    #[prost(bool, tag = "4")]
    pub(crate) has_met: bool,
}

/// Orders rosters. The oldest founding is the greatest, because nodes that start empty may found one before they meet
/// the fleet. Times are Unix microseconds.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub(crate) struct Version {
    #[prost(int64, tag = "1")]
    pub(crate) founded: i64,
    #[prost(int64, tag = "2")]
    changed: i64,
    #[prost(fixed32, tag = "3")]
    author: u32,
}

impl Ord for Version {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |version: &Self| (Reverse(version.founded), version.changed, version.author);
        rank(self).cmp(&rank(other))
    }
}

impl PartialOrd for Version {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Message)]
struct Member {
    /// The id of the disk, or `None` if the member counts by its name.
    #[prost(fixed64, optional, tag = "1")]
    disk: Option<u64>,
    /// The checksum of the node's id.
    #[prost(fixed32, tag = "2")]
    node: u32,
    /// The node's name, for messages.
    #[prost(string, tag = "3")]
    name: String,
}

/// A member of a roster of disks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The checksum of the node's id.
    pub node: u32,
    /// The node's name, for messages.
    pub name: String,
}

/// Where a node keeps a scope.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Storage {
    #[default]
    Memory,
    /// On the disk with this id.
    Disk(u64),
    /// On the disk with this id, which cannot be written now.
    FailedDisk(u64),
    /// On a disk that the node does not identify.
    UnknownDisk,
}

impl Storage {
    const fn id(self) -> Option<u64> {
        match self {
            Self::Disk(id) | Self::FailedDisk(id) => Some(id),
            Self::Memory | Self::UnknownDisk => None,
        }
    }
}

/// A node whose copy of the scope has taken part in a round.
#[derive(Clone, Debug, Default)]
pub(crate) struct Participant {
    pub(crate) name: String,
    /// The checksum of the node's id.
    pub(crate) node: u32,
    pub(crate) storage: Storage,
    /// Whether the node can be in the next roster: it is not leaving, and has the keys of the others.
    pub(crate) stays: bool,
    /// Whether its process has been in a successful round.
    pub(crate) kept_running: bool,
}

impl Member {
    fn of(participant: &Participant) -> Self {
        let name = &participant.name;
        let len = (0..=MAX_NAME_LEN).rfind(|len| name.is_char_boundary(*len)).unwrap_or(0);
        Self { disk: participant.storage.id(), node: participant.node, name: name[..len].to_owned() }
    }

    fn is(&self, participant: &Participant) -> bool {
        match self.disk {
            Some(id) if participant.storage != Storage::UnknownDisk => participant.storage.id() == Some(id),
            _ => self.node == participant.node,
        }
    }
}

impl Roster {
    /// Returns a roster without members, which any round can replace.
    pub(crate) fn founding(unix_micros: i64) -> Self {
        Self { version: Version { founded: unix_micros, ..Version::default() }, ..Self::default() }
    }

    /// Returns a roster that counts the names in a stored one of format 6.
    pub(crate) fn converting(legacy: &LegacyRoster, unix_micros: i64) -> Self {
        // No disk is known to have the id 0.
        let member =
            |node: &u32| Member { disk: legacy.emptied.contains(node).then_some(0), node: *node, name: String::new() };
        Self { members: legacy.members.iter().map(member).collect(), ..Self::founding(unix_micros) }
    }

    /// Returns `true` if a roster from a peer or a disk is within the limits.
    pub(crate) fn is_valid(&self) -> bool {
        let has_valid_name = |member: &Member| member.name.len() <= MAX_NAME_LEN;
        (1..=MAX_MEMBERS).contains(&self.members.len()) && self.members.iter().all(has_valid_name)
    }

    pub(crate) fn counts_disks(&self) -> bool {
        self.members.iter().any(|member| member.disk.is_some())
    }

    /// Returns `true` if no member counts by its name.
    pub(crate) fn counts_only_disks(&self) -> bool {
        self.members.iter().all(|member| member.disk.is_some())
    }

    /// Returns `true` if all other members have left or were dropped, so that only the disk with this id counts.
    pub(crate) fn is_last_disk(&self, disk: u64) -> bool {
        self.has_met && self.is_only(disk)
    }

    pub(crate) fn is_only(&self, disk: u64) -> bool {
        matches!(&self.members[..], [only] if only.disk == Some(disk))
    }

    /// Returns the members, if the roster counts disks.
    pub(crate) fn holders(&self) -> Vec<Holder> {
        let members = if self.counts_disks() { &self.members[..] } else { &[] };
        members.iter().map(|member| Holder { node: member.node, name: member.name.clone() }).collect()
    }

    pub(crate) fn lists(&self, participant: &Participant) -> bool {
        self.members.iter().any(|member| member.is(participant))
    }

    /// Returns `true` if the next round should add this node.
    pub(crate) fn omits(&self, participant: &Participant) -> bool {
        let is_eligible =
            matches!(participant.storage, Storage::Disk(_) | Storage::UnknownDisk) || !self.counts_disks();
        is_eligible && self.members.len() < MAX_MEMBERS && !self.lists(participant)
    }

    /// Returns `true` if a member's node is not among the `live` ones.
    pub(crate) fn lacks_members(&self, live: &BTreeSet<u32>) -> bool {
        self.members.iter().any(|member| !live.contains(&member.node))
    }

    /// Returns `true` if enough disks of this roster have every change that enough disks of `earlier` had.
    pub(crate) const fn continues(&self, earlier: &Self) -> bool {
        self.version.founded == earlier.version.founded && self.loss_accepted == earlier.loss_accepted
    }

    /// Counts the participants. A member that counts by its name may have left without a round for this scope, so it is
    /// left out if its node is in `left`.
    pub(crate) fn tally(&self, participants: &[Participant], left: &BTreeSet<u32>) -> Tally {
        let mut tally = Tally::default();
        for member in &self.members {
            if let Some(participant) = participants.iter().find(|participant| member.is(participant)) {
                tally.present += 1;
                tally.kept_running |= participant.kept_running;
            } else if let Some(namesake) = participants.iter().find(|participant| participant.node == member.node) {
                tally.replaced.push(namesake.name.clone());
            } else if member.disk.is_some() || !left.contains(&member.node) {
                tally.absent.push(member.name.clone());
            }
        }
        tally.absent.cold_sort_by(Ord::cmp);
        tally.replaced.cold_sort_by(Ord::cmp);
        tally
    }

    /// Returns the roster that follows a successful round, unless it would be the same or have no members.
    pub(crate) fn successor(&self, participants: &[Participant], author: u32, unix_micros: i64) -> Option<Self> {
        let members = next_members(participants)?;
        let has_met = self.has_met || participants.len() > 1;
        if members == self.members && has_met == self.has_met {
            return None;
        }
        let changed = unix_micros.max(self.version.changed.saturating_add(1));
        Some(Self { version: Version { changed, author, ..self.version }, members, has_met, ..*self })
    }

    /// Returns a roster without members that follows this one, so that a minority can replace it.
    pub(crate) fn accepting_loss(&self, unix_micros: i64) -> Self {
        let loss_accepted = unix_micros.max(self.loss_accepted.saturating_add(1));
        Self { members: Vec::new(), loss_accepted, ..*self }
    }
}

/// Selects the participants that stay: those with a working disk, or else those with any disk, or else all.
fn next_members(participants: &[Participant]) -> Option<Vec<Member>> {
    let durability = |participant: &Participant| match participant.storage {
        Storage::Disk(_) | Storage::UnknownDisk => 2,
        Storage::FailedDisk(_) => 1,
        Storage::Memory => 0,
    };
    let staying = participants.iter().filter(|participant| participant.stays);
    let best = staying.clone().map(durability).max()?;
    let mut members: Vec<Member> = staying.filter(|one| durability(one) == best).map(Member::of).collect();
    members.cold_sort_by(Ord::cmp);
    // Clones of a volume count once.
    members.dedup_by(|one, other| one.disk.is_some() && one.disk == other.disk);
    members.truncate(MAX_MEMBERS);
    Some(members)
}

/// The members of a roster that took part in a round, and those that did not.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    present: usize,
    /// The names of the members whose nodes did not take part. Format 6 stored none, so they may be empty.
    absent: Vec<String>,
    /// The names of the nodes that took part without the disk that counts.
    replaced: Vec<String>,
    /// Whether a present member has kept running.
    kept_running: bool,
}

impl Tally {
    const fn total(&self) -> usize {
        self.present + self.absent.len() + self.replaced.len()
    }

    /// Exactly half will do if it has kept running and the disk of another member is gone. That disk cannot be in a
    /// round elsewhere, and a fleet of two could otherwise not replace one.
    pub(crate) fn is_enough(&self) -> bool {
        let wins_tie = self.kept_running && !self.replaced.is_empty();
        self.total() == 0 || 2 * self.present + usize::from(wins_tie) > self.total()
    }

    /// Returns `true` if the return of all absent members would not be enough.
    pub(crate) fn is_hopeless(&self) -> bool {
        !Self { present: self.present + self.absent.len(), absent: Vec::new(), ..self.clone() }.is_enough()
    }

    /// Describes a tally that is not enough, for the scope with this name.
    pub(crate) fn describe(&self, scope: &str) -> String {
        let members = count(self.total(), "member");
        let mut text =
            format!("this node has the copies of only {} of the {members} that last held {scope:?}", self.present);
        let absent: Vec<&String> = self.absent.iter().filter(|name| !name.is_empty()).collect();
        if !absent.is_empty() {
            text += &format!("; missing: {}", wording::list(absent, MAX_NAMED));
        }
        if !self.replaced.is_empty() {
            text += &format!("; back without the earlier disk: {}", wording::list(&self.replaced, MAX_NAMED));
        }
        text
    }
}

#[cfg(test)]
mod tests;
