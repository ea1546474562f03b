//! Schedules periodic samples of the rings in the secondary store.
//!
//! Several state machines read the same rings, and so does every mirrored write. A ring that any of them has read needs
//! no further request until a whole interval has passed.
//!
//! These requests can overlap, and a slow one may then return an older value than its predecessor. A sample therefore
//! counts only if its task started after the previous sample had arrived.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::job::Requester;
use crate::kv::Value;
use crate::migration::model::message::TaskId;
use crate::migration::shared::Shared;

/// A ring's value in the secondary store.
pub(crate) struct Sample<'a> {
    /// The task that read the value.
    pub(crate) task: TaskId,
    /// The state machine that requested the value, or `None` for a mirrored write.
    pub(crate) reader: Option<Requester>,
    pub(crate) key: &'a Arc<str>,
    pub(crate) found: Option<&'a Value>,
}

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    due: Option<Instant>,
    /// When each ring was last sampled, or its last sample was requested.
    sampled: BTreeMap<Arc<str>, Instant>,
    /// The latest task that had started when each ring's last sample arrived.
    last_started: BTreeMap<Arc<str>, TaskId>,
}

impl Schedule {
    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.due.filter(|due| *due > now)
    }

    /// Returns whether any ring may need a sample.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.next_deadline(now).is_none()
    }

    /// Records a sample, and returns `false` if it must be ignored because it may be older than the previous one. A
    /// sample that another state machine's request provided postpones the ring's next one.
    pub(crate) fn accept(&mut self, shared: &Shared, sample: &Sample<'_>, own: Requester, now: Instant) -> bool {
        if self.last_started.get(sample.key).is_some_and(|last| sample.task <= *last) {
            return false;
        }
        self.last_started.insert(sample.key.clone(), TaskId(shared.durable.last_task));
        if sample.reader != Some(own) {
            self.sampled.insert(sample.key.clone(), now);
        }
        true
    }

    /// Returns the rings among `keys` whose last sample is at least `interval` old, and counts them as sampled.
    pub(crate) fn take_due(&mut self, mut keys: Vec<Arc<str>>, interval: Duration, now: Instant) -> Vec<Arc<str>> {
        self.last_started.retain(|key, _| keys.contains(key));
        self.sampled.retain(|_, at| *at + interval > now);
        keys.retain(|key| !self.sampled.contains_key(key));
        self.sampled.extend(keys.iter().map(|key| (key.clone(), now)));
        self.due = Some(self.sampled.values().min().map_or(now, |at| *at) + interval);
        keys
    }
}
