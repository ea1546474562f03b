//! State shared by all the state machines, including the durable state and the actor's output queue.
//!
//! The core lends this state to one state machine at a time. Data that only one state machine needs is kept there
//! instead. State machines do not call each other: they emit a [`Signal`], which the core dispatches.

pub(super) mod durable;
pub(super) mod known_values;
pub(super) mod outbox;
pub(super) mod policy;
pub(super) mod rejected_writes;
pub(super) mod requests;
pub(super) mod unstorable;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::durable::Durable;
use self::outbox::{Reason, Stamp};
use self::policy::{DefaultPolicy, Policy};
use self::requests::Requests;
use self::requests::backoff::JitteredBackoff;
use self::requests::batch::{Batch, Batches};
use self::requests::job::Requester;
use super::model::config::MultiConfig;
use super::model::config::side::Side;
use super::model::data_loss::DiskObjections;
use super::model::event::MigrationEvent;
use super::model::message::Output;
use super::model::queued::Deletion;
use super::model::record::Permit;
use super::model::view::{Phase, View};
use crate::clock::Now;
use crate::kv::{StoreName, Value};

/// Multiplier for the comparison interval when the secondary is a remote server, where each comparison costs reads.
pub(super) const REMOTE_FACTOR: u32 = 6;

/// See the [module documentation](self).
#[derive(Debug)]
pub(crate) struct Shared {
    pub(super) config: MultiConfig,
    pub(super) durable: Durable,
    pub(super) backoff: JitteredBackoff,
    pub(super) requests: Requests,
    pub(super) batches: Batches,
    /// For each side, the keys that it can never hold, with the reasons.
    pub(super) unstorable: [BTreeMap<Arc<str>, String>; 2],
    /// For each side, whether it refuses every conditional delete.
    pub(super) lacks_atomic_delete: [bool; 2],
    pub(super) disks: DiskObjections,
    /// The actions for the actor, in order.
    pub(super) effects: VecDeque<Output>,
    /// The new primary, while a flip is copying the known values to it. Values seen in the meantime are sent there too.
    pub(super) carry_over_to: Option<Side>,
    /// Whether operations are held while an empty primary is restored.
    pub(super) restoring: bool,
    /// Whether writes of application values wait for the first attempt to record a flip in the new primary.
    pub(super) flip_unrecorded: bool,
    pub(super) signals: VecDeque<Signal>,
    /// Whether a guided migration checked the fleet's gates already, so that a flip skips the local check.
    pub(super) guided: bool,
    /// Whether the old store has been retired.
    pub(super) retired: bool,
    /// `DefaultPolicy`, except in tests.
    pub(super) policy: Arc<dyn Policy>,
    /// When expired tombstones were last removed from the known values.
    pub(super) pruned: Instant,
    published: Option<View>,
}

/// A notification from one state machine to others.
#[derive(Debug)]
pub(super) enum Signal {
    /// The key was just seen to exist. An in-flight response that says otherwise may be stale.
    KeySeen(Arc<str>),
    /// The key is confirmed deleted. Values read earlier must not be copied.
    Deleted(Arc<str>),
    /// The key may be incomplete in the secondary. Compare it and copy any missing data.
    Recheck(Arc<str>),
    /// Values that the backfill skipped as too large now fit.
    RetrySkipped,
    /// A store was brought up to date. Compare the stores now.
    CompareNow,
    /// A backfill of all keys has ended.
    Backfilled,
    /// Values were skipped as too large. Check their sizes again soon.
    CheckSizesSoon,
    /// The backfill needs permission to copy entries of an application value.
    CopyWanted(Arc<str>),
    /// The response to `CopyWanted`.
    CopyDecided(Arc<str>, Permit),
    /// The visit that ends the sweep with this number is over.
    SweepEnded(u64),
    /// Held operations can run.
    Release,
}

impl Shared {
    pub(super) fn new(config: MultiConfig, durable: Durable, now: Now) -> Self {
        Self {
            backoff: JitteredBackoff::new(&config),
            config,
            durable,
            requests: Requests::default(),
            batches: Batches::default(),
            unstorable: Default::default(),
            lacks_atomic_delete: [false; 2],
            disks: DiskObjections::default(),
            effects: VecDeque::new(),
            carry_over_to: None,
            restoring: false,
            flip_unrecorded: false,
            signals: VecDeque::new(),
            guided: false,
            retired: false,
            policy: Arc::new(DefaultPolicy),
            pruned: now.mono,
            published: None,
        }
    }

    /// Returns the primary's name.
    pub(super) fn primary_name(&self) -> StoreName {
        self.config.name(self.durable.primary)
    }

    /// Returns the secondary's name.
    pub(super) fn other_name(&self) -> StoreName {
        self.config.name(self.other())
    }

    /// Returns whether this node, and every other one that it knows from the record, reads `store`.
    pub(super) fn fleet_reads(&self, store: StoreName) -> bool {
        self.primary_name() == store && self.durable.record.known.all_read(store)
    }

