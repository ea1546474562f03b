//! Dead and left members that have been removed from the member table.
//!
//! A peer that was suspended or isolated can miss a death and announce the member long afterwards. If the name were
//! simply unknown by then, the member would count as alive until it was detected again (hashicorp/memberlist#312).

use std::collections::VecDeque;
use std::sync::Arc;

use super::member::Member;
use crate::wire::message::{Alive, NodeName};

/// Maximum number of former members. Above it, the one that was removed first is dropped.
const MAX_FORMER: usize = 256;

/// The last entries of the most recently removed members, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct FormerMembers(VecDeque<Arc<Member>>);

impl FormerMembers {
    /// Records a removed member, unless it could never refute its death because no higher incarnation exists.
    pub(super) fn record(&mut self, member: &Arc<Member>) {
        if member.incarnation == u32::MAX {
            return;
        }
        if self.0.len() == MAX_FORMER {
            self.0.pop_front();
        }
        self.0.push_back(Arc::clone(member));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Member>> {
        self.0.iter()
    }

    pub(super) fn get(&self, name: &NodeName) -> Option<&Arc<Member>> {
        self.0.iter().find(|member| member.name == *name)
    }

    /// Removes the entry with the announced name. Returns it if it overrides the announcement.
    pub(super) fn take_overriding(&mut self, alive: &Alive) -> Option<Arc<Member>> {
        let position = self.0.iter().position(|member| member.name == alive.node)?;
        self.0.remove(position).filter(|member| member.overrides(alive))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Now;
    use crate::test_support::members::alive;

    #[test]
    fn only_the_latest_members_that_can_refute_are_kept() {
        let now = Now::read().mono;
        let mut members: Vec<_> = (0..=MAX_FORMER).map(|i| Arc::new(alive(&format!("n{i}"), now))).collect();
        members.push(Arc::new(Member { incarnation: u32::MAX, ..alive("exhausted", now) }));
        let mut former = FormerMembers::default();
        members.iter().for_each(|member| former.record(member));
        let kept: Vec<_> = members.iter().filter_map(|member| former.take_overriding(&member.to_alive())).collect();
        assert_eq!(kept, members[1..=MAX_FORMER]);
    }
}
