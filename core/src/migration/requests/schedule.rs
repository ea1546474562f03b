//! Schedules periodic samples of the rings in the secondary store.
//!
//! Several state machines read the same rings, and so does every mirrored write. A ring that any of them has read needs
//! no further request until a whole interval has passed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    due: Option<Instant>,
    /// When each ring was last sampled, or its last sample was requested.
    sampled: BTreeMap<Arc<str>, Instant>,
}

impl Schedule {
    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.due.filter(|due| *due > now)
    }

    /// Returns whether any ring may need a sample.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.next_deadline(now).is_none()
    }

    /// Records a sample that another request provided, which postpones the ring's next one.
    pub(crate) fn postpone(&mut self, key: &Arc<str>, now: Instant) {
        self.sampled.insert(key.clone(), now);
    }

    /// Returns the rings among `keys` whose last sample is at least `interval` old, and counts them as sampled.
    pub(crate) fn take_due(&mut self, mut keys: Vec<Arc<str>>, interval: Duration, now: Instant) -> Vec<Arc<str>> {
        self.sampled.retain(|_, at| *at + interval > now);
        keys.retain(|key| !self.sampled.contains_key(key));
        self.sampled.extend(keys.iter().map(|key| (key.clone(), now)));
        self.due = Some(self.sampled.values().min().map_or(now, |at| *at) + interval);
        keys
    }
}
