//! The node: what an embedding server starts and holds.
//!
//! A node runs its actors on a thread of its own, so a request handler that blocks never makes this instance look dead
//! to the others. The [`Node`] handle is `Send + Sync + Clone`, works from any executor or plain thread, and reads
//! snapshots: no lookup ever waits.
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

mod blocking;
mod builder;
mod confirm;
mod ending;
mod error;
mod events;
mod guide;
mod keys;
mod labels;
mod meta;
mod metrics;
mod migration;
mod on_node;
mod partition_ring;
mod readiness;
mod ring;
mod status;
mod wait;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::builder::NodeBuilder;
pub use self::confirm::{Concern, Unconfirmed, Witness};
pub use self::error::{CompareError, JoinError, LabelError, NotReady, ReadOnlyError, UnknownActor, WaitError};
pub use self::guide::{GuideError, GuideLog, GuideOrder, GuideStatus, GuidedMove};
pub use self::keys::KeyStatus;
pub use self::labels::{LabelPlan, LabelStatus, LabelStep};
pub use self::metrics::{Exposition, MetricsFormat, NodeCollector};
pub use self::migration::Preflight;
pub use self::partition_ring::{PartitionRingHandle, PartitionRingStatus, PartitionStatus};
pub use self::ring::{RingHandle, RingView, ShardChange, shard_of};
pub use self::status::{ActorStatus, InstanceStatus, RingStatus};
use crate::actors::ask::{ask, ask_once};
#[cfg(feature = "http")]
use crate::actors::events::EventHub;
use crate::actors::membership::shared::JoinState;
use crate::actors::protocol::{JoinSeeds, ReadNow};
use crate::actors::system::partition_rings::PartitionRingEntry;
use crate::actors::system::rings::RingEntry;
use crate::actors::system::{Command, System};
use crate::config::Config;
#[cfg(feature = "http")]
use crate::env::Env;
#[cfg(feature = "http")]
use crate::task;
use annulus_core::kv::cbor::CborCodec;
use annulus_core::kv::typed::Kv;
use annulus_core::kv::{Codec, Codecs, Mergeable, SharedStore};

pub use crate::actors::config_watcher::RuntimeView;
pub use crate::actors::events::NodeEvent;
pub use crate::actors::exit::Exit;
pub use crate::actors::guard::{ActorState, Death};
pub use crate::actors::heartbeat::range_change::RangeChange;
pub use crate::actors::heartbeat::shared::OwnInstance;
pub use crate::actors::keys::KeyChangeError;
pub use crate::actors::members::{Members, ZoneStatus};
pub use crate::actors::meta::MetaError;
pub use crate::actors::mirror::history::{MigrationHistory, MirrorSample, PastStep};
pub use crate::actors::partition_ring::shared::PartitionRingError;
pub use crate::actors::problems::{Problem, Severity};
pub use crate::actors::protocol::Fault;
pub use crate::actors::seed_book::SeedStatus;
pub use crate::actors::shadow::{Mismatch, ShadowStatus};
pub use crate::actors::system::LeaveReport;
pub use crate::actors::system::error::StartError;

/// How often the runtime files are asked for of a watcher that dies over the question.
const ATTEMPTS_TO_READ: u32 = 3;

/// A running node. Cheap to clone; all clones are the same node.
///
/// Dropping the last clone ends the node as if its process had died. To say goodbye, call [`Node::leave`].
#[derive(Clone)]
pub struct Node {
    system: Arc<System>,
    /// Ends the node when the last handle goes away.
    commands: tokio::sync::mpsc::UnboundedSender<Command>,
    store: SharedStore,
}

impl Node {
    /// Begins to build a node. Who it is stands in the configuration: `node.id` is the instance's id in its rings and
    /// its name among the members.
    pub fn builder(config: Config) -> NodeBuilder {
        NodeBuilder::new(config)
    }

