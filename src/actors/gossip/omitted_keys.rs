//! Reports keys that do not fit in a push/pull with a member of an older release. Other members fetch pages.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use annulus_core::kv::gossip::{GossipStore, LeftOut};
use parking_lot::Mutex;

use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;

/// Maximum keys reported individually. The rest are only counted.
const MAX_REPORTED_KEYS: usize = 16;

/// Interval after which omitted keys are rechecked. Annulus nodes rarely exchange their full state, so the next
/// push/pull may be far off.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The keys that did not fit in the last push/pull and for which a problem has been raised.
#[derive(Debug, Default)]
pub(crate) struct LeftOutKeys(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    keys: BTreeSet<Arc<str>>,
    /// The time of the last check and the size limit that it used.
    last_check: Option<(Instant, usize)>,
}

impl LeftOutKeys {
    /// Returns the size limit to check against, if keys were omitted and a recheck is due.
    pub(super) fn recheck_due(&self, now: Instant) -> Option<usize> {
        let mut known = self.0.lock();
        let (at, room) = known.last_check.filter(|_| !known.keys.is_empty())?;
        let is_due = now.saturating_duration_since(at) >= RECHECK_INTERVAL;
        is_due.then(|| {
            known.last_check = Some((now, room));
            room
        })
    }

    /// Clears the problems, because no member depends on push/pull for values.
    pub(super) fn clear(&self, events: &EventHub) {
        for key in std::mem::take(&mut self.0.lock().keys) {
            events.clear(ProblemCode::PushPullLeftOut, &key);
        }
    }

    /// Raises a problem for each omitted key and clears those of keys that fit again. `left_out` is sorted by size,
    /// largest first.
    pub(super) fn report(&self, events: &EventHub, store: &GossipStore, left_out: &[LeftOut], room: usize) {
        let mut known = self.0.lock();
        known.last_check = Some((events.env().instant(), room));
        if known.keys.is_empty() && left_out.is_empty() {
            return;
        }
        let keys = store.stats().keys;
        let mut named = BTreeSet::new();
        for LeftOut { key, size } in left_out.iter().take(MAX_REPORTED_KEYS) {
            let text = format!(
                "this key ({size} bytes) is left out of push/pull, because all {keys} keys together exceed the {room} \
                 bytes that a peer accepts. A member of a release before 0.1.3 may lack it after a restart. Upgrade \
                 all members, make the value smaller, or delete unused keys"
            );
            events.raise(ProblemCode::PushPullLeftOut, key, Severity::Warning, text);
            named.insert(key.clone());
        }
        if let Some(more) = left_out.len().checked_sub(MAX_REPORTED_KEYS).filter(|more| *more > 0) {
            let text = format!(
                "{} not fit in a push/pull; only the largest are listed. Make values smaller, or delete unused keys",
                annulus_core::plural::counted(more, "more key does", "more keys do")
            );
            events.raise(ProblemCode::PushPullLeftOut, "", Severity::Warning, text);
            named.insert("".into());
        }
        for key in known.keys.difference(&named) {
            events.clear(ProblemCode::PushPullLeftOut, key);
        }
        known.keys = named;
    }
}
