//! The node that an application starts and holds, with its handles and status types.
//!
//! A node runs its actors on a dedicated thread, so a blocking request handler in the application cannot make the
//! instance look dead. The [`Node`] handle is `Send + Sync + Clone` and works from any executor or plain thread.
//! Lookups read a snapshot and never wait.
//!
//! ```
//! use annulus::{Config, Node, Operation};
//! use annulus::config::{StoreKind, RingConfig};
//!
//! # tokio::runtime::Runtime::new()?.block_on(async {
//! let config = Config::builder("ingester-1")
//!     .address("10.0.0.5:9095")
//!     .store(StoreKind::InMemory)
//!     .ring_with(RingConfig::named("ingester").with(|ring| ring.replication_factor = 1))
//!     .build()?;
//!
//! let node = Node::builder(config).start().await?;
//! let ring = node.ring("ingester").expect("it is in the configuration");
//! ring.wait_for_instances(1).await?;
//! let owners = ring.get(annulus::key_hash("tenant-7/series"), Operation::Write)?;
//! assert_eq!(owners.ids().collect::<Vec<_>>(), ["ingester-1"]);
//! node.leave().await;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#[cfg(feature = "http")]
pub(crate) mod backup;
mod blocking;
mod bound_store;
mod builder;
#[cfg(feature = "http")]
mod conditions;
mod departure;
mod disclosure;
pub(crate) mod durability;
mod error;
mod events;
pub(crate) mod gossip;
mod guide;
pub(crate) mod inventory;
mod metrics;
mod migration;
mod partition_ring;
mod preflight;
mod readiness;
pub(crate) mod resolve;
mod retirement;
mod retries;
mod ring;
mod shutdown;
mod status;
mod value_guard;
mod verdict;
mod wait;

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rand::RngExt as _;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::builder::NodeBuilder;
pub use self::error::{CompareError, JoinError, NotReady, ReadOnlyError, UnknownActor, WaitError};
pub use self::gossip::keys::KeyStatus;
pub use self::guide::{GuideError, GuideLog, GuideOrder, GuideStatus, GuidedMove};
pub use self::metrics::{Exposition, MetricsFormat, NodeCollector};
pub use self::partition_ring::{PartitionRingHandle, PartitionRingStatus, PartitionStatus};
pub use self::preflight::Preflight;
pub use self::ring::{RingHandle, RingView};
pub use self::status::{ActorStatus, InstanceStatus, RingStatus};
pub use self::verdict::{DeadInstance, Health, Notice, RingVerdict, Verdict};
#[cfg(feature = "http")]
use crate::actors::diagnostics::events::EventHub;
use crate::actors::membership::shared::JoinState;
use crate::actors::protocol::{JoinSeeds, RearmTimer, ReloadConfig};
use crate::actors::supervision::ask::{ask, ask_once};
use crate::actors::system::partition_rings::PartitionRingEntry;
use crate::actors::system::rings::RingEntry;
use crate::actors::system::{Command, System};
use crate::config::Config;
#[cfg(feature = "http")]
use crate::env::Env;
#[cfg(feature = "http")]
use crate::task;
use annulus_core::clock::Now;
use annulus_core::kv::Writer;
use annulus_core::kv::cbor::CborCodec;
use annulus_core::kv::client::Kv;
pub use annulus_core::kv::confirmation::{Concern, NotOnDisks, Unconfirmed, Witness};
use annulus_core::kv::{Codec, Codecs, Mergeable, SharedStore};

pub use crate::actors::config_watcher::RuntimeView;
pub use crate::actors::diagnostics::death::Death;
pub use crate::actors::diagnostics::events::NodeEvent;
pub use crate::actors::diagnostics::exit::Exit;
pub use crate::actors::diagnostics::problem_code::ProblemCode;
pub use crate::actors::diagnostics::problems::{Problem, Severity};
pub use crate::actors::heartbeat::hand_over::{HandOver, HandOverReason};
pub use crate::actors::heartbeat::range_change::RangeChange;
pub use crate::actors::heartbeat::shared::OwnInstance;
pub use crate::actors::membership::members::{Members, ZoneStatus};
pub use crate::actors::membership::seed_tracker::SeedStatus;
pub use crate::actors::protocol::Fault;
pub use crate::actors::protocol::keys::KeyChangeError;
pub use crate::actors::protocol::metadata::MetaError;
pub use crate::actors::ring::partitions::shared::PartitionRingError;
pub use crate::actors::ring::watcher::shadow::{Mismatch, ShadowStatus};
pub use crate::actors::supervision::guard::ActorState;
pub use crate::actors::system::LeaveReport;
pub use crate::actors::system::error::StartError;
pub use crate::transport::{BindError, BindErrorKind};

