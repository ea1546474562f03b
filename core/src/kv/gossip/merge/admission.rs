//! Applies a codec's [admission](crate::kv::admission) to a peer's value, and reports the entries that it refuses.

use std::time::Instant;

use super::outcome::{Outcome, Rejection};
use crate::clock::Now;
use crate::kv::admission::{Admitted, Known};
use crate::kv::codec::KeyCodec;
use crate::kv::gossip::state::stored::Stored;
use crate::kv::gossip::state::{FUTURE_REPORT_INTERVAL, Origin, REFUSED_REPORT_INTERVAL};
use crate::kv::gossip::{GossipStore, Output};
use crate::kv::value::Value;

/// The part of a peer's value that may be merged.
pub(crate) struct Admission {
    pub(crate) value: Value,
    /// [`Outcome::Refused`], or else [`Outcome::Unchanged`].
    pub(crate) outcome: Outcome,
}

impl Admission {
    pub(crate) fn refuses_all(&self) -> bool {
        self.outcome == Outcome::Refused && self.value.is_empty()
    }
}

impl GossipStore {
    pub(crate) fn admit(
        &mut self,
        now: Now,
        key: &str,
        codec: &KeyCodec,
        value: Value,
        stored: Option<&Stored>,
        origin: Origin,
    ) -> Result<Admission, Rejection> {
        if origin.is_trusted {
            return Ok(Admission { value, outcome: Outcome::Unchanged });
        }
        let known = stored.map_or_else(Known::default, |stored| Known {
            value: Some(&stored.value),
            forgotten: stored.forgotten.as_ref(),
        });
        let admitted = codec.try_admit(value, known, now).map_err(|_| Rejection::Panicked)?;
        let Admitted { value, refused, ahead, reply } = admitted;
        if refused.is_empty() {
            return Ok(Admission { value, outcome: Outcome::Unchanged });
        }

        self.stats.entries_refused.add(refused);
        if let Some((stored, reply)) = stored.zip(reply) {
            let version = self.contents.lock().last_version;
            self.sender().broadcast_part(now, key.into(), stored, &reply, version, false);
        }
        let mut state = self.contents.lock();
        state.refused.add(refused);
        let is_due =
            |last: Option<Instant>, interval| last.is_none_or(|at| now.mono.saturating_duration_since(at) >= interval);
        if !ahead.is_empty() && is_due(state.ahead_reported_at, FUTURE_REPORT_INTERVAL) {
            state.ahead_reported_at = Some(now.mono);
            state.outputs.push_back(Output::EntriesAhead { key: key.into(), names: ahead });
        }
        if is_due(state.refused_reported_at, REFUSED_REPORT_INTERVAL) {
            state.refused_reported_at = Some(now.mono);
            let refused = std::mem::take(&mut state.refused);
            state.outputs.push_back(Output::Refused { key: key.into(), refused });
        }
        Ok(Admission { value, outcome: Outcome::Refused })
    }
}
