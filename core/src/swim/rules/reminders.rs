//! Sends a member the suspect or dead message about it, if the member seems unaware of that accusation.
//!
//! A member that announces an incarnation no higher than that of an accusation has restarted or missed the accusation.
//! Gossip may never reach it, because members that left receive none. It is therefore sent the accusation directly, so
//! that it can refute. memberlist does not do this (hashicorp/memberlist#311).

use std::collections::BTreeMap;
use std::time::Instant;

use crate::swim::members::member::Member;
use crate::swim::shared::Shared;
use crate::wire::encode_message;
use crate::wire::message::{Dead, MemberState, Message, NodeName, Suspect};

/// When members were last reminded.
#[derive(Debug, Default)]
pub(crate) struct Reminders {
    sent: BTreeMap<NodeName, Instant>,
}

impl Reminders {
    /// Sends a member the suspect or dead message about it, at most once per probe interval.
    pub(crate) fn remind(&mut self, now: Instant, member: &Member, shared: &mut Shared) {
        let every = shared.config.probe_interval;
        if self.sent.get(&member.name).is_some_and(|last| now.saturating_duration_since(*last) < every) {
            return;
        }
        let Some(to) = member.destination() else { return };
        if self.sent.len() >= shared.members.len() && !self.sent.contains_key(&member.name) {
            // Drop the entries of former members.
            self.sent.retain(|name, _| shared.members.get(name).is_some());
        }
        self.sent.insert(member.name.clone(), now);
        shared.effects.stats.reminders_sent += 1;
        let incarnation = member.incarnation;
        let node = member.name.clone();
        let from = shared.local.name.clone();
        let message = if member.state == MemberState::Suspect {
            Message::Suspect(Suspect { incarnation, node, from })
        } else {
            Message::Dead(Dead { incarnation, node, from })
        };
        shared.send_parts(to, &[encode_message(&message)], member.supports_checksums());
    }

    /// Forgets a member that has announced a higher incarnation.
    pub(crate) fn forget(&mut self, name: &NodeName) {
        self.sent.remove(name);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;

    use super::*;
    use crate::clock::Now;
    use crate::swim::tests::fixture::{outputs, shared};

    #[test]
    fn reminders_are_sent_once_per_interval_and_tracked_only_for_members() {
        let now = Now::read().mono;
        let mut reminders = Reminders::default();
        let mut shared = shared(Now::read(), 3);
        let [two, three] = ["n2", "n3"].map(|name| Arc::clone(shared.members.get(&name.into()).unwrap()));
        let interval = shared.config.probe_interval;
        for (at, sent) in [(now, 1), (now + interval / 2, 0), (now + interval, 1)] {
            reminders.remind(at, &two, &mut shared);
            assert_eq!(outputs(&mut shared).len(), sent);
        }
        for host in 4..100 {
            let stranger = Member { name: format!("n{host}").into(), ..Member::clone(&three) };
            reminders.remind(now, &stranger, &mut shared);
            assert!(reminders.sent.len() <= shared.members.len());
        }
        assert!(reminders.sent.contains_key(&two.name));
    }
}
