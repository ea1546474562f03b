//! Watches other sessions, and revokes those that have not been renewed for a whole lease.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Leases;
use super::record::{Content, Lane, Operation, Record, Response};
use crate::sharding::claim::Session;
use crate::sharding::rules::Rule;

/// The observation of one session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Watch {
    pub(super) next: Duration,
    pub(super) revoked: bool,
    /// The record's last seen version (`None` if the record was absent), and when that version was first seen.
    seen: Option<(Option<u64>, Duration)>,
    in_flight: bool,
}

impl Leases {
    pub(super) fn step_watches(&mut self, now: Duration, wanted: &BTreeSet<Session>) {
        self.watches.retain(|session, watch| watch.in_flight || watch.revoked || wanted.contains(session));
        for session in wanted {
            let watch = self.watches.entry(*session).or_default();
            if !watch.in_flight && !watch.revoked && now >= watch.next {
                watch.in_flight = true;
                self.send(Lane::Watch(session.id), Operation::Read);
            }
        }
    }

    pub(super) fn on_watch_response(&mut self, now: Duration, id: u64, response: Response) {
        let (poll, rules) = (now + self.poll_interval(), self.rules);
        let found = self.watches.iter_mut().find(|(session, watch)| session.id == id && watch.in_flight);
        let Some((session, watch)) = found else { return };
        watch.in_flight = false;
        let (version, lease) = match response {
            Response::Found(Record(Content::Session(found)), version) if !found.revoked => {
                (Some(version), session.lease().max(Duration::from_millis(found.lease_ms.into())))
            }
            // The record may have been deleted by hand. Its owner still considers the lease valid until it expires, so
            // wait that long.
            Response::Absent => (None, session.lease()),
            Response::Found(..) | Response::Written(_) => {
                watch.revoked = true;
                return;
            }
            // Restart the observation, so that the owner gets a whole lease period to renew after an outage.
            Response::Conflict | Response::Failed(_) => {
                (watch.seen, watch.next) = (None, poll);
                return;
            }
        };
        let since = watch.seen.filter(|(seen, _)| *seen == version).map_or(now, |(_, since)| since);
        let expiry = since + if rules.has(Rule::WaitOutLease) { lease } else { lease / 2 };
        (watch.seen, watch.next) = (Some((version, since)), poll.min(expiry));
        if now < expiry {
            return;
        }
        if version.is_some() && rules.has(Rule::RevokeFirst) {
            watch.in_flight = true;
            self.write_session(Lane::Watch(id), 0, true, version);
        } else {
            watch.revoked = true;
        }
    }
}
