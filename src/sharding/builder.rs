//! Configures and starts a shard table.

use std::convert::Infallible;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::claims::{MAX_BALANCED_SHARDS, MAX_SHARDS};
use annulus_core::sharding::{BALANCE_ROUND, Config, Input, Peer, StuckPolicy};
use rand::RngExt as _;
use tokio::sync::mpsc;

use super::{LeaseStore, OwnedShard, ShardRouter, Sharding, ShardingError};
#[cfg(feature = "messages")]
use crate::actors::messages::{Settings, Tasks};
#[cfg(feature = "messages")]
use crate::actors::sharding::messages::{Exchange, inbox::Inbox};
use crate::actors::sharding::registry::NotAdded;
use crate::actors::sharding::run::Ticket;
use crate::actors::sharding::table::{Table, WaitLimits};
use crate::node::RingHandle;
use crate::task;

const MAX_NAME_LEN: usize = 64;
const MAX_WEIGHT: u32 = 10_000;
const LEASES: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(3600);
/// The allowed handoff timeouts. Peers get a third of the timeout to agree to a move. That third must exceed the one
/// second that a new node spends learning about its peers before it starts shards.
const HANDOFF_TIMEOUTS: RangeInclusive<Duration> = Duration::from_secs(6)..=Duration::from_secs(86_400);
const STUCK_TIMES: RangeInclusive<Duration> = Duration::from_secs(2)..=Duration::from_secs(86_400);

/// How long starting a table waits for its settings to be checked against the stores. A conflict found within this time
/// fails the start. A later one is reported as a problem.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// A builder for a shard table, returned by [`Sharding::builder`].
#[derive(Debug)]
#[must_use]
pub struct ShardingBuilder {
    pub(super) ring: RingHandle,
    pub(super) name: String,
    shards: u32,
    weight: u32,
    leases: Option<(LeaseStore, Duration)>,
    handoff_timeout: Duration,
    /// `None` stops only a table without leases.
    stop_in_minority: Option<bool>,
    balance_by_load: bool,
    limits: WaitLimits,
    stuck: StuckPolicy,
    #[cfg(feature = "messages")]
    pub(super) messages: Settings,
    /// Whether the table starts inside a `LocalSet`.
    #[cfg(feature = "messages")]
    pub(super) is_local: bool,
}

impl ShardingBuilder {
    pub(super) const fn new(ring: RingHandle, name: String, shards: u32) -> Self {
        Self {
            ring,
            name,
            shards,
            weight: 1,
            leases: None,
            handoff_timeout: Duration::from_secs(30),
            stop_in_minority: None,
            balance_by_load: false,
            limits: WaitLimits { time: Duration::from_secs(10), count: 10_000 },
            stuck: StuckPolicy::DEFAULT,
            #[cfg(feature = "messages")]
            messages: Settings::DEFAULT,
            #[cfg(feature = "messages")]
            is_local: false,
        }
    }

    /// Sets this instance's share of the shards relative to the others, from 1 to 10,000. Default: 1.
    pub fn weight(self, weight: u32) -> Self {
        Self { weight, ..self }
    }

    /// Moves shards from busy instances to idle ones, so that each carries a share of the load that matches its weight.
    /// By default, shards are placed by count. The table may have at most 4,096 shards.
    ///
    /// Each request and message counts as one unit of load, unless the shard [charges](OwnedShard::charge) its costs.
    /// Balancing begins once all participants have it.
    /// [The guide](crate::sharding#placing-shards-by-load) has the details.
    pub fn balance_by_load(self) -> Self {
        Self { balance_by_load: true, ..self }
    }

    /// Protects every shard with a lease in `store`, so that it never has two owners and has a fencing token.
    ///
    /// `duration` is between 1 s and 1 h, and 10 s suits most services. A shorter lease speeds up failover, but stops
    /// all shards after a shorter outage of the store: 56 % of the lease, or 46 % with a message port, and up to 25
    /// points less if requests get lost. Store requests time out after a quarter of the lease.
    pub fn leases(self, store: impl Into<LeaseStore>, duration: Duration) -> Self {
        Self { leases: Some((store.into(), duration)), ..self }
    }

