//! A primary that answers reads and does not take what this node writes into a ring.
//!
//! With the mirror on, heartbeats go on into the other store meanwhile, and nothing of a move seems to be wrong:
//! nothing waits, and the other store has everything. So it is noted what the primary answered, as a condition of its
//! own. It does not hold up a flip: leaving such a store is what a flip is for. But there is no way back into it.

use super::durable::RefusedWrite;
use super::objection::Objection;
use super::ops::leaves_delta;
use super::shared::Shared;
use super::side::Side;
use super::status::millis;
use crate::clock::Now;
use crate::kv::StoreError;
use crate::ring::Desc;

impl Shared {
    /// A write to the primary ended. Of a ring: those are written again and again, and one that ends well proves that
    /// the store takes writes.
    pub(super) fn note_write(&mut self, key: &str, side: Side, error: Option<&StoreError>, now: Now) {
        let known = self.durable.known.get(key).is_some_and(|value| value.is::<Desc>());
        if !known && !self.config.rings.contains_key(key) {
            return;
        }
        match error {
            None => self.durable.refused = None,
            Some(error) if leaves_delta(error) => {
                let before = self.durable.refused.as_ref().filter(|refused| refused.side == side);
                let since = before.map_or(now.mono, |refused| refused.since);
                let answer = error.to_string();
                self.durable.refused = Some(RefusedWrite { side, since, at: now.mono, answer });
            }
            // Others won, or the callback gave up: that says nothing of the store.
            Some(_) => {}
        }
    }

    /// What the present primary answers, while it takes nothing. Rings are written in each heartbeat period: what was
    /// answered a whole timeout ago is not so any more, or nobody writes.
    pub(super) fn refused(&self, now: Now) -> Option<&RefusedWrite> {
        self.durable.refused.as_ref().filter(|refused| {
            refused.side == self.durable.primary
                && now.mono.saturating_duration_since(refused.at) <= self.config.heartbeat_timeout
        })
    }

    /// The gate `primary`.
    pub(super) fn primary_gate(&self, now: Now) -> Result<String, Objection> {
        let store = self.config.kind(self.durable.primary);
        match self.refused(now) {
            None => Ok(format!("{store} takes writes")),
            Some(refused) => {
                let since_ms = millis(now.mono.saturating_duration_since(refused.since));
                Err(Objection::WritesRefused { store, since_ms, error: refused.answer.clone() })
            }
        }
    }
}
