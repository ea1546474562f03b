//! The notes in which a participant publishes its use of the lease stores. This is a wire format.

use super::claim::{Claim, Note};
use super::lease_status::LeaseParticipant;
use super::placement::mix;

/// Marks one byte of the comma-separated names of the stores. The next 8 bits hold its position.
const NAME: u32 = 1 << 17;
/// Mark a joining node's query and a witness's answer. The last 18 bits pair them.
const QUERY: u32 = 1 << 18;
const ANSWER: u32 = 1 << 19;

/// Returns the note with which a joining process asks for a renewal of a session.
pub(super) fn query_note(incarnation: u64, session: u64) -> u32 {
    QUERY + mix(incarnation ^ mix(session)) as u32 % QUERY
}

pub(super) const fn answer_note(query: u32) -> u32 {
    ANSWER + query % QUERY
}

/// One participant's lease stores.
#[derive(Clone, Debug)]
pub(super) struct StoreUse {
    /// Empty if the participant has an unnamed store, or runs an older release.
    pub(super) names: Vec<String>,
    pub(super) in_second: bool,
    pub(super) searching: bool,
    pub(super) moving: bool,
    pub(super) twin: bool,
}

impl StoreUse {
    pub(super) fn of(claim: &Claim) -> Self {
        let bytes = claim.unclean.iter().filter(|note| (NAME..NAME + (1 << 16)).contains(*note));
        let names: String = bytes.map(|note| char::from(*note as u8)).collect();
        Self {
            names: names.split_terminator(',').take(2).map(str::to_owned).collect(),
            in_second: claim.has(Note::InSecondStore),
            searching: claim.has(Note::Searching),
            moving: claim.has(Note::Moving),
            twin: claim.has(Note::Twin),
        }
    }

    pub(super) fn notes(&self) -> Vec<u32> {
        let flags = [
            (Note::InSecondStore, self.in_second),
            (Note::Searching, self.searching),
            (Note::Moving, self.moving),
            (Note::Twin, self.twin),
        ];
        let names =
            (0_u32..).zip(self.names.join(",").into_bytes()).map(|(at, byte)| NAME + (at << 8) + u32::from(byte));
        Note::numbers(flags).chain(names).collect()
    }

    /// Returns the store of the participant's published session.
    pub(super) fn home(&self) -> Option<&String> {
        self.names.get(usize::from(self.in_second))
    }

    pub(super) fn other(&self) -> Option<&String> {
        self.names.get(usize::from(!self.in_second))
    }

    pub(super) fn participant(&self, id: &str) -> LeaseParticipant {
        let using = self.names.iter().filter(|name| self.twin || self.searching || Some(*name) == self.home());
        LeaseParticipant { id: id.to_owned(), configured: self.names.clone(), using: using.cloned().collect() }
    }
}

impl Claim {
    /// Returns the lease stores of the instance `id`, or `None` if it has left the table or uses no leases.
    #[must_use]
    pub fn lease_participant(&self, id: &str) -> Option<LeaseParticipant> {
        (self.leases && !self.left).then(|| StoreUse::of(self).participant(id))
    }
}