    /// Sets the time limit of a move, from 6 s to 24 h. Default: 30 s. Use the same value on all instances.
    ///
    /// A shard is cancelled if it has not stopped within half of this time. Without leases, the new owner starts after
    /// the whole time even if the shard was not released. Raise it if shards need long to save their state.
    pub fn handoff_timeout(self, handoff_timeout: Duration) -> Self {
        Self { handoff_timeout, ..self }
    }

    /// Stops this node's shards while it sees fewer than half of the last stable membership. This is the default for a
    /// table without leases, where the node also starts a shard only if half of that membership agrees.
    ///
    /// If most instances crash at once, the survivors stop too. They resume when enough instances have started, under
    /// any names, or when the dead ones are [forgotten](RingHandle::forget).
    pub fn stop_in_minority(self) -> Self {
        Self { stop_in_minority: Some(true), ..self }
    }

    /// Keeps running shards while this node sees fewer than half of the last stable membership. This is the default for
    /// a table with leases.
    ///
    /// Without leases, an isolated node then starts all shards without their state, beside the majority's runs. Its
    /// changes are lost when the network heals. Use this only if two owners do no harm, as in a cache.
    pub fn run_in_minority(self) -> Self {
        Self { stop_in_minority: Some(false), ..self }
    }

    /// Sets how long a request waits for a shard in transit. Default: 10 s. Requests fail during a planned move if
    /// the shard's stop and load together take longer. It is also the default deadline of a message.
    pub fn max_wait(self, time: Duration) -> Self {
        Self { limits: WaitLimits { time, ..self.limits }, ..self }
    }

    /// Sets how many requests may wait for shards in transit on this node. Default: 10,000.
    pub fn max_waiting(self, count: usize) -> Self {
        Self { limits: WaitLimits { count, ..self.limits }, ..self }
    }

    /// Sets how long a shard may have unfinished work without progress before the node reports `shard_stuck`, from 2 s
    /// to 24 h. Default: 30 s. Keep it above the time of your slowest handler.
    pub fn stuck_after(self, after: Duration) -> Self {
        Self { stuck: StuckPolicy { after, ..self.stuck }, ..self }
    }

    /// Cancels a [stuck](ShardingBuilder::stuck_after) shard and loads it again. State that it has not saved is lost.
    /// If the shard blocks its thread, the node gives up its shards instead.
    pub fn restart_stuck(self) -> Self {
        Self { stuck: StuckPolicy { restart: true, ..self.stuck }, ..self }
    }

