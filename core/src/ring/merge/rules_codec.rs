//! Applies a ring's merge rules, and provides a codec that uses them.

use std::sync::Arc;
use std::time::Duration;

use super::admission::admit;
use super::dskit::merge_dskit;
use super::future_timestamps;
use super::lattice::merge_beats;
use super::rules::{MergeStrategy, RingRules};
use crate::clock::Now;
use crate::kv::admission::{Admitted, Known};
use crate::kv::heartbeat_tracker::HeartbeatTracker;
use crate::kv::{Codec, CodecError, Joined, Mergeable, TypeMismatch, Value, ValueError};
use crate::ring::codec::RingCodec;
use crate::ring::desc::Desc;
use crate::ring::health::clock_offset::ClockOffset;

impl RingRules {
    /// Returns a ring codec that applies these rules.
    #[must_use]
    pub fn codec(self) -> impl Codec {
        self.codec_with_clock(ClockOffset::default())
    }

    /// Like [`RingRules::codec`], but corrects the local time by `clock`. Remote entries are then checked against the
    /// peers' time, and removals get timestamps that peers accept.
    #[must_use]
    pub fn codec_with_clock(self, clock: ClockOffset) -> impl Codec {
        RulesCodec { rules: self, clock }
    }

    /// Merges `update` into `stored` and returns the change, or `None` if nothing changed.
    pub fn merge(&self, stored: &mut Desc, update: &Desc, now: Now) -> Option<Desc> {
        match self.merge {
            MergeStrategy::Lattice => stored.join(update, now),
            MergeStrategy::Dskit => merge_dskit(stored, update, false, now.unix_secs()),
        }
    }

    /// Joins `update` into a stored ring, excluding future entries; see [`future_timestamps`]. `theirs` is the
    /// corrected local time, in Unix seconds.
    pub(crate) fn join(&self, stored: &Value, update: &Value, now: Now, theirs: i64) -> Result<Joined, ValueError> {
        let known = stored.downcast_ref::<Desc>().ok_or(TypeMismatch)?;
        let update = update.downcast_ref::<Desc>().ok_or(TypeMismatch)?;
        // Fast path: if the update is newer and not in the future, the stored entries are not in the future either.
        let mut merged = known.clone();
        let latest = future_timestamps::latest(theirs, self.max_clock_skew);
        if self.merge == MergeStrategy::Lattice
            && let Some(change) = merge_beats(&mut merged, update, latest)
        {
            return Ok(Joined { value: Value::new(merged), change: Some(Value::new(change)) });
        }
        // Local heartbeats use the uncorrected clock, so accept timestamps up to the later of the two times.
        let latest = theirs.max(now.unix_secs());
        let credible = future_timestamps::without_future_entries(update, Some(known), latest, self.max_clock_skew);
        let update = credible.as_ref().unwrap_or(update);
        if let Some(rest) =
            future_timestamps::without_superseded_future_entries(known, update, theirs, self.max_clock_skew)
        {
            merged = rest;
        }
        Ok(match self.merge(&mut merged, update, now) {
            Some(change) => Joined { value: Value::new(merged), change: Some(Value::new(change)) },
            None => Joined { value: stored.clone(), change: None },
        })
    }

    /// Returns the delta from `base` to `new`, excluding future entries. `theirs` is as in [`RingRules::join`].
    pub(crate) fn delta(
        &self,
        new: &Value,
        base: Option<&Value>,
        now: Now,
        theirs: i64,
    ) -> Result<Option<Value>, ValueError> {
        let ring = |value: &Value| value.downcast_ref::<Desc>().cloned().ok_or(TypeMismatch);
        let mut new = ring(new)?;
        let mut base = base.map(ring).transpose()?;
        let skew = self.max_clock_skew;
        let Some(stored) = base.as_mut() else {
            new =
                future_timestamps::without_future_entries(&new, None, theirs.max(now.unix_secs()), skew).unwrap_or(new);
            return Ok(new.delta(None, now).map(Value::new));
        };
        // Remove from the base the future entries that `new` replaces with valid ones. Otherwise the replacements would
        // look older than the base and be left out of the delta.
        if let Some(rest) = future_timestamps::without_superseded_future_entries(stored, &new, theirs, skew) {
            *stored = rest;
        }
        // If the local clock is ahead, timestamp removals with the corrected time so that peers accept them.
        let secs = i64::try_from(skew.as_secs()).unwrap_or(i64::MAX);
        if theirs.saturating_add(secs) < now.unix_secs() {
            let ours = now.unix_secs().saturating_add(secs);
            let removed = stored
                .instances
                .iter()
                .filter(|(id, entry)| !new.instances.contains_key(id) && (theirs..=ours).contains(&entry.timestamp));
            let removed: Vec<Arc<str>> = removed.map(|(id, _)| id.clone()).collect();
            for id in removed {
                if let Some(mut entry) = stored.instances.get_mut(&id) {
                    entry.timestamp = theirs;
                }
            }
            let unix = Duration::from_secs(u64::try_from(theirs).unwrap_or_default());
            return Ok(new.delta(base.as_ref(), Now { unix, ..now }).map(Value::new));
        }
        Ok(new.delta(base.as_ref(), now).map(Value::new))
    }

    /// Filters a ring received from a peer; see [`admit`].
    pub(crate) fn admit(&self, incoming: Value, known: Known<'_>, now: Now) -> Admitted {
        let Some(desc) = incoming.downcast_ref::<Desc>() else { return incoming.into() };
        let known_ring = known.value.and_then(Value::downcast_ref::<Desc>);
        let forgotten = known.forgotten.and_then(Value::downcast_ref::<Desc>);
        match admit(desc, known_ring, forgotten, self, now) {
            None => incoming.into(),
            Some(admission) => Admitted {
                value: Value::new(admission.admitted),
                refused: admission.refused,
                ahead: admission.ahead.iter().map(ToString::to_string).collect(),
                reply: (!admission.removed.instances.is_empty()).then(|| Value::new(admission.removed)),
            },
        }
    }
}

/// A [`RingCodec`] with custom rules.
struct RulesCodec {
    rules: RingRules,
    clock: ClockOffset,
}

impl Codec for RulesCodec {
    fn id(&self) -> &str {
        RingCodec.id()
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>, CodecError> {
        RingCodec.encode(value)
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, CodecError> {
        RingCodec.decode(bytes)
    }

    fn decode_sharing(&self, bytes: &[u8], stored: &Value) -> Result<Value, CodecError> {
        RingCodec.decode_sharing(bytes, stored)
    }

    fn empty(&self) -> Option<Value> {
        RingCodec.empty()
    }

    fn to_json(&self, value: &Value) -> Result<serde_json::Value, CodecError> {
        RingCodec.to_json(value)
    }

    fn join(&self, stored: &Value, update: &Value, now: Now) -> Result<Joined, ValueError> {
        self.rules.join(stored, update, now, self.clock.theirs(now))
    }

    fn delta(&self, new: &Value, base: Option<&Value>, now: Now) -> Result<Option<Value>, ValueError> {
        self.rules.delta(new, base, now, self.clock.theirs(now))
    }

    fn goes_first(&self) -> bool {
        RingCodec.goes_first()
    }

    fn is_all_of(&self, change: &Value, update: &Value) -> bool {
        RingCodec.is_all_of(change, update)
    }

    fn roll(&self, key: &str) -> Option<Box<dyn HeartbeatTracker>> {
        RingCodec.roll(key)
    }

    fn admit(&self, incoming: Value, known: Known<'_>, now: Now) -> Admitted {
        self.rules.admit(incoming, known, self.clock.corrected(now))
    }
}
