//! Creates and renews this node's session, and its twin during a move.

use std::time::Duration;

use super::request::{Operation, Response, Side};
use super::witness::Progress;
use super::{Goal, Leases, Tenure};
use crate::claims::Session;
use crate::claims::lease_record::{Content, Lane};
use crate::sharding::rules::Rule;

/// A session of this node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Own {
    pub(super) session: Session,
    pub(super) tenure: Tenure,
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
        if !self.is_moving() {
            self.delete_session(self.home.other());
        }
        if goal.close {
            if self.is_released() {
                self.delete_session(self.home);
            }
        } else if goal.renew && self.located && self.refusal.is_none() && now >= self.create_at {
            if self.own.is_none() {
                self.own = Some(self.new_session(now));
            } else if self.twin.is_none() && self.needs_twin() && self.session().is_some() {
                self.twin = Some(self.new_session(now));
            }
        }
        if goal.renew {
            self.renew(now, self.home);
            self.renew(now, self.home.other());
        }
    }

    fn new_session(&mut self, now: Duration) -> Own {
        self.last_id = self.last_id.wrapping_add(1);
        let session = Session { id: self.last_id, lease_ms: self.lease_ms() };
        let tenure =
            self.own.as_ref().filter(|_| self.rules.has(Rule::Rebind)).map_or(Tenure(session.id), |own| own.tenure);
        Own { session, tenure, valid_until: None, next: now, version: None, renewals: 0, sent: None }
    }

    fn session_in(&mut self, side: Side) -> &mut Option<Own> {
        if side == self.home { &mut self.own } else { &mut self.twin }
    }

    fn renew(&mut self, now: Duration, side: Side) {
        let is_queried = side == self.home && self.answers.has(Progress::Read);
        let is_due = |own: &Own| own.sent.is_none() && (now >= own.next || (is_queried && own.version.is_some()));
        let Some(own) = self.session_in(side).as_mut().filter(|own| is_due(own)) else { return };
        own.sent = Some(now);
        let lane = Lane::Own(own.session.id);
        if own.valid_until.is_some() && own.version.is_none() {
            return self.send(side, lane, Operation::Read);
        }
        own.renewals += 1;
        let renewals = own.renewals;
        let expected = own.version;
        self.write(side, lane, self.session_record(renewals, false), expected);
        if is_queried {
            self.answers.advance(Progress::Read, Progress::Renewing);
        }
    }

    pub(super) fn on_session_response(&mut self, now: Duration, side: Side, id: u64, response: Response) {
        let retry_delay = self.poll_interval() / 4;
        let rules = self.rules;
        let is_twin = side != self.home;
        let (own, error) = if is_twin {
            (&mut self.twin, &mut self.move_state.error)
        } else {
            (&mut self.own, &mut self.session_error)
        };
        let Some(own) = own.as_mut().filter(|own| own.session.id == id) else { return };
        let Some(sent) = own.sent.take() else { return };
        if let Response::Failed(reason) = &response {
            *error = Some(reason.clone());
        }
        match response {
            Response::Written(version) => {
                *error = None;
                // A new twin must be recorded in the table.
                self.dirty |= is_twin && own.valid_until.is_none();
                let lease = own.session.lease();
                let from = if rules.has(Rule::CountFromSend) { sent } else { now };
                let usable = if rules.has(Rule::ClockMargin) { lease / 10 * 9 } else { lease };
                own.version = Some(version);
                own.valid_until = Some(from + usable);
                own.next = sent + lease / 3;
                if !is_twin {
                    self.answers.advance(Progress::Renewing, Progress::Renewed);
                }
            }
            // Never retry creating a session under the same id. A delayed copy of the request could revive the session
            // after it was revoked.
            _ if own.valid_until.is_none() => {
                self.delete_session(side);
                self.create_at = now + retry_delay;
                self.sweep_by(now + self.lease);
            }
            Response::Found(record, version) if matches!(&record.0, Content::Session(found) if !found.revoked) => {
                own.version = Some(version);
            }
            Response::Found(..) | Response::Absent if is_twin && !rules.has(Rule::LoseBoth) => self.twin = None,
            Response::Found(..) | Response::Absent => {
                self.abandon();
                // The store may have been wiped. Read the table again to find out.
                self.refresh();
            }
            Response::Conflict => {
                own.version = None;
                self.refresh();
            }
            // Renewing only the other session would keep the stopped shards from running anywhere.
            _ if is_twin && own.valid_until <= Some(now) && rules.has(Rule::NeedTwin) => self.abandon(),
            Response::Failed(_) | Response::Listed(_) => {
                own.version = None;
                // A request that has timed out is repeated at once.
                own.next = sent + retry_delay;
            }
        }
    }

    /// Deletes the session in a store. A twin does not outlive the session in the home store.
    pub(super) fn delete_session(&mut self, side: Side) {
        if let Some(own) = self.session_in(side).take() {
            self.send(side, Lane::Cleanup(own.session.id), Operation::Delete);
        }
        if side == self.home {
            self.delete_session(side.other());
        }
    }
}