    /// This node's id.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.system.config.node.id
    }

    /// Its name among the members: its id, unless `memberlist.node_name` or `randomize_node_name` make another.
    #[must_use]
    pub fn gossip_name(&self) -> &str {
        self.system.gossip_name()
    }

    /// The configuration that this node was started with.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.system.config
    }

    /// The address of the gossip socket, or `None` when this node does not gossip.
    #[must_use]
    pub fn gossip_addr(&self) -> Option<SocketAddr> {
        self.system.transport.as_ref().map(|shared| shared.transport.local_addr())
    }

    /// A ring by its name in the configuration, `rings[].name`; `None` when no ring has that name.
    ///
    /// The handle does not keep the node: when the last [`Node`] is dropped, the node ends, and the handle goes on to
    /// say what it saw last.
    #[must_use]
    pub fn ring(&self, name: &str) -> Option<RingHandle> {
        self.system.rings.iter().find(|entry| entry.config.name == name).map(|entry| self.handle_of(entry))
    }

    fn handle_of(&self, entry: &RingEntry) -> RingHandle {
        RingHandle::of(entry, self.store.clone(), &self.system)
    }

    /// All configured rings, in the configuration's order.
    #[must_use]
    pub fn rings(&self) -> Vec<RingHandle> {
        self.system.rings.iter().map(|entry| self.handle_of(entry)).collect()
    }

    /// A ring of partitions by its name in the configuration, `partition_rings[].name`; `None` when none has that name.
    #[must_use]
    pub fn partition_ring(&self, name: &str) -> Option<PartitionRingHandle> {
        self.partition_rings().into_iter().find(|ring| ring.name() == name)
    }

    /// All configured rings of partitions, in the configuration's order.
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

    /// Typed access to the keys below `prefix`, in whichever store is primary.
    ///
    /// Values of serde types travel as CBOR. Register a value type before the node starts with
    /// [`NodeBuilder::values`] when other nodes may already hold values: what arrives before its codec is known is
    /// ignored, and comes again with the next push/pull.
    #[must_use]
    pub fn kv<T>(&self, prefix: &str) -> Kv<T>
    where
        T: Mergeable + Serialize + DeserializeOwned,
    {
        // One for a wider prefix will do, unless its values are of another type.
        let known = self.system.codecs.for_key(prefix);
        if known.is_none_or(|codec| codec.empty().is_some_and(|empty| !empty.is::<T>())) {
            self.system.codecs.register(prefix, cbor_codec::<T>(prefix));
        }
        Kv::new(self.store.clone(), prefix).with_codecs(self.system.codecs.clone())
    }

    /// The store itself, untyped: for keys whose codec was registered.
    #[must_use]
    pub fn store(&self) -> SharedStore {
        self.store.clone()
    }

    /// The codecs that this node knows.
    #[must_use]
    pub fn codecs(&self) -> Arc<Codecs> {
        self.system.codecs.clone()
    }

    /// The members of the gossip cluster as this node sees them: a snapshot, read without waiting.
    #[must_use]
    pub fn members(&self) -> Arc<Members> {
        self.system.members.load_full()
    }

    /// Contacts these members now, in addition to the configured ones. Returns how many answered.
    ///
    /// # Errors
    /// [`JoinError`] when none answered, or when this node does not gossip.
    pub async fn join(&self, seeds: Vec<SocketAddr>) -> Result<usize, JoinError> {
        let Some(membership) = &self.system.membership else { return Err(JoinError::NoGossip) };
        match ask_once(membership.clone(), JoinSeeds(seeds)).await {
            Ok(outcome) if outcome.joined > 0 => Ok(outcome.joined),
            Ok(outcome) if outcome.errors.is_empty() => Err(JoinError::OnlyItself),
            Ok(outcome) => Err(JoinError::NobodyAnswered(outcome.errors)),
            Err(_) => Err(JoinError::Interrupted),
        }
    }

    /// How each seed in `memberlist.join_members` stands: whether it is a member, answers, and why not. Empty without
    /// seeds, and when this node does not gossip.
    #[must_use]
    pub fn seeds(&self) -> Vec<SeedStatus> {
        self.system.membership_shared.as_ref().map(|shared| shared.seed_status()).unwrap_or_default()
    }

    /// The runtime configuration as last read, or `None` when no runtime file is configured.
    #[must_use]
    pub fn runtime_config(&self) -> Option<Arc<RuntimeView>> {
        self.system.runtime_config.as_ref().map(|shared| shared.view.load_full())
    }

    /// Reads again what may change while the node runs: the runtime files, and the token file of each
    /// `http::Api`. They are read again by themselves, too, a little later. `annulus agent` does this at SIGHUP.
    pub fn reload(&self) {
        if let Some(watcher) = &self.system.read_runtime_config {
            watcher.do_send(ReadNow);
        }
        self.system.reloads.send_modify(|count| *count += 1);
    }

    /// Reads the runtime files now instead of at the end of the period, and returns what is in force then, and what is
    /// wrong with the files; `None` when no runtime file is configured. What they ask for begins then: a flip may wait
    /// for its gates ([`Node::wait_for_migration`]).
    pub async fn reload_runtime_config(&self) -> Option<Arc<RuntimeView>> {
        let watcher = self.system.read_runtime_config.clone()?;
        // A watcher that dies over it reads when it is there again. Of a node that has ended nothing changes any more.
        let _ = ask(watcher, ATTEMPTS_TO_READ, || ReadNow).await;
        self.runtime_config()
    }

    /// Whether every joined ring is ready to serve, and nothing is wrong that forbids it; otherwise the reasons why
    /// not. For the first 15 s an instance is not (`min_ready_duration`). That there are enough others for a quorum is
    /// no part of it, or the first ones of a fleet would never be ready. A node that leaves is not ready from the call
    /// of [`Node::leave`] or [`Node::stop`] on, nor is one that has ended.
    ///
    /// # Errors
    /// Every reason.
    pub fn ready(&self) -> Result<(), Vec<NotReady>> {
        let reasons = readiness::missing(&self.system);
        if reasons.is_empty() { Ok(()) } else { Err(reasons) }
    }

    /// Where problems are reported, for the parts of this crate that stand in front of a node.
    #[cfg(feature = "http")]
    pub(crate) fn hub(&self) -> EventHub {
        self.system.events.clone()
    }

    /// Where the parts of this crate that stand in front of a node get their time.
    #[cfg(feature = "http")]
    pub(crate) fn env(&self) -> &Env {
        &self.system.env
    }

    /// The gossip store, where it keeps the latest messages.
    #[cfg(feature = "http")]
    pub(crate) fn message_history(&self) -> Option<&annulus_core::kv::gossip::Contents> {
        let is_kept = self.config().memberlist.message_history_buffer_bytes.0 > 0;
        self.system.contents.as_ref().filter(|_| is_kept)
    }

    /// Notified each time that [`Node::reload`] is called.
    #[cfg(feature = "http")]
    pub(crate) fn reloads(&self) -> tokio::sync::watch::Receiver<u64> {
        self.system.reloads.subscribe()
    }

    /// Runs a task for as long as the node runs.
    #[cfg(feature = "http")]
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        task::spawn_on(&self.system.handle, task);
    }

    /// The supervision tree: each actor's state and restarts.
    #[must_use]
    pub fn actors(&self) -> Vec<ActorStatus> {
        let now = self.system.env.instant();
        self.system.tree.statuses().iter().map(|status| ActorStatus::of(status, now)).collect()
    }

    /// How long this node has been running.
    #[must_use]
    pub fn uptime(&self) -> Duration {
        self.system.env.instant().saturating_duration_since(self.system.started)
    }

    /// Makes an actor fail, to see that nothing is lost: for drills and chaos tests.
    ///
    /// # Errors
    /// [`UnknownActor`], with the names that there are.
    pub fn drill(&self, actor: &str, fault: Fault) -> Result<(), UnknownActor> {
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

    /// Waits until the first attempts to join are over, and says how each seed stands: whether it is a member, answers,
    /// and why not. A node that found nobody goes on looking. At once where there is no gossip, or no seed.
    ///
    /// # Errors
    /// [`Exit`], when the node ended before.
    pub async fn joined(&self) -> Result<Vec<SeedStatus>, Exit> {
        if let Some(mut joined) = self.system.joined.clone() {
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

/// The codec of serde values below a prefix. Its id is made from the prefix, so that all nodes agree on it.
fn cbor_codec<T>(prefix: &str) -> Arc<dyn Codec>
where
    T: Mergeable + Serialize + DeserializeOwned,
{
    Arc::new(CborCodec::<T>::new(format!("cbor:{prefix}")))
}
