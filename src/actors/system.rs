//! A running node: its actors and their shared state.

mod address_check;
pub(crate) mod advertised_address;
pub(crate) mod backends;
pub(crate) mod check;
#[cfg(feature = "durable")]
mod disk_setup;
pub(crate) mod error;
#[cfg(feature = "etcd")]
mod etcd_check;
pub(crate) mod file_locks;
mod gossip_stack;
mod held_values;
pub(super) mod host_name_check;
#[cfg(feature = "messages")]
mod instance_actors;
mod isolated_ring;
mod migration_setup;
pub(crate) mod no_seeds;
mod offload;
pub(crate) mod partition_rings;
mod placement_check;
pub(crate) mod rings;
#[cfg(feature = "http")]
pub(crate) mod sessions;
#[cfg(feature = "sharding")]
mod sharding_setup;
pub(super) mod shutdown;
mod spawner;
mod start;
mod stores;
mod tls_setup;
mod watch_check;

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use actix::{Addr, Recipient};
use annulus_core::kv::gossip::Contents;
use annulus_core::kv::gossip::transfer::{Purpose, Reviewed};
use annulus_core::kv::{Codecs, SharedStore};
use arc_swap::ArcSwap;
use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use self::file_locks::FileLocks;
use self::gossip_stack::GossipStack;
use self::partition_rings::PartitionRingEntry;
use self::rings::RingEntry;
use self::spawner::Drills;
use super::config_watcher::ConfigShared;
use super::coordinator::Guide;
use super::coordinator::shared::GuideShared;
use super::diagnostics::events::EventHub;
use super::diagnostics::exit::Exit;
use super::gossip::catch_up::CatchUp;
use super::gossip::propagation::Propagation;
use super::gossip::shared::GossipShared;
use super::heartbeat::instance_options::{InstanceOptions, ShardSizes};
use super::membership::members::Members;
use super::membership::shared::JoinState;
use super::migration::mirror::Mirror;
use super::migration::mirror::shared::MirrorShared;
use super::protocol::{ReloadConfig, ReviewRosters, TransferOrder};
use super::supervision::ask::ask;
use super::supervision::supervisor::Tree;
use super::transport::tls::handshakes::Handshakes;
use crate::config::{Config, StoreKind};
use crate::env::Env;
use crate::stores::memory::Memory;
use crate::stores::timed::Requests;
use crate::task::watch;
use crate::transport::Transport;

/// How long an ending node waits for its file system.
const HUNG_FILE_SYSTEM: Duration = Duration::from_secs(5);

/// A running node. All fields can be used from any thread.
pub(crate) struct System {
    pub(crate) env: Env,
    pub(crate) config: Arc<Config>,
    pub(crate) codecs: Arc<Codecs>,
    pub(crate) events: EventHub,
    pub(crate) tree: Arc<Tree>,
    pub(crate) store: SharedStore,
    /// Latency metrics of store requests.
    pub(crate) requests: Arc<Requests>,
    pub(crate) members: Arc<ArcSwap<Members>>,
    /// TLS handshake outcomes, if gossip uses TLS.
    pub(crate) handshakes: Option<Arc<Handshakes>>,
    /// The expiry times of the certificates in use, for metrics.
    pub(crate) certificate_expiries: super::transport::tls::certificates::Expiries,
    /// The transport, membership and store of gossip, if the node gossips.
    pub(crate) gossip: Option<GossipStack>,
    /// Detects lost values, if the node has a data directory.
    pub(crate) held_values: Option<Arc<held_values::HeldValues>>,
    /// Measures the gossip propagation delay, if enabled.
    pub(crate) propagation: Option<Arc<Propagation>>,
    pub(crate) mirror: Option<Arc<MirrorShared>>,
    pub(crate) mirror_actor: Option<Addr<Mirror>>,
    /// The coordinator of guided migrations, if they are enabled.
    pub(crate) guide: Option<(Arc<GuideShared>, Addr<Guide>)>,
    pub(crate) runtime_config: Option<Arc<ConfigShared>>,
    /// Triggers an immediate reload of the runtime configuration.
    pub(crate) read_runtime_config: Option<Recipient<ReloadConfig>>,
    pub(crate) rings: Vec<RingEntry>,
    pub(crate) partition_rings: Vec<PartitionRingEntry>,
    /// The shard tables that the application has started.
    #[cfg(feature = "sharding")]
    pub(crate) sharding: Arc<super::sharding::registry::Registry>,
    /// The application's callback for tenants' shard sizes, if any.
    pub(crate) shard_sizes: Option<ShardSizes>,
    pub(crate) handle: tokio::runtime::Handle,
    pub(crate) drills: Drills,
    pub(crate) started: Instant,
    /// The application's build identifier, for display.
    pub(crate) revision: String,
    /// Whether a leave or stop has been requested.
    pub(crate) leaving: AtomicBool,
    /// Number of reload requests.
    pub(crate) reloads: watch::Sender<u64>,
    /// The open browser sessions.
    #[cfg(feature = "http")]
    pub(crate) sessions: sessions::Sessions,
    /// The result of leaving, once finished.
    pub(crate) left: OnceLock<LeaveReport>,
    pub(crate) file_locks: FileLocks,
}