    /// Returns whether the steps of the runtime file wait for this node's gates.
    pub(super) const fn checks_gates(&self) -> bool {
        self.config.require_parity && !self.guided
    }

    /// Returns the secondary's side.
    pub(super) fn other(&self) -> Side {
        self.durable.primary.other()
    }

    pub(super) fn event(&mut self, event: MigrationEvent) {
        self.effects.push_back(Output::Event(event));
    }

    /// Returns the current view.
    pub(super) fn view(&self) -> View {
        let durable = &self.durable;
        let phase = match (durable.pending.is_some(), durable.primary, durable.mirror) {
            (true, _, _) => Phase::Flipping,
            (false, Side::B, _) => Phase::Flipped,
            (false, Side::A, true) => Phase::Dual,
            (false, Side::A, false) => Phase::Wired,
        };
        View {
            primary: durable.primary,
            mirror_enabled: durable.mirror,
            generation: durable.generation,
            phase,
            waiting_for_runtime: self.holds_ops(),
        }
    }

    /// Returns whether operations are held because the primary is not known yet or is being restored.
    pub(super) const fn holds_ops(&self) -> bool {
        self.durable.waiting || self.restoring
    }

    /// Publishes the view if it has changed.
    pub(super) fn publish(&mut self) {
        let view = self.view();
        if self.published != Some(view) {
            self.published = Some(view);
            self.effects.push_back(Output::View(view));
        }
    }

    pub(super) fn signal(&mut self, signal: Signal) {
        self.signals.push_back(signal);
    }

    /// Sends the ready requests of the requesters that `allowed` accepts.
    pub(super) fn send_requests(&mut self, now: Now, allowed: impl Fn(Requester) -> bool) {
        while let Some(batch) = self.requests.next(&self.config, &mut self.durable.last_task, now.mono, &allowed) {
            self.send(batch);
        }
    }

    pub(super) fn send(&mut self, batch: Batch) {
        self.effects.extend(self.batches.start(batch));
    }

    /// Queues a delta in the outbox of `side`, unless this node is an observer. Returns its position in the outbox.
    pub(super) fn enqueue(&mut self, side: Side, key: &Arc<str>, delta: &Value, reason: Reason, now: Now) -> u64 {
        let stamp = self.stamp(now);
        // Skip a key that the store can never hold, because it would stay queued forever.
        if !self.config.observer && !self.check_unstorable(side, key) {
            self.durable.outbox[side.index()].push_delta(key, delta, stamp, reason, now);
        }
        stamp.seq
    }

    /// Queues a delete for `side`. Returns its outbox position.
    pub(super) fn enqueue_delete(&mut self, side: Side, key: &Arc<str>, deletion: Deletion, now: Now) -> u64 {
        let stamp = self.stamp(now);
        // A key that the store can never hold does not exist there, so it needs no delete.
        if self.config.keys.refusal(side, key).is_none() {
            self.durable.outbox[side.index()].push_delete(key, deletion, stamp, now);
        }
        stamp.seq
    }

    /// Assigns the next outbox position.
    pub(super) fn stamp(&mut self, now: Now) -> Stamp {
        self.durable.seq += 1;
        Stamp { seq: self.durable.seq, at: now.mono }
    }

    /// Returns whether writes acknowledged by the primary must also go to `side`.
    pub(super) fn mirrors_to(&self, side: Side) -> bool {
        side != self.durable.primary && (self.durable.mirror || self.carry_over_to.is_some())
    }

    /// Returns the delay of the last mirrored write or the age of the oldest queued write, whichever is greater.
    pub(super) fn mirror_lag(&self, now: Now) -> Duration {
        let waiting = self.durable.oldest_write(now).unwrap_or_default();
        // Ignore the last write's delay once it is older than a quarter of the heartbeat timeout. A newer write should
        // have replaced it by then.
        let memory = self.config.heartbeat_timeout / 4;
        let last = self.durable.totals.last_lag;
        let last = last.filter(|(_, at)| now.mono.saturating_duration_since(*at) <= memory);
        waiting.max(last.map(|(lag, _)| lag).unwrap_or_default())
    }

    /// Returns the time within which every node retries the writes in its outbox.
    pub(super) const fn settle_time(&self) -> Duration {
        self.config.retry_max.saturating_add(self.config.request_timeout())
    }

    /// Returns how long a write may differ between the stores because it is still being mirrored. Zero if mirroring is
    /// off.
    pub(super) const fn grace(&self) -> Duration {
        if self.durable.mirror { self.config.in_flight } else { Duration::ZERO }
    }

    /// Returns the interval between continuous comparisons.
    pub(super) fn parity_period(&self) -> Duration {
        self.config.parity_period * if self.other_name().is_remote() { REMOTE_FACTOR } else { 1 }
    }
}