    /// Joins the table, and spawns `run` on the current tokio runtime for each shard that this node gets.
    ///
    /// Requests do not wait for the task to load its state. Use [`ShardingBuilder::start_with`] if they must.
    ///
    /// The task should wait for [`OwnedShard::stopping`], save its state and return. If it ends earlier or panics, it
    /// starts again after a second. Shards begin to arrive about a second after this call, or after five if the node is
    /// alone in gossip and has no leases; see [`ShardRouter::settled`].
    ///
    /// If you drop the future, the node leaves the table, and you can start it again.
    ///
    /// # Errors
    /// Returns [`ShardingError`] if a setting is invalid or conflicts with the other instances.
    pub async fn start<F>(
        self,
        run: impl Fn(OwnedShard) -> F + Send + Sync + 'static,
    ) -> Result<Sharding, ShardingError>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.start_with(move |shard| std::future::ready(Ok::<_, Infallible>(((), run(shard))))).await
    }

    /// Like [`ShardingBuilder::start`], for shards that serve requests. `load` loads the shard's state, and returns a
    /// handle, such as the sender of a channel, and the shard's task.
    ///
    /// Requests wait until `load` has finished, and then get the handle from [`Sharding::local`]. If `load` fails, the
    /// shard starts again after a second, and then at growing intervals of up to 30 s.
    ///
    /// # Errors
    /// As [`ShardingBuilder::start`].
    pub async fn start_with<T, F, E, L>(
        self,
        load: impl Fn(OwnedShard) -> L + Send + Sync + 'static,
    ) -> Result<Sharding<T>, ShardingError>
    where
        L: Future<Output = Result<(T, F), E>> + Send + 'static,
        E: Display + 'static,
        T: Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let (router, driver) = self.register(true).await?;
        let load = Arc::new(load);
        task::spawn(driver.drive(move |ticket, shard| {
            let load = load.clone();
            task::spawn(async move {
                let work = async {
                    let failed = |error: E| format!("failed to load: {error}");
                    let (handle, task) = load(shard).await.map_err(failed)?;
                    ticket.serve(handle);
                    #[cfg(feature = "messages")]
                    let task = Inbox::beside(Inbox::open(&ticket), task);
                    task.await;
                    Ok(())
                };
                let clean = ticket.supervise(work).await;
                ticket.finish(clean);
            });
        }));
        checked(router).await.map(Sharding::new)
    }

    /// Follows the table without running shards, for example on a gateway. The node need not be an instance of the
    /// ring, and needs no access to the lease store.
    ///
    /// # Errors
    /// As [`ShardingBuilder::start`].
    pub async fn start_router(self) -> Result<ShardRouter, ShardingError> {
        let (router, _) = self.register(false).await?;
        checked(router).await
    }

    /// Validates the settings and adds the table to the node.
    pub(super) async fn register(self, runs_shards: bool) -> Result<(ShardRouter, Driver), ShardingError> {
        let invalid = |(setting, reason)| ShardingError::Invalid { table: self.name.clone(), setting, reason };
        self.validate(runs_shards).map_err(invalid)?;
        let (registry, ring) = self.ring.sharding();
        if let Some(abandoned) = registry.abandoned_table(&ring.name, &self.name) {
            abandoned.left().await;
        }
        #[cfg(feature = "messages")]
        let listener = self.open_port(runs_shards).await.map_err(invalid)?;
        let leases = self.leases.clone().filter(|_| runs_shards);
        let lease = leases.as_ref().map(|(_, duration)| *duration);
        let stores = leases.map(|(store, duration)| store.open(registry, self.shards, duration / 4)).transpose();
        let (lease_stores, backends) = stores.map_err(|reason| invalid(("leases", reason)))?.unwrap_or_default();
        let node = &registry.config.node;
        let config = Config {
            name: self.name.clone(),
            ring: ring.name.clone(),
            shards: self.shards,
            own: Peer::new(node.id.as_str(), node.address.as_str()),
            incarnation: registry.env.rng().random(),
            weight: runs_shards.then_some(self.weight),
            lease,
            lease_stores,
            epoch_base: registry.config.kv.lease_epoch_base,
            handoff_timeout: self.handoff_timeout,
            max_wait: self.limits.time,
            stop_in_minority: self.stop_in_minority.unwrap_or(lease.is_none()),
            stop_before_lapse: false,
            stuck: self.stuck,
            message_port: None,
            balance_round: self.balance_by_load.then_some(BALANCE_ROUND),
        };
        #[cfg(feature = "messages")]
        let incarnation = config.incarnation;
        #[cfg(feature = "messages")]
        let config = Config {
            message_port: listener.as_ref().map(|listener| listener.port),
            // Only a table with a message port can keep the states of stopped shards.
            stop_before_lapse: listener.is_some(),
            ..config
        };
        let (table, tickets) = Table::new(registry, ring.clone(), config, backends, self.limits);
        #[cfg(feature = "messages")]
        Exchange::start(&table, registry, self.messages, listener, incarnation, Tasks::start(self.is_local));
        registry.add(table.clone()).inspect_err(|_| table.ended.cancel()).map_err(|reason| match reason {
            NotAdded::Duplicate => ShardingError::AlreadyStarted(self.name.clone()),
            NotAdded::Closed => ShardingError::Closed,
        })?;
        let router = ShardRouter { table, ring: Arc::new(self.ring) };
        let driver = Driver { router: runs_shards.then(|| router.clone()), tickets, lease };
        Ok((router, driver))
    }

    fn validate(&self, runs_shards: bool) -> Result<(), (&'static str, String)> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        if !(1..=MAX_NAME_LEN).contains(&self.name.len()) || !self.name.bytes().all(is_allowed) {
            return Err(("name", format!("must be 1 to {MAX_NAME_LEN} ASCII letters, digits, '-' or '_'")));
        }
        for (setting, value, most) in [("shards", self.shards, MAX_SHARDS), ("weight", self.weight, MAX_WEIGHT)] {
            if !(1..=most).contains(&value) {
                return Err((setting, format!("must be between 1 and {most}, but is {value}")));
            }
        }
        if self.balance_by_load && self.shards > MAX_BALANCED_SHARDS {
            let reason = format!("allows at most {MAX_BALANCED_SHARDS} shards, but the table has {}", self.shards);
            return Err(("balance_by_load", reason));
        }
        let lease = self.leases.as_ref().map(|(_, duration)| ("leases", *duration, LEASES));
        for (setting, value, range) in lease.into_iter().chain([
            ("handoff_timeout", self.handoff_timeout, HANDOFF_TIMEOUTS),
            ("stuck_after", self.stuck.after, STUCK_TIMES),
        ]) {
            if !range.contains(&value) {
                let [least, most, value] = [*range.start(), *range.end(), value].map(humantime::format_duration);
                return Err((setting, format!("must have a duration between {least} and {most}, not {value}")));
            }
        }
        if runs_shards && self.ring.sharding().0.config.node.observer {
            return Err((
                "node.observer",
                "is set, and running shards writes to the store; use start_router".to_owned(),
            ));
        }
        if runs_shards && self.ring.own().is_none() {
            let ring = self.ring.name();
            return Err((
                "ring",
                format!("{ring:?} has no instance of this node; set rings[].join, or use start_router"),
            ));
        }
        Ok(())
    }
}

