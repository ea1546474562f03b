//! State that survives a restart of the multi store's actor.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::config::MultiConfig;
use super::message::OpId;
use super::outbox::Outbox;
use super::removals::{Absences, Corrections};
use super::side::Side;
use crate::clock::Now;
use crate::kv::Value;
use crate::shared_map::SharedMap;

/// The part of a [`super::MultiCore`] that survives an actor restart: phase, outbox, intents and known values.
///
/// Cloning only increments a few reference counts. The maps are shared, and a later change copies only a small part of
/// them.
#[derive(Clone, Debug)]
pub struct Durable {
    pub(super) primary: Side,
    pub(super) mirror: bool,
    pub(super) generation: u64,
    pub(super) waiting: bool,
    /// The target of a pending flip.
    pub(super) pending: Option<Side>,
    /// For each key, the merge of all values delivered to readers or acknowledged to writers.
    pub(super) known: SharedMap<Arc<str>, Value>,
    /// The ring entries for which the primary overrules `known`.
    pub(super) corrections: Corrections,
    /// The ring entries that the primary lacks and the other store may still have.
    pub(super) absences: Absences,
    /// Pending writes for side A and side B.
    pub(super) outbox: [Outbox; 2],
    /// The changes that running operations are about to make.
    pub(super) intents: SharedMap<OpId, Intent>,
    /// Deletes whose outcome is unknown.
    pub(super) unconfirmed: SharedMap<Arc<str>, UnconfirmedDelete>,
    /// The last outbox position assigned.
    pub(super) seq: u64,
    pub(super) last_task: u64,
    pub(super) totals: Totals,
    /// When the secondary last had all the data.
    pub(super) safe_at: Option<Instant>,
    /// After a flip with mirroring on: backfill runs that start before this time delay copying keys that only the new
    /// primary has.
    pub(super) settles_until: Option<Instant>,
    /// The progress of a restore.
    pub(super) restore_stage: RestoreStage,
    /// After a start with an empty gossip store and mirroring off: the number of checks that found keys in the
    /// secondary.
    pub(super) after_crash: Option<u32>,
    /// The error from a primary that rejects ring writes.
    pub(super) refused: Option<RefusedWrite>,
}

/// The change that a running operation is about to make, and on which side.
#[derive(Clone, Debug)]
pub(super) struct Intent {
    pub(super) key: Arc<str>,
    pub(super) side: Side,
    pub(super) delta: Value,
}

/// Counters for the status.
#[derive(Clone, Debug, Default)]
pub(super) struct Totals {
    pub(super) mirrored: u64,
    pub(super) errors: u64,
    /// Queued writes that were dropped because their key was deleted.
    pub(super) dropped: u64,
    pub(super) flips: u64,
    pub(super) last_flip_took: Option<Duration>,
    /// The delay of the last mirrored write, and when it was delivered.
    pub(super) last_lag: Option<(Duration, Instant)>,
    pub(super) last_error: Option<String>,
}

impl Durable {
    pub(super) fn new(config: &MultiConfig) -> Self {
        Self {
            primary: Side::A,
            mirror: config.mirror_enabled,
            generation: 0,
            waiting: config.wait_for_runtime,
            pending: None,
            known: SharedMap::default(),
            corrections: Corrections::default(),
            absences: Absences::default(),
            outbox: [Outbox::default(), Outbox::default()],
            intents: SharedMap::default(),
            unconfirmed: SharedMap::default(),
            seq: 0,
            last_task: 0,
            totals: Totals::default(),
            safe_at: None,
            settles_until: None,
            restore_stage: RestoreStage::None,
            after_crash: None,
            refused: None,
        }
    }

    /// Returns the number of queued keys in both outboxes.
    pub(super) fn outbox_len(&self) -> usize {
        self.outbox.iter().map(Outbox::len).sum()
    }

    /// Returns the age of the oldest unacknowledged write.
    pub(super) fn oldest_write(&self, now: Now) -> Option<Duration> {
        let oldest = self.outbox.iter().filter_map(Outbox::oldest).min()?;
        Some(now.mono.saturating_duration_since(oldest))
    }
}

/// A delete that may or may not have been applied.
#[derive(Clone, Debug)]
pub(super) struct UnconfirmedDelete {
    /// The side that the delete was sent to.
    pub(super) side: Side,
    /// The number of checks so far.
    pub(super) times: u32,
    /// When the next check is due.
    pub(super) due: Instant,
    /// When to stop checking. A store that still has the key is checked for a while, because the delete may be in
    /// flight. Checks of a former primary also end, because other nodes may write the key to the new one.
    pub(super) until: Option<Instant>,
}

/// An ongoing failure of ring writes to a store.
#[derive(Clone, Debug)]
pub(super) struct RefusedWrite {
    pub(super) side: Side,
    pub(super) since: Instant,
    /// The time of the latest failure.
    pub(super) at: Instant,
    pub(super) answer: String,
}

/// The progress of a restore, kept so that a restarted actor can continue it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RestoreStage {
    /// No restore is running.
    #[default]
    None,
    /// Checking whether the primary has any live data.
    Checking,
    /// Merging the secondary into the primary. The primary is not checked again, because this node may have written its
    /// data.
    Copying,
}