/// Options from the node builder that are not part of the configuration.
pub(crate) struct StartOptions {
    pub(crate) env: Env,
    pub(crate) codecs: Arc<Codecs>,
    pub(crate) memory: Option<Memory>,
    pub(crate) backends: backends::Backends,
    pub(crate) transport: Option<Arc<dyn Transport>>,
    pub(crate) meta: Bytes,
    pub(crate) delegate_versions: [u8; 3],
    /// The host name that was resolved to the advertised address, if any.
    pub(crate) advertised_name: Option<String>,
    /// The DNS server for SRV lookups, if it is not the system's.
    pub(crate) dns_server: Option<SocketAddr>,
    pub(crate) instance_options: InstanceOptions,
    /// The application's build identifier, for display.
    pub(crate) revision: String,
}

/// A command from a node's handle to its thread.
pub(crate) enum Command {
    /// Leave the rings and the cluster, then end.
    Leave(oneshot::Sender<LeaveReport>),
    /// End immediately, as if the process had crashed.
    Stop(oneshot::Sender<()>),
}

/// The steps of a graceful leave that failed or timed out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaveReport {
    /// A human-readable description of each unfinished step, and of each loss of a shard's state or tells. Empty if
    /// the node left cleanly.
    pub unfinished: Vec<String>,
}

impl System {
    pub(crate) fn gossip_store(&self) -> Option<&Arc<GossipShared>> {
        self.gossip.as_ref().map(|gossip| &gossip.store)
    }

    /// Returns the contents of the gossip store.
    pub(crate) fn contents(&self) -> Option<&Contents> {
        self.gossip_store().map(|store| &store.contents)
    }

    /// Returns the progress of the first join, if the node gossips.
    pub(crate) fn joined(&self) -> Option<watch::Receiver<JoinState>> {
        self.gossip.as_ref().map(|gossip| gossip.shared.joined.subscribe())
    }

    /// Returns whether the first join is still in progress and no other member is known.
    pub(crate) fn is_joining(&self) -> bool {
        let is_trying = self.joined().is_some_and(|joined| *joined.borrow() == JoinState::Trying);
        is_trying && self.members.load().list.iter().filter(|member| member.is_live()).count() <= 1
    }

    /// Passes an order to the gossip actor, if there is one, and waits until it has taken effect or the node has ended.
    pub(crate) async fn order_transfer(&self, order: TransferOrder) {
        if let Some(gossip) = &self.gossip {
            let _ = ask(gossip.actor.clone(), u32::MAX, || order.clone()).await;
        }
    }

    /// Exchanges the values with every live member. Returns `None` if the node does not gossip, or has ended.
    pub(crate) async fn review_rosters(&self, purpose: Purpose) -> Option<Reviewed> {
        ask(self.gossip.as_ref()?.actor.clone(), u32::MAX, || ReviewRosters(purpose)).await.ok()
    }

    /// Returns the state of catching up, if gossip is the store that this node reads.
    pub(crate) fn primary_catch_up(&self) -> Option<&CatchUp> {
        let primary = match &self.mirror {
            Some(mirror) => mirror.config.name(mirror.view.load().primary),
            None => self.config.kv.store_name(),
        };
        self.gossip_store().filter(|_| primary == StoreKind::Memberlist).map(|gossip| &gossip.catch_up)
    }

    /// Returns this node's member name.
    pub(crate) fn gossip_name(&self) -> &str {
        self.gossip.as_ref().map_or(&self.config.node.id, |gossip| gossip.shared.local.name.as_str())
    }

    /// Runs on the node's thread until the node ends.
    pub(crate) async fn run(self: Arc<Self>, mut commands: mpsc::UnboundedReceiver<Command>) {
        let mut exit = self.tree.exit();
        let command = tokio::select! {
            biased;
            _ = exit.wait_for(Option::is_some) => None,
            () = end_if_aborted(self.joined(), &self.tree) => None,
            // The channel closes when all handles to the node have been dropped.
            command = commands.recv() => command,
        };
        let report = match &command {
            Some(Command::Leave(_)) => self.leave_gracefully().await,
            Some(Command::Stop(_)) | None => LeaveReport::default(),
        };
        if matches!(command, Some(Command::Leave(_))) {
            let _ = self.left.set(report.clone());
        }
        self.shut_down().await;
        self.tree.end(Exit::Stopped);
        match command {
            Some(Command::Leave(done)) => drop(done.send(report)),
            Some(Command::Stop(done)) => drop(done.send(())),
            None => {}
        }
    }

    async fn shut_down(&self) {
        #[cfg(feature = "messages")]
        self.rings.iter().for_each(|ring| ring.rows.close_stores());
        self.tree.stop_all().await;
        if let Some(gossip) = &self.gossip {
            gossip.store.hub.close();
            gossip.transport.transport.close();
        }
        // A write that is still running could replace the files of this node's successor.
        let _ = tokio::time::timeout(HUNG_FILE_SYSTEM, self.env.finish_blocking_work()).await;
        self.file_locks.release();
    }
}

/// Ends the node if its first attempt to join the cluster is aborted. Otherwise never completes.
async fn end_if_aborted(joined: Option<watch::Receiver<JoinState>>, tree: &Tree) {
    if let Some(mut joined) = joined
        && let Ok(joined) = joined.wait_for(|joined| *joined != JoinState::Trying).await
        && let JoinState::Aborted(problems) = &*joined
    {
        return tree.end(Exit::Failed { actor: "membership".to_owned(), cause: problems.clone() });
    }
    std::future::pending::<()>().await;
}
