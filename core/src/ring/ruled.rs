//! Merging by the rules of one ring, and the codec that does it.

use std::sync::Arc;
use std::time::Duration;

use super::admission::admit;
use super::ahead;
use super::codec::RingCodec;
use super::compat::merge_dskit;
use super::desc::Desc;
use super::lattice::join_beats;
use super::offset::ClockOffset;
use super::rules::{MergeStrategy, RingRules};
use crate::clock::Now;
use crate::kv::admission::{Admitted, Known};
use crate::kv::roll::Roll;
use crate::kv::{Codec, CodecError, Joined, Mergeable, TypeMismatch, Value, ValueError};

impl RingRules {
    /// The codec of a ring with these rules.
    #[must_use]
    pub fn codec(self) -> impl Codec {
        self.codec_by(ClockOffset::default())
    }

    /// The same for a node that may learn how far its clock is off: entries of others are then judged by their clocks,
    /// and removals dated by them, so that the others take them.
    #[must_use]
    pub fn codec_by(self, clock: ClockOffset) -> impl Codec {
        Ruled { rules: self, clock }
    }

    /// Merges `update` into `stored` and returns what changed, or `None` when nothing did.
    pub fn merge(&self, stored: &mut Desc, update: &Desc, now: Now) -> Option<Desc> {
        match self.merge {
            MergeStrategy::Lattice => stored.join(update, now),
            MergeStrategy::Dskit => merge_dskit(stored, update, false, now.unix_secs()),
        }
    }

    /// Joins `update` into a stored ring, by these rules and without what is dated ahead; see [`ahead`].
    /// `theirs`: our clock as it would be if it were right, in Unix seconds.
    pub(super) fn join(&self, stored: &Value, update: &Value, now: Now, theirs: i64) -> Result<Joined, ValueError> {
        let known = stored.downcast_ref::<Desc>().ok_or(TypeMismatch)?;
        let update = update.downcast_ref::<Desc>().ok_or(TypeMismatch)?;
        // What is older than a date that does not lie ahead does not lie ahead either, so nothing has to yield to it.
        let (mut joined, latest) = (known.clone(), ahead::latest(theirs, self.max_clock_skew));
        if self.merge == MergeStrategy::Lattice
            && let Some(change) = join_beats(&mut joined, update, latest)
        {
            return Ok(Joined { value: Value::new(joined), change: Some(Value::new(change)) });
        }
        // Our own heartbeats come in by our own clock, whichever it is.
        let latest = theirs.max(now.unix_secs());
        let credible = ahead::credible(update, Some(known), latest, self.max_clock_skew);
        let update = credible.as_ref().unwrap_or(update);
        if let Some(rest) = ahead::yielding(known, update, theirs, self.max_clock_skew) {
            joined = rest;
        }
        Ok(match self.merge(&mut joined, update, now) {
            Some(change) => Joined { value: Value::new(joined), change: Some(Value::new(change)) },
            None => Joined { value: stored.clone(), change: None },
        })
    }

    /// What has to be joined into `base` to obtain `new`, without what is dated ahead.
    /// `theirs` as in [`RingRules::join`].
    pub(super) fn delta(
        &self,
        new: &Value,
        base: Option<&Value>,
        now: Now,
        theirs: i64,
    ) -> Result<Option<Value>, ValueError> {
        let ring = |value: &Value| value.downcast_ref::<Desc>().cloned().ok_or(TypeMismatch);
        let (mut new, mut base) = (ring(new)?, base.map(ring).transpose()?);
        let skew = self.max_clock_skew;
        let Some(stored) = base.as_mut() else {
            new = ahead::credible(&new, None, theirs.max(now.unix_secs()), skew).unwrap_or(new);
            return Ok(new.delta(None, now).map(Value::new));
        };
        // Of what is stored `new` has a copy, which is no news.
        if let Some(rest) = ahead::yielding(stored, &new, theirs, skew) {
            *stored = rest;
        }
        // What our own clock wrote when it was ahead is removed at a time that others take.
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

    /// What of a ring from another node may be joined; see [`admit`].
    pub(super) fn admit(&self, incoming: Value, known: Known<'_>, now: Now) -> Admitted {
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

/// [`RingCodec`] with rules of its own.
struct Ruled {
    rules: RingRules,
    clock: ClockOffset,
}

impl Codec for Ruled {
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

    fn roll(&self, key: &str) -> Option<Box<dyn Roll>> {
        RingCodec.roll(key)
    }

    fn admit(&self, incoming: Value, known: Known<'_>, now: Now) -> Admitted {
        let theirs = Duration::from_secs(u64::try_from(self.clock.theirs(now)).unwrap_or_default());
        self.rules.admit(incoming, known, Now { unix: theirs, ..now })
    }
}
