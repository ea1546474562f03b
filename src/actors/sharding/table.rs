//! The state of one shard table that the actor shares with the application's tasks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use annulus_core::sharding::{
    Admission, Backlog, Config, Input, LOSS_REPORTED_FOR, LoadShares, Origin, Sample, ShardMachine, ShardTable,
    ShardingEvent, ShardingStatus, StopReason, Summary,
};
use annulus_core::wording::list;
use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use tokio::sync::{Notify, broadcast, mpsc};
use tokio_util::sync::CancellationToken;

use super::orders::Orders;
use super::registry::Registry;
use super::run::{Run, Served, Ticket};
use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::notices::{self, Notice};
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::ring::watcher::shared::RingShared;
use crate::actors::slice::SliceClock;
use crate::env::Env;
use crate::stores::backend::Guarded;
use crate::task::watch;

/// The number of events buffered for a subscriber.
const EVENT_BUFFER: usize = 64;

/// The number of shards that a notice names.
const NAMED_SHARDS: usize = 8;

/// The clock that a table's state machine uses, and the time at which this node's lease expires.
pub(crate) struct LeaseClock {
    env: Env,
    origin: Instant,
    /// The expiry of the lease on this clock, in microseconds. `u64::MAX` if the table does not use leases.
    lease_until: AtomicU64,
}

impl LeaseClock {
    pub(super) fn now(&self) -> Duration {
        self.env.boot_time().unwrap_or_else(|| self.env.instant().saturating_duration_since(self.origin))
    }

    pub(super) fn extend_lease(&self, until: Duration) {
        self.lease_until.store(u64::try_from(until.as_micros()).unwrap_or(0), Ordering::Release);
    }

    #[inline]
    pub(super) fn is_lease_valid(&self) -> bool {
        let until = self.lease_until.load(Ordering::Acquire);
        until == u64::MAX || self.now() < Duration::from_micros(until)
    }
}

impl SliceClock for Arc<LeaseClock> {
    fn coarse(&self) -> Duration {
        self.env.coarse_time().unwrap_or_else(|| self.now())
    }

    /// If the lease has lapsed, the next poll of the task cancels the shard.
    #[inline]
    fn may_run(&self) -> bool {
        self.is_lease_valid()
    }
}

/// The limits on requests that wait for a shard while it moves between nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitLimits {
    pub(crate) time: Duration,
    pub(crate) count: usize,
}

/// One shard table on this node.
pub(crate) struct Table {
    pub(crate) name: String,
    pub(crate) shards: u32,
    pub(crate) own_id: Arc<str>,
    pub(crate) handoff_timeout: Duration,
    pub(crate) limits: WaitLimits,
    pub(crate) ring: Arc<RingShared>,
    /// The key of the claims in the node's store.
    pub(super) key: String,
    /// The subject of the table's problems.
    pub(crate) subject: String,
    pub(super) problems: EventHub,
    /// The lease stores, and their names if they have any.
    pub(super) leases: Vec<Guarded>,
    pub(super) lease_stores: Vec<String>,
    pub(crate) orders: Orders,
    /// The prefix of the keys in `leases`. It includes `kv.root`, because leases bypass the node's store.
    pub(super) lease_prefix: String,
    pub(super) clock: Arc<LeaseClock>,
    pub(crate) machine: Mutex<ShardMachine>,
    pub(crate) owners: ArcSwap<ShardTable>,
    /// The shards that accept requests on this node.
    pub(crate) served: Box<[ArcSwapOption<Served>]>,
    pub(crate) summary: watch::Sender<Summary>,
    /// Notified when `owners`, `served` or `summary` changes.
    pub(super) changed: watch::Sender<()>,
    pub(crate) events: broadcast::Sender<ShardingEvent>,
    /// The number of requests that are waiting for a shard while it moves between nodes.
    pub(crate) waiting: AtomicUsize,
    /// Cancelled when the node ends or the table is replaced. This cancels all shards.
    pub(crate) ended: CancellationToken,
    /// Set before the table is added to the node.
    #[cfg(feature = "messages")]
    pub(super) messages: std::sync::OnceLock<Arc<super::messages::Exchange>>,
    /// The latest run of each shard.
    runs: Mutex<Vec<Option<Arc<Run>>>>,
    starts: mpsc::UnboundedSender<Ticket>,
    inputs: Mutex<Vec<Input>>,
    wake: Arc<Notify>,
    is_fed: AtomicBool,
    pub(super) is_abandoned: AtomicBool,
}

