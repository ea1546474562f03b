//! A participant's use of the lease stores, as its claim describes it.

use serde::{Deserialize, Serialize};

use super::Claim;

/// One participant's lease stores. Both lists are empty if they are unknown, because the participant was given a
/// backend without a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LeaseParticipant {
    /// The instance's id.
    pub id: String,
    /// The stores in the participant's configuration.
    pub configured: Vec<String>,
    /// The stores that the participant depends on now.
    pub using: Vec<String>,
}

/// One participant's lease stores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeaseStores {
    /// Empty if the participant has an unnamed store.
    pub(crate) names: Vec<String>,
    /// The participant's session is in its second lease store.
    pub(crate) in_second: bool,
    /// The participant has not found the lease table.
    pub(crate) searching: bool,
    /// The participant has read that the leases are moving.
    pub(crate) moving: bool,
    /// The participant has a session in both lease stores.
    pub(crate) twin: bool,
}

impl LeaseStores {
    /// Returns the store of the participant's published session.
    pub(crate) fn home(&self) -> Option<&String> {
        self.names.get(usize::from(self.in_second))
    }

    pub(crate) fn other(&self) -> Option<&String> {
        self.names.get(usize::from(!self.in_second))
    }

    pub(crate) fn participant(&self, id: &str) -> LeaseParticipant {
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