/// Waits briefly for the table's state machine to compare its settings with those in the stores. If they conflict,
/// leaves the table and returns an error.
pub(super) async fn checked(router: ShardRouter) -> Result<ShardRouter, ShardingError> {
    let table = &router.table;
    let mut start = UnfinishedStart(Some(table.clone()));
    let check = || {
        let summary = table.summary.borrow();
        (summary.checked || summary.refusal.is_some()).then(|| summary.refusal.clone())
    };
    match tokio::time::timeout(CHECK_TIMEOUT, table.wait(check)).await {
        Ok(Some(Some(reason))) => {
            // Ignore any error from leaving the table, because the caller needs to see the conflict instead.
            let _ = router.stop().await;
            Err(ShardingError::Refused { table: table.name.clone(), reason })
        }
        Ok(None) => Err(ShardingError::Closed),
        Ok(Some(None)) | Err(_) => {
            start.0.take();
            Ok(router)
        }
    }
}

/// Leaves a table whose start does not return a handle.
struct UnfinishedStart(Option<Arc<Table>>);

impl Drop for UnfinishedStart {
    fn drop(&mut self) {
        if let Some(table) = &self.0 {
            table.abandon();
        }
    }
}

/// The table's task on the application's runtime. If that runtime shuts down, the node leaves the table.
pub(super) struct Driver {
    /// `None` if this node only routes by the table and so needs no driver task.
    router: Option<ShardRouter>,
    tickets: mpsc::UnboundedReceiver<Ticket>,
    lease: Option<Duration>,
}

impl Driver {
    /// Calls `spawn` for each shard that this node must start. Also sends `Input::Alive` periodically, so that the
    /// table's state machine knows that the application's runtime is responsive.
    pub(super) async fn drive(mut self, mut spawn: impl FnMut(Ticket, OwnedShard)) {
        let Some(router) = self.router.clone() else { return };
        let table = &router.table;
        let mut pulse = tokio::time::interval(self.lease.unwrap_or(*LEASES.end()) / 8);
        pulse.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = table.ended.cancelled() => return,
                _ = pulse.tick() => table.send(Input::Alive),
                Some(ticket) = self.tickets.recv() => {
                    let shard = OwnedShard::new(ticket.run.clone(), router.clone());
                    spawn(ticket, shard);
                }
            }
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Some(router) = &self.router {
            router.table.send(Input::Leave);
        }
    }
}
