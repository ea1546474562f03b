//! Watches other sessions, and revokes those that have not been renewed for a whole lease.
//!
//! A healthy node watches only its *neighbours*, the participants just before it. If two of them miss a renewal, the
//! sessions that those two watched may have no watcher left, so the node watches all. A watch ends only when the session
//! is gone, or is seen to be renewed by a live participant.

use std::collections::BTreeMap;
use std::time::Duration;

use super::request::{Operation, Response, Side};
use super::{Goal, Leases};
use crate::claims::Session;
use crate::claims::lease_record::{Content, Lane, Record};
use crate::sharding::participants::WATCHED_SESSIONS;
use crate::sharding::rules::Rule;

/// The observation of one session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Watch {
    pub(super) next: Duration,
    pub(super) revoked: bool,
    /// The longest lease that a claim, the table or the session's record has stated.
    lease: Duration,
    /// The record's last seen version (`None` if the record was absent), and when that version was first seen.
    seen: Option<(Option<u64>, Duration)>,
    /// Whether the session is or was a neighbour's. Other sessions are read less often.
    near: bool,
    /// Whether the last read found a renewal.
    renewed: bool,
    /// Whether the session has missed a renewal.
    late: bool,
    in_flight: bool,
}

impl Leases {
    /// Returns `true` if a session that the table names is revoked.
    pub(super) fn is_revoked(&self, session: u64) -> bool {
        self.watches.get(&(self.store_of(false), session)).is_some_and(|watch| watch.revoked)
    }

    fn store_of(&self, is_away: bool) -> Side {
        match is_away {
            _ if !self.rules.has(Rule::SameStore) => Side::First,
            true => self.home.other(),
            false => self.home,
        }
    }

    pub(super) fn step_watches(&mut self, now: Duration, goal: &Goal) {
        let is_alarmed = self.watches.values().filter(|watch| watch.near && watch.late).count() >= WATCHED_SESSIONS;
        let owners = goal.acquire.iter().filter_map(|shard| self.table.owners.get(*shard as usize)?.as_ref());
        let wanted: BTreeMap<(Side, u64), Session> = (goal.live.values().filter(|_| is_alarmed))
            .chain(&goal.neighbours)
            .map(|session| (session, goal.away.contains(&session.id)))
            .chain(owners.map(|session| (session, false)))
            .filter(|(session, _)| Some(session.id) != self.own_id())
            .map(|(session, is_away)| ((self.store_of(is_away), session.id), *session))
            .collect();
        self.watches.retain(|&(side, id), watch| {
            let is_over = matches!(watch.seen, Some((None, _))) || (watch.renewed && goal.live.contains_key(&id));
            watch.in_flight || watch.revoked || wanted.contains_key(&(side, id)) || (side == self.home && !is_over)
        });
        for (key, session) in wanted {
            let watch = self.watches.entry(key).or_default();
            watch.lease = watch.lease.max(session.lease());
            watch.near |= goal.neighbours.contains(&session);
        }
        let mut due = Vec::new();
        for (key, watch) in &mut self.watches {
            if !watch.in_flight && !watch.revoked && now >= watch.next {
                watch.in_flight = true;
                due.push(*key);
            }
        }
        due.into_iter().for_each(|(side, id)| self.send(side, Lane::Watch(id), Operation::Read));
    }

    pub(super) fn on_watch_response(&mut self, now: Duration, side: Side, id: u64, response: Response) {
        let poll = self.poll_interval();
        let rules = self.rules;
        let is_foreign = !self.has_created(id);
        let Some(watch) = self.watches.get_mut(&(side, id)).filter(|watch| watch.in_flight) else { return };
        watch.in_flight = false;
        watch.next = now + if watch.near { poll } else { self.lease / 3 };
        let version = match response {
            Response::Found(Record(Content::Session(found)), version) if !found.revoked => {
                self.found_predecessor |= is_foreign && found.writer == self.instance;
                watch.lease = watch.lease.max(Duration::from_millis(found.lease_ms.into()));
                Some(version)
            }
            // The session is known only from a listing, so its lease is unknown.
            Response::Absent if watch.lease.is_zero() => {
                self.watches.remove(&(side, id));
                return;
            }
            // The record may have been deleted by hand. Its owner still considers the lease valid until it expires, so
            // wait that long.
            Response::Absent => None,
            Response::Found(..) | Response::Written(_) => {
                watch.revoked = true;
                return;
            }
            // Restart the observation, so that the owner gets a whole lease period to renew after an outage.
            Response::Conflict | Response::Failed(_) | Response::Listed(_) => {
                watch.seen = None;
                watch.late = false;
                watch.next = now + poll;
                return;
            }
        };
        watch.renewed = watch.seen.is_some_and(|(seen, _)| seen != version);
        let since = watch.seen.filter(|_| !watch.renewed).map_or(now, |(_, since)| since);
        let expiry = since + if rules.has(Rule::WaitOutLease) { watch.lease } else { watch.lease / 2 };
        watch.seen = Some((version, since));
        watch.next = watch.next.min(expiry);
        watch.late = now >= since + watch.lease / 3 + poll / 4;
        if now < expiry {
            return;
        }
        if version.is_some() && rules.has(Rule::RevokeFirst) {
            watch.in_flight = true;
            self.write(side, Lane::Watch(id), self.session_record(0, true), version);
        } else {
            watch.revoked = true;
        }
    }
}