impl Table {
    /// Creates a table, and the queue of the shards that the application must start.
    pub(crate) fn new(
        registry: &Registry,
        ring: Arc<RingShared>,
        config: Config,
        leases: Vec<Guarded>,
        limits: WaitLimits,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<Ticket>) {
        let lease_until = AtomicU64::new(if leases.is_empty() { u64::MAX } else { 0 });
        let clock = Arc::new(LeaseClock { env: registry.env.clone(), origin: registry.env.instant(), lease_until });
        let (starts, tickets) = mpsc::unbounded_channel();
        let machine = ShardMachine::new(clock.now(), config.clone());
        let table = Self {
            key: format!("{}-shards/{}", ring.key, config.name),
            lease_prefix: format!("{}{}-leases/{}/", registry.config.kv.root, ring.key, config.name),
            subject: format!("{}/{}", ring.name, config.name),
            problems: registry.events.clone(),
            shards: config.shards,
            own_id: config.own.id,
            handoff_timeout: config.handoff_timeout,
            name: config.name,
            limits,
            ring,
            leases,
            lease_stores: config.lease_stores,
            orders: Orders::default(),
            clock,
            owners: ArcSwap::new(machine.table()),
            machine: Mutex::new(machine),
            served: (0..config.shards).map(|_| ArcSwapOption::empty()).collect(),
            summary: watch::Sender::new(Summary::default()),
            changed: watch::Sender::new(()),
            events: broadcast::Sender::new(EVENT_BUFFER),
            waiting: AtomicUsize::new(0),
            ended: CancellationToken::new(),
            #[cfg(feature = "messages")]
            messages: std::sync::OnceLock::new(),
            runs: Mutex::new(vec![None; config.shards as usize]),
            starts,
            inputs: Mutex::default(),
            wake: registry.wake.clone(),
            is_fed: AtomicBool::new(false),
            is_abandoned: AtomicBool::new(false),
        };
        (Arc::new(table), tickets)
    }

    pub(crate) fn status(&self) -> ShardingStatus {
        let mut status = self.machine.lock().status();
        status.ring = self.ring.name.to_string();
        status.waiting = self.waiting.load(Ordering::Relaxed);
        status
    }

    /// Names the shards of a balanced table that alone exceed an instance's share of the load.
    pub(crate) fn hot_shard_notice(&self) -> Option<Notice> {
        self.machine.lock().balancing_status()?;
        let status = self.status();
        let shares = LoadShares::of(&status)?;
        let shards: Vec<_> = shares.oversized().iter().map(|one| format!("shard {}", one.shard)).collect();
        if shards.is_empty() {
            return None;
        }
        Some(notices::SHARD_TOO_HOT.with(format!(
            "Shard table {} cannot be balanced, because a single shard has more than an instance's share of the load: \
             {}. Split its busiest key, or use more shards.",
            self.name,
            list(shards, NAMED_SHARDS),
        )))
    }

    /// Queues an input for the table's state machine.
    pub(crate) fn send(&self, input: Input) {
        if self.ended.is_cancelled() {
            return;
        }
        let mut inputs = self.inputs.lock();
        // The first input of a batch has woken the actor already.
        let must_wake = inputs.is_empty() || !input.can_wait();
        inputs.push(input);
        drop(inputs);
        if must_wake {
            self.wake.notify_one();
        }
    }