/// Maximum attempts to reload the runtime config if the watcher restarts during the request.
const MAX_RELOAD_ATTEMPTS: u32 = 3;

/// A handle to a running node. Clones are cheap and refer to the same node.
///
/// Dropping the last clone stops the node as if its process had crashed. Call [`Node::leave`] for a graceful shutdown.
///
/// # Examples
///
/// ```no_run
/// use annulus::{Config, Node, Operation, key_hash};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let config = Config::builder("cache-1")
///     .address("10.0.0.5:9095")
///     .join_members(["10.0.0.6:7946"])
///     .encryption_key(std::env::var("GOSSIP_KEY")?)
///     .ring("cache")
///     .build()?;
/// let node = Node::builder(config).start().await?;
///
/// let ring = node.ring("cache").expect("the ring is configured");
/// ring.wait_for_instances(2).await?;
/// let owners = ring.get(key_hash("tenant-7"), Operation::Write)?;
/// println!("{:?}", owners.ids().collect::<Vec<_>>());
///
/// node.leave().await;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Node {
    system: Arc<System>,
    /// The node stops when the last clone of this sender is dropped.
    commands: tokio::sync::mpsc::UnboundedSender<Command>,
    store: Arc<bound_store::NodeBoundStore>,
    writer: Arc<OnceLock<Writer>>,
}

impl Node {
    /// Returns a builder for a node. `node.id` in the configuration is the node's instance id in its rings and, by
    /// default, its gossip member name.
    pub fn builder(config: Config) -> NodeBuilder {
        NodeBuilder::new(config)
    }

    /// Checks a configuration without starting a node or contacting a server. Unlike [`Config::validate`], this also
    /// loads the secrets, certificates and runtime files, so it may block. `http::Server::check` includes the files of
    /// the HTTP server.
    #[must_use]
    pub fn check(config: &Config) -> crate::config::ConfigReport {
        crate::actors::system::check::check(config)
    }

    /// Returns the node's id (`node.id`).
    #[must_use]
    pub fn id(&self) -> &str {
        &self.system.config.node.id
    }

    /// Returns the node's gossip member name. This is its id, unless `memberlist.node_name` or
    /// `memberlist.randomize_node_name` is set.
    #[must_use]
    pub fn gossip_name(&self) -> &str {
        self.system.gossip_name()
    }

