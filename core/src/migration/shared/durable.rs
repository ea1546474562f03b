//! State that survives a restart of the multi store's actor.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::outbox::Outbox;
use crate::clock::Now;
use crate::kv::Value;
use crate::migration::model::absence::Absences;
use crate::migration::model::config::side::Side;
use crate::migration::model::config::{MultiConfig, RuntimeMulti};
use crate::migration::model::corrections::Corrections;
use crate::migration::model::coverage::Coverage;
use crate::migration::model::message::OpId;
use crate::migration::model::queued::{Deletion, Queued};
use crate::migration::model::record_state::RecordState;
use crate::shared_map::SharedMap;

/// The state of a [`crate::migration::MultiCore`] that survives an actor restart. It includes the migration phase, the
/// queued writes, the changes that running operations are about to make, and the last known rings.
///
/// Cloning only increments a few reference counts. The maps are shared, and a later change copies only a small part of
/// them.
#[derive(Clone, Debug)]
pub struct Durable {
    pub(crate) primary: Side,
    pub(crate) mirror: bool,
    pub(crate) generation: u64,
    /// The wall-clock time of the last flip in microseconds, or 0.
    pub(crate) flipped_at: i64,
    pub(crate) waiting: bool,
    /// The first runtime configuration, while it waits for the migration record.
    pub(crate) first_runtime: Option<RuntimeMulti>,
    /// Whether the runtime file has the opposite of `mirror`, and that change must wait.
    pub(crate) is_mirror_changing: bool,
    /// The target of a pending flip.
    pub(crate) pending: Option<Side>,
    /// For each ring and shard table, the merge of all values delivered to readers or acknowledged to writers.
    pub(crate) known: SharedMap<Arc<str>, Value>,
    /// The ring entries for which the primary's state overrides the merged value in `known`.
    pub(crate) corrections: Corrections,
    /// The ring entries that the primary lacks and the other store may still have.
    pub(crate) absences: Absences,
    /// Pending writes for side A and side B.
    pub(crate) outbox: [Outbox; 2],
    /// The changes that running operations are about to make.
    pub(crate) intents: SharedMap<OpId, Intent>,
    /// This node's knowledge of the migration record.
    pub(crate) record: RecordState,
    /// The keys in use on this node that one of the stores cannot hold.
    pub(crate) unstorable_in_use: SharedMap<Arc<str>, ()>,
    /// Changes whose outcome is unknown.
    pub(crate) unconfirmed: SharedMap<Arc<str>, Unconfirmed>,
    /// The last outbox position assigned.
    pub(crate) seq: u64,
    pub(crate) last_task: u64,
    pub(crate) totals: Totals,
    /// When the secondary last had all the data.
    pub(crate) safe_at: Option<Instant>,
    /// Set after a flip with mirroring on. A backfill that starts before this time waits before it copies keys that
    /// only the new primary has.
    pub(crate) settles_until: Option<Instant>,
    /// The progress of a restore.
    pub(crate) restore_stage: RestoreStage,
    /// The prefixes under which the primary is complete.
    pub(crate) coverage: Coverage,
    /// The number of checks that found keys only in the secondary. Set only if the node started with an empty gossip
    /// store and mirroring off.
    pub(crate) after_crash: Option<u32>,
    /// The error from a primary that rejects ring writes.
    pub(crate) refused: Option<RefusedWrite>,
}

/// The change that a running operation is about to make, and on which side.
#[derive(Clone, Debug)]
pub(crate) struct Intent {
    pub(crate) key: Arc<str>,
    pub(crate) side: Side,
    pub(crate) delta: Value,
    /// Whether the operation deletes the key. `delta` is then the value that it deletes.
    pub(crate) deletes: bool,
}

/// Counters for the status.
#[derive(Clone, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) mirrored: u64,
    pub(crate) errors: u64,
    /// Queued writes that were dropped because their key was deleted, or their entries were removed.
    pub(crate) dropped: u64,
    pub(crate) flips: u64,
    pub(crate) last_flip_took: Option<Duration>,
    /// The delay of the last mirrored write, and when it was delivered.
    pub(crate) last_lag: Option<(Duration, Instant)>,
    pub(crate) last_error: Option<String>,
}

impl Durable {
    pub(crate) fn new(config: &MultiConfig) -> Self {
        Self {
            primary: Side::A,
            mirror: config.mirror_enabled,
            generation: 0,
            flipped_at: 0,
            waiting: config.wait_for_runtime,
            first_runtime: None,
            is_mirror_changing: false,
            pending: None,
            known: SharedMap::default(),
            corrections: Corrections::default(),
            absences: Absences::default(),
            outbox: [Outbox::default(), Outbox::default()],
            intents: SharedMap::default(),
            record: RecordState::default(),
            unstorable_in_use: SharedMap::default(),
            unconfirmed: SharedMap::default(),
            seq: 0,
            last_task: 0,
            totals: Totals::default(),
            safe_at: None,
            settles_until: None,
            restore_stage: RestoreStage::None,
            coverage: Coverage::Unknown,
            after_crash: None,
            refused: None,
        }
    }

    /// Returns the queued changes of an application value that a read of `side` may not show yet. Call this before the
    /// read, and apply the result to the value that it returns.
    #[must_use]
    pub fn queued(&self, side: Side, key: &str) -> Queued {
        self.outbox[side.index()].queued(key)
    }

    /// Returns `true` if any change of the key waits to be delivered to `side`.
    #[must_use]
    pub fn is_queued(&self, side: Side, key: &str) -> bool {
        self.outbox[side.index()].contains(key)
    }

    /// Returns the target of the pending flip, or else the primary.
    pub(crate) fn heads_for(&self) -> Side {
        self.pending.unwrap_or(self.primary)
    }

    /// Returns the number of queued keys in both outboxes.
    pub(crate) fn outbox_len(&self) -> usize {
        self.outbox.iter().map(Outbox::len).sum()
    }

    /// Returns the age of the oldest unacknowledged write.
    pub(crate) fn oldest_write(&self, now: Now) -> Option<Duration> {
        let oldest = self.outbox.iter().filter_map(Outbox::oldest).min()?;
        Some(now.mono.saturating_duration_since(oldest))
    }
}

/// Changes of one key that may or may not have been applied.
#[derive(Clone, Debug)]
pub(crate) struct Unconfirmed {
    /// The writes of an application value.
    pub(crate) written: Option<Value>,
    pub(crate) deleted: Option<Deletion>,
    /// The side that the changes were sent to.
    pub(crate) side: Side,
    /// The number of checks so far.
    pub(crate) times: u32,
    /// When the next check is due.
    pub(crate) due: Instant,
    /// When to stop checking. If the store lacks a change, checks continue for a while, because the change may be in
    /// flight. If the store is no longer the primary, checks must end too, because other nodes may write the key to the
    /// new primary.
    pub(crate) until: Option<Instant>,
}

/// An ongoing failure of ring writes to a store.
#[derive(Clone, Debug)]
pub(crate) struct RefusedWrite {
    pub(crate) side: Side,
    pub(crate) since: Instant,
    /// The time of the latest failure.
    pub(crate) at: Instant,
    pub(crate) answer: String,
}

/// The progress of a restore, kept so that a restarted actor can continue it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RestoreStage {
    /// No restore is running.
    #[default]
    None,
    /// Checking whether the primary has any live data.
    Checking,
    /// Merging the secondary into the primary. After a restart, the primary is not checked for live data again, because
    /// this restore may itself have written that data.
    Copying,
    /// Like `Copying`, while all operations are held.
    Holding,
    /// Like `Copying`, at an operator's request.
    Requested,
}
