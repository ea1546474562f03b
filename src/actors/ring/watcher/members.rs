//! Describes the gossip members to the rules for a ring's health.

use std::time::{Duration, Instant};

use annulus_core::ring::Desc;
use annulus_core::ring::health::membership::{MemberStatus, MemberVerdict, Membership};
use annulus_core::wire::NodeName;

use super::shared::RingShared;

/// How long before the death of a member its successor may have joined under another name.
const MAX_DETECTION_TIME: Duration = Duration::from_secs(60);

/// The node's gossip members, beside one value of a ring. They are loaded on demand, because most heartbeats need none.
pub(super) struct RingMembers<'a> {
    pub(super) ring: &'a RingShared,
    pub(super) desc: &'a Desc,
}

impl Membership for RingMembers<'_> {
    fn member(&self, name: &str) -> Option<MemberStatus> {
        self.ring.members.as_ref()?.load().status(name)
    }

    fn has_crashed(&self, name: &str) -> bool {
        self.ring.members.as_ref().is_some_and(|members| members.load().crashed.contains(&NodeName::from(name)))
    }

    fn count(&self, verdict: MemberVerdict) -> usize {
        let Some(members) = self.ring.members.as_ref().map(|members| members.load()) else { return 0 };
        members.list.iter().filter(|member| members.verdict(member) == verdict).count()
    }

    fn has_foreign_member(&self) -> bool {
        self.ring.members.as_ref().is_some_and(|members| members.load().has_foreign_member())
    }

    /// An instance may have restarted without gossip, or as a new member whose name matches no instance.
    fn may_have_returned(&self, died: Instant) -> bool {
        let Some(members) = self.ring.members.as_ref().filter(|_| self.ring.source.is_gossip()) else { return true };
        let members = members.load();
        let live = members.list.iter().filter(|member| member.is_live());
        let mut new = live.filter(|member| died.saturating_duration_since(member.since) < MAX_DETECTION_TIME);
        new.any(|member| self.desc.instances.get(member.name.as_str()).is_none_or(|entry| entry.state.is_left()))
    }
}
