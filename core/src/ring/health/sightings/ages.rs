//! The heartbeats that do not count as sent at their timestamps.
//!
//! When the health clock jumps, every heartbeat that the node has keeps its age. A later heartbeat gets no such credit,
//! but never makes its instance older: after a pause, a backlog of old heartbeats arrives first.
//!
//! A future timestamp does not show when a heartbeat was sent: the writer's clock was ahead, or all clocks were and
//! have been corrected. By the timestamp alone, a dead instance would appear alive until the clock caught up. Such a
//! heartbeat therefore counts as sent when it was first seen, and a live instance sends another. dskit does not after
//! its clock was set back, because merges reject its older timestamps. Its membership in gossip counts instead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::clock::Now;
use crate::ring::desc::Desc;
use crate::ring::health::membership::Membership;

/// The exceptions of one ring. Each ends with a heartbeat that needs none, or with its instance.
#[derive(Clone, Debug)]
pub(super) struct Ages {
    by_id: BTreeMap<Arc<str>, Age>,
    /// The jumps of the health clock that have been credited.
    skipped_ms: i64,
}

/// An instance's last heartbeat. Its times are since the Unix epoch.
#[derive(Clone, Copy, Debug)]
struct Age {
    timestamp: Duration,
    /// The health time of the instance's last sign of life.
    sign: Duration,
    /// Whether the timestamp is in the future and a live member may be unable to replace it.
    is_vouched_for: bool,
    /// Whether gossip has had a member of the instance's name. No other member can then vouch for the instance.
    had_member: bool,
}

impl Age {
    const fn new(timestamp: Duration, sign: Duration) -> Self {
        Self { timestamp, sign, is_vouched_for: false, had_member: false }
    }

    const fn sent_at(self) -> Duration {
        if self.is_vouched_for { self.timestamp } else { self.sign }
    }

    fn consult(&mut self, id: &str, now: Now, members: &impl Membership) {
        let member = members.member(id);
        self.had_member |= member.is_some();
        self.is_vouched_for = self.timestamp > self.sign
            && (self.is_vouched_for || self.timestamp > now.unix)
            && match member {
                Some(member) => member.is_foreign && member.verdict.is_live(),
                None => !self.had_member && members.has_foreign_member(),
            };
        if self.is_vouched_for {
            self.sign = self.sign.max(self.timestamp.min(now.unix));
        }
    }
}

impl Ages {
    pub(super) const fn new() -> Self {
        Self { by_id: BTreeMap::new(), skipped_ms: 0 }
    }

    /// Credits a jump of the health clock to the heartbeats in `seen`. Returns whether there was one.
    pub(super) fn skip_to(&mut self, skipped_ms: i64, seen: &Desc) -> bool {
        let jump_ms = skipped_ms.saturating_sub(std::mem::replace(&mut self.skipped_ms, skipped_ms));
        if jump_ms == 0 {
            return false;
        }
        let jump = Duration::from_millis(jump_ms.unsigned_abs());
        for (id, entry) in seen.live() {
            let Some(timestamp) = since_epoch(entry.timestamp) else { continue };
            let age = self.by_id.entry(id.clone()).or_insert(Age::new(timestamp, timestamp));
            age.sign = if jump_ms > 0 { age.sign.saturating_add(jump) } else { age.sign.saturating_sub(jump) };
            age.is_vouched_for = false;
        }
        true
    }

    /// Records a changed entry with its timestamp, or the removal of the instance.
    pub(super) fn record(&mut self, id: &Arc<str>, timestamp: Option<i64>, now: Now, members: &impl Membership) {
        let known = self.by_id.remove(id);
        let Some(timestamp) = timestamp.and_then(since_epoch) else { return };
        let arrival = Age::new(timestamp, timestamp.min(now.unix));
        let mut age = match known {
            Some(known) if known.timestamp == timestamp => known,
            Some(known) => Age { sign: known.sign.max(arrival.sign), had_member: known.had_member, ..arrival },
            None => arrival,
        };
        if age.sign != timestamp {
            age.consult(id, now, members);
            self.by_id.insert(id.clone(), age);
        }
    }

    /// Checks the exceptions against the members. Returns whether any heartbeat's time has changed.
    pub(super) fn check(&mut self, now: Now, members: &impl Membership) -> bool {
        let mut has_changed = false;
        for (id, age) in &mut self.by_id {
            let before = age.sent_at();
            age.consult(id, now, members);
            has_changed |= age.sent_at() != before;
        }
        has_changed
    }

    /// Returns the health time at which a heartbeat counts as sent, or `None` if it is from before 1970.
    pub(super) fn sent_at(&self, id: &str, timestamp: i64) -> Option<Duration> {
        let timestamp = since_epoch(timestamp)?;
        let age = self.by_id.get(id).filter(|age| age.timestamp == timestamp);
        Some(age.map_or(timestamp, |age| age.sent_at()))
    }
}

fn since_epoch(timestamp: i64) -> Option<Duration> {
    u64::try_from(timestamp).ok().map(Duration::from_secs)
}
