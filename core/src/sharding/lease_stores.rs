//! A participant's use of the lease stores, as its claim describes it.

use super::claim::Claim;
use super::lease_status::LeaseParticipant;

/// One participant's lease stores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LeaseStores {
    /// Empty if the participant has an unnamed store.
    pub(super) names: Vec<String>,
    /// The participant's session is in its second lease store.
    pub(super) in_second: bool,
    /// The participant has not found the lease table.
    pub(super) searching: bool,
    /// The participant has read that the leases are moving.
    pub(super) moving: bool,
    /// The participant has a session in both lease stores.
    pub(super) twin: bool,
}

impl LeaseStores {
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
        (self.leases && !self.left).then(|| self.notes.stores.participant(id))
    }
}
