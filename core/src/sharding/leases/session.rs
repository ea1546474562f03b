//! Creates and renews this node's session.

use std::time::Duration;

use super::record::{Content, Lane, Operation, Response};
use super::{Goal, Leases};
use crate::sharding::claim::Session;
use crate::sharding::rules::Rule;

/// This node's session.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Own {
    pub(super) session: Session,
    /// The end of the lease, or `None` until the store has confirmed the session's creation.
    pub(super) valid_until: Option<Duration>,
    pub(super) next: Duration,
    /// The record's version, or `None` if it must be read first.
    version: Option<u64>,
    renewals: u64,
    /// When the request in flight was sent.
    sent: Option<Duration>,
}

impl Leases {
    pub(super) fn step_session(&mut self, now: Duration, goal: &Goal) {
        if goal.close {
            if self.is_released() {
                self.delete_session();
            }
        } else if self.own.is_none() && goal.renew && self.refusal.is_none() && now >= self.create_at {
            self.last_id = self.last_id.wrapping_add(1);
            let session = Session { id: self.last_id, lease_ms: self.lease_ms() };
            self.own = Some(Own { session, valid_until: None, next: now, version: None, renewals: 0, sent: None });
        }
        let Some(own) = self.own.as_mut().filter(|own| goal.renew && own.sent.is_none() && now >= own.next) else {
            return;
        };
        own.sent = Some(now);
        let lane = Lane::Own(own.session.id);
        if own.valid_until.is_some() && own.version.is_none() {
            return self.send(lane, Operation::Read);
        }
        own.renewals += 1;
        let (renewals, expected) = (own.renewals, own.version);
        self.write_session(lane, renewals, false, expected);
    }

    pub(super) fn on_session_response(&mut self, now: Duration, id: u64, response: Response) {
        let retry = now + self.poll_interval() / 4;
        let Some(own) = self.own.as_mut().filter(|own| own.session.id == id) else { return };
        let Some(sent) = own.sent.take() else { return };
        match response {
            Response::Written(version) => {
                self.session_error = None;
                let (lease, rules) = (own.session.lease(), self.rules);
                let from = if rules.has(Rule::CountFromSend) { sent } else { now };
                let usable = if rules.has(Rule::ClockMargin) { lease / 10 * 9 } else { lease };
                (own.version, own.valid_until, own.next) = (Some(version), Some(from + usable), sent + lease / 3);
            }
            // Never retry creating a session under the same id. A delayed copy of the request could revive the session
            // after it was revoked.
            _ if own.valid_until.is_none() => {
                self.delete_session();
                self.create_at = retry;
                self.sweep_by(now + self.lease);
            }
            Response::Found(record, version) if matches!(&record.0, Content::Session(found) if !found.revoked) => {
                own.version = Some(version);
            }
            Response::Found(..) | Response::Absent => {
                self.own = None;
                // The store may have been wiped. Read the table again to find out.
                self.refresh();
            }
            Response::Conflict => {
                own.version = None;
                self.refresh();
            }
            Response::Failed(_) | Response::Listed(_) => (own.version, own.next) = (None, retry),
        }
    }

    fn delete_session(&mut self) {
        if let Some(own) = self.own.take() {
            self.send(Lane::Cleanup(own.session.id), Operation::Delete);
        }
    }
}