    /// Returns the configuration that the node was started with.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.system.config
    }

    /// Returns whether the node is an observer (`node.observer`). Its writes fail with
    /// [`StoreError::ReadOnly`](annulus_core::kv::StoreError::ReadOnly).
    #[must_use]
    pub fn is_observer(&self) -> bool {
        self.system.config.node.observer
    }

    /// Returns the local address of the gossip socket, or `None` if the node does not use gossip.
    #[must_use]
    pub fn gossip_addr(&self) -> Option<SocketAddr> {
        self.system.gossip.as_ref().map(|gossip| gossip.transport.transport.local_addr())
    }

    /// Returns the ring with this name (`rings[].name`), or `None` if no such ring is configured.
    ///
    /// The handle does not keep the node running. After the last [`Node`] is dropped, lookups use the last snapshot.
    #[must_use]
    pub fn ring(&self, name: &str) -> Option<RingHandle> {
        self.system.rings.iter().find(|entry| entry.config.name == name).map(|entry| self.handle_of(entry))
    }

    fn handle_of(&self, entry: &RingEntry) -> RingHandle {
        RingHandle::of(entry, self.store.clone(), &self.system)
    }

    /// Returns all rings, in configuration order.
    #[must_use]
    pub fn rings(&self) -> Vec<RingHandle> {
        self.system.rings.iter().map(|entry| self.handle_of(entry)).collect()
    }

    /// Returns the partition ring with this name (`partition_rings[].name`), or `None` if no such ring is configured.
    #[must_use]
    pub fn partition_ring(&self, name: &str) -> Option<PartitionRingHandle> {
        self.partition_rings().into_iter().find(|ring| ring.name() == name)
    }

    /// Returns all partition rings, in configuration order.
    #[must_use]
    pub fn partition_rings(&self) -> Vec<PartitionRingHandle> {
        let handle = |entry: &PartitionRingEntry| PartitionRingHandle {
            shared: entry.shared.clone(),
            instances: entry.instances.as_deref().and_then(|name| self.ring(name)),
            store: self.store.clone(),
            shard_sizes: self.system.shard_sizes.clone(),
            exit: self.system.tree.exit(),
        };
        self.system.partition_rings.iter().map(handle).collect()
    }

    /// Returns typed access to the keys under `prefix` in the primary store.
    ///
    /// Values are encoded as CBOR. If other nodes may already hold values, register the type before the node starts,
    /// with [`NodeBuilder::values`]. In gossip, a type that is registered later catches up only then, so the node
    /// can be ready without its values. Operations wait for them either way.
    ///
    /// In gossip, [`Kv::cas`] is not a lock. It compares against this node's copy only, so concurrent calls on
    /// different nodes can all succeed. Their changes are then merged.
    #[must_use]
    pub fn kv<T>(&self, prefix: &str) -> Kv<T>
    where
        T: Mergeable + Serialize + DeserializeOwned,
    {
        // If a codec already covers this prefix, for example through a shorter one, keep it. Register a new codec only
        // if there is none or it is for another value type.
        let known = self.system.codecs.for_key(prefix);
        if known.is_none_or(|codec| codec.empty().is_some_and(|empty| !empty.is::<T>())) {
            self.system.codecs.register(prefix, cbor_codec::<T>(prefix));
            if let Some(gossip) = &self.system.gossip {
                gossip.actor.do_send(RearmTimer);
            }
        }
        Kv::new(self.store.clone(), prefix).with_codecs(self.system.codecs.clone())
    }

    /// Returns the time on the node's clock. Use it to write to last-writer-wins values.
    ///
    /// In production this equals [`Now::read`]. In a test cluster it is the node's virtual time, which the node also
    /// uses to expire tombstones.
    #[must_use]
    pub fn now(&self) -> Now {
        self.system.env.now()
    }

    /// Returns the identity under which this node changes a [`Counter`](annulus_core::kv::Counter). It consists of the
    /// node's id and a random number, and differs after each restart.
    #[must_use]
    pub fn writer(&self) -> &Writer {
        self.writer.get_or_init(|| Writer::new(format!("{}/{:016x}", self.id(), self.system.env.rng().random::<u64>())))
    }

    /// Returns untyped access to the store. Use it for keys that have a registered codec.
    #[must_use]
    pub fn store(&self) -> SharedStore {
        self.store.clone()
    }

    /// Returns the node's registered codecs.
    #[doc(hidden)]
    #[must_use]
    pub fn codecs(&self) -> Arc<Codecs> {
        self.system.codecs.clone()
    }

    /// Returns a snapshot of the gossip cluster's members as this node sees them. Never waits.
    #[must_use]
    pub fn members(&self) -> Arc<Members> {
        self.system.members.load_full()
    }

    /// Joins the cluster through these addresses, in addition to the configured seeds. Returns how many responded.
    ///
    /// # Errors
    /// Returns [`JoinError`] if no other member responded or the node does not use gossip.
    pub async fn join(&self, seeds: Vec<SocketAddr>) -> Result<usize, JoinError> {
        let Some(gossip) = &self.system.gossip else { return Err(JoinError::NoGossip) };
        match ask_once(gossip.membership.clone(), JoinSeeds { seeds, enough: None }).await {
            Ok(outcome) if outcome.joined > 0 => Ok(outcome.joined),
            Ok(outcome) if outcome.errors.is_empty() => Err(JoinError::OnlyItself),
            Ok(outcome) => Err(JoinError::NobodyAnswered(outcome.errors)),
            Err(_) => Err(JoinError::Interrupted),
        }
    }

    /// Returns the status of each seed in `memberlist.join_members`: whether it is a member, whether it responds, and
    /// the error if it does not. The list is empty if there are no seeds or the node does not use gossip.
    #[must_use]
    pub fn seeds(&self) -> Vec<SeedStatus> {
        self.system.gossip.as_ref().map(|gossip| gossip.shared.seed_status()).unwrap_or_default()
    }

    /// Returns the last loaded runtime configuration, or `None` if no runtime file is configured.
    #[must_use]
    pub fn runtime_config(&self) -> Option<Arc<RuntimeView>> {
        self.system.runtime_config.as_ref().map(|shared| shared.view.load_full())
    }

    /// Triggers a reload of the runtime files and of the token file of each `http::Api`, without waiting for it.
    ///
    /// These files are also reloaded periodically. `annulus agent` calls this on SIGHUP.
    pub fn reload(&self) {
        if let Some(watcher) = &self.system.read_runtime_config {
            watcher.do_send(ReloadConfig);
        }
        self.system.reloads.send_modify(|count| *count += 1);
    }

    /// Reloads the runtime files now and returns the active runtime configuration, including any errors in the files.
    /// Returns `None` if no runtime file is configured.
    ///
    /// The requested changes may still be in progress on return. For example, a flip may be waiting for its gates. Use
    /// [`Node::wait_for_migration`] to wait for it.
    #[doc(hidden)]
    pub async fn reload_runtime_config(&self) -> Option<Arc<RuntimeView>> {
        let watcher = self.system.read_runtime_config.clone()?;
        // Ignoring the error is safe. If the watcher crashed, it reloads the files when it restarts. If the node has
        // stopped, there is no need to reload.
        let _ = ask(watcher, MAX_RELOAD_ATTEMPTS, || ReloadConfig).await;
        self.runtime_config()
    }

    /// Checks whether the node is ready to receive work.
    ///
    /// A node is ready when it has read each of its rings and partition rings once, its instance is ready in every
    /// joined ring, it is not still looking for its first seed, it has caught up on the values in gossip, it is not
    /// waiting for a restore, and no problem blocks readiness. An instance must have been ACTIVE for
    /// `min_ready_duration` (15 s by default). A node is never ready after a call to [`Node::leave`] or [`Node::stop`],
    /// or after it has failed.
    ///
    /// With replicated rows, an instance is ready only when it has its rows, and a gateway when it knows their layout.
    /// Before the founding, both are ready once every instance has reported that it has no layout.
    ///
    /// If gossip is the primary store, a node that returns at a new address also waits until its peers accept it, for
    /// at most a heartbeat timeout.
    ///
    /// Readiness does not require enough other instances for a quorum. Otherwise the first instances of a deployment
    /// would never become ready.
    ///
    /// # Errors
    /// Returns all reasons why the node is not ready.
    pub fn ready(&self) -> Result<(), Vec<NotReady>> {
        let reasons = readiness::missing(&self.system);
        if reasons.is_empty() { Ok(()) } else { Err(reasons) }
    }

    /// Monitors certificate files that the HTTP layer has loaded, until the node ends.
    #[cfg(feature = "http")]
    pub(crate) async fn monitor_certificates(&self, monitor: crate::actors::transport::tls::certificates::Monitor) {
        monitor.run(self.hub(), self.system.certificate_expiries.clone(), self.system.tree.exit()).await;
    }

    /// Returns the event hub, so that the HTTP layer can report problems.
    #[cfg(feature = "http")]
    pub(crate) fn hub(&self) -> EventHub {
        self.system.events.clone()
    }

    /// Returns the node's environment, so that the HTTP layer uses the same clock.
    #[cfg(feature = "http")]
    pub(crate) fn env(&self) -> &Env {
        &self.system.env
    }

    /// Returns the gossip store's contents if message history is enabled.
    #[cfg(feature = "http")]
    pub(crate) fn message_history(&self) -> Option<&annulus_core::kv::gossip::Contents> {
        let is_kept = self.config().memberlist.message_history_buffer_bytes.0 > 0;
        self.system.contents().filter(|_| is_kept)
    }

    /// Returns a receiver that is notified on each call to [`Node::reload`].
    #[cfg(feature = "http")]
    pub(crate) fn reloads(&self) -> crate::task::watch::Receiver<u64> {
        self.system.reloads.subscribe()
    }

    /// Returns the open browser sessions, which all of the node's HTTP servers share.
    #[cfg(feature = "http")]
    pub(crate) fn sessions(&self) -> &crate::actors::system::sessions::Sessions {
        &self.system.sessions
    }

    /// Spawns a task on the node's runtime.
    #[cfg(feature = "http")]
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        task::spawn_on(&self.system.handle, task);
    }

    /// Returns the node's shard tables.
    #[cfg(feature = "sharding")]
    pub(crate) fn sharding(&self) -> &crate::actors::sharding::registry::Registry {
        &self.system.sharding
    }

    /// Returns the procedures of each set of replicated rows that runs on this node.
    #[cfg(feature = "messages")]
    #[doc(hidden)]
    #[must_use]
    pub fn rows(&self) -> Vec<Arc<annulus_core::rows::procedures::Rows>> {
        self.system.rings.iter().flat_map(|ring| ring.rows.sets()).map(|set| set.rows.clone()).collect()
    }

    /// Returns the state and restart counts of each supervised actor.
    #[must_use]
    pub fn actors(&self) -> Vec<ActorStatus> {
        let now = self.system.env.instant();
        self.system.tree.statuses().iter().map(|status| ActorStatus::of(status, now)).collect()
    }

    /// Returns how long the node has been running.
    #[must_use]
    pub fn uptime(&self) -> Duration {
        self.system.env.instant().saturating_duration_since(self.system.started)
    }

    /// Injects a fault into an actor, for recovery drills and chaos tests. The actor of replicated rows has the name
    /// `rows/RING/NAME`.
    ///
    /// # Errors
    /// Returns [`UnknownActor`], which lists the valid names, if no actor has this name.
    pub fn drill(&self, actor: &str, fault: Fault) -> Result<(), UnknownActor> {
        #[cfg(feature = "messages")]
        if self.system.rings.iter().any(|ring| ring.rows.drill(actor, fault)) {
            return Ok(());
        }
        let drills = self.system.drills.lock();
        match drills.iter().find(|(name, _)| name == actor) {
            Some((_, fail)) => {
                fail(fault);
                Ok(())
            }
            None => {
                let known = drills.iter().map(|(name, _)| name.clone()).collect();
                Err(UnknownActor { name: actor.to_owned(), known })
            }
        }
    }

    /// Waits until the initial join attempts have finished, and returns the [status of each seed](Node::seeds).
    ///
    /// `Ok` does not mean that a seed responded: a node that found no peer keeps trying. Once a seed has responded,
    /// slow seeds are not awaited, and are listed as `not_tried`. Returns immediately if there are no seeds or the node
    /// does not use gossip.
    ///
    /// The call waits at most two seconds after the first seed's response.
    ///
    /// # Errors
    /// Returns the node's [`Exit`] if the node shuts down first.
    pub async fn joined(&self) -> Result<Vec<SeedStatus>, Exit> {
        if let Some(mut joined) = self.system.joined() {
            tokio::select! {
                biased;
                state = joined.wait_for(|joined| *joined != JoinState::Trying) => {
                    if matches!(state.as_deref(), Ok(JoinState::Aborted(_))) {
                        return Err(self.closed().await);
                    }
                }
                exit = self.closed() => return Err(exit),
            }
        }
        Ok(self.seeds())
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("id", &self.id()).finish_non_exhaustive()
    }
}

/// Returns the CBOR codec for a prefix. The codec id is derived from the prefix, so all nodes agree on it.
fn cbor_codec<T>(prefix: &str) -> Arc<dyn Codec>
where
    T: Mergeable + Serialize + DeserializeOwned,
{
    Arc::new(CborCodec::<T>::new(format!("cbor:{prefix}")))
}