    /// Leaves the table, because the application has no handle to it.
    pub(crate) fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Relaxed);
        self.send(Input::Leave);
    }

    /// Waits until `check` returns a value. Returns `None` if the table ends first.
    pub(crate) async fn wait<T>(&self, mut check: impl FnMut() -> Option<T>) -> Option<T> {
        let mut changed = self.changed.subscribe();
        loop {
            if let Some(found) = check() {
                return Some(found);
            }
            tokio::select! {
                biased;
                _ = changed.changed() => {}
                () = self.ended.cancelled() => return None,
            }
        }
    }

    /// Waits until this node has left the table and closed its message port. Returns whether it left in time, or `None`
    /// if the table ends first.
    pub(crate) async fn left(&self) -> Option<bool> {
        let in_time = self.wait(|| self.summary.borrow().left).await?;
        #[cfg(feature = "messages")]
        if let Some(exchange) = self.messages.get() {
            exchange.closed.cancelled().await;
        }
        Some(in_time)
    }

    /// Reports the panic that this thread has just caught in a shard, and returns its description.
    pub(super) fn report_panic(&self, shard: u32, panic: &str) -> String {
        #[cfg(feature = "messages")]
        let description = crate::actors::messages::scope::Scope::describe_panic(panic);
        #[cfg(not(feature = "messages"))]
        let description = format!("panicked: {panic}");

        let text = format!("shard table {}: shard {shard} {description}", self.name);
        self.problems.raise_for(LOSS_REPORTED_FOR, ProblemCode::ShardPanicked, &self.subject, Severity::Warning, text);
        description
    }

    pub(super) fn sample(&self, shard: u32) -> Sample {
        self.runs.lock()[shard as usize].as_ref().map(|run| run.meter.sample()).unwrap_or_default()
    }

    pub(super) fn backlog(&self, shard: u32) -> Backlog {
        let mut backlog = Backlog::default();
        #[cfg(feature = "messages")]
        if let Some(exchange) = self.messages.get() {
            backlog = exchange.backlog(shard);
        }
        if let Some(run) = &self.runs.lock()[shard as usize] {
            backlog.has_requests = run.has_requests();
            backlog.has_work |= run.meter.is_working();
        }
        backlog
    }

    pub(super) fn admit(&self, shard: u32, admission: Admission) {
        if let Some(run) = &self.runs.lock()[shard as usize] {
            run.set_paused(admission != Admission::All);
        }
        #[cfg(feature = "messages")]
        if let Some(exchange) = self.messages.get() {
            exchange.admit(shard, admission);
        }
        self.changed.send_replace(());
    }

    /// Returns the time until `machine`, which is this table's, must take the queued inputs and run a step.
    pub(super) fn time_to_step(&self, machine: &ShardMachine) -> Duration {
        machine.next_step(&self.inputs.lock()).saturating_sub(self.clock.now())
    }

    pub(super) fn take_inputs(&self) -> Vec<Input> {
        std::mem::take(&mut *self.inputs.lock())
    }

    /// Returns `true` on the first call only. That caller must start the task that watches the ring and the claims.
    pub(super) fn begin_feed(&self) -> bool {
        !self.is_fed.swap(true, Ordering::Relaxed)
    }

    pub(super) fn start(self: &Arc<Self>, shard: u32, epoch: u64, origin: Origin) {
        tracing::debug!(table = %self.name, shard, epoch, "starting a shard");
        let run = Arc::new(Run::new(shard, epoch, origin, self.clock.clone(), &self.ended));
        self.runs.lock()[shard as usize] = Some(run.clone());
        // If the application's runtime is gone, the dropped ticket reports the shard as stopped.
        drop(self.starts.send(Ticket::new(self.clone(), run)));
    }

    pub(super) fn hurry(&self, shard: u32) {
        if let Some(run) = &self.runs.lock()[shard as usize] {
            run.hurry();
        }
    }

    pub(super) fn stop(&self, shard: u32, reason: StopReason) {
        let run = self.runs.lock()[shard as usize].clone();
        if let Some(run) = run {
            run.close(reason);
        }
    }
}

/// A guard that counts a request as waiting for a shard until it is dropped.
pub(crate) struct Waiter<'a>(&'a AtomicUsize);

impl<'a> Waiter<'a> {
    pub(crate) fn admit(table: &'a Table) -> Option<Self> {
        let count = &table.waiting;
        let limit = table.limits.count;
        let admitted =
            count.try_update(Ordering::Relaxed, Ordering::Relaxed, |count| (count < limit).then(|| count + 1));
        admitted.is_ok().then(|| Self(count))
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
