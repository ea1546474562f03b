//! State that survives restarts of the membership actor.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use actix::{Actor, Addr, Context, Handler, Recipient};
use annulus_core::backoff::Backoff;
use annulus_core::kv::gossip::MergingPeers;
use annulus_core::swim::{Census, LocalNode, SwimConfig, Trailer};
use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::rejected_peers::RejectedPeers;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::membership::keys::WireOptions;
use crate::actors::membership::members::Members;
use crate::actors::membership::seed_tracker::{DnsStats, SeedContext, SeedStatus, SeedTracker};
use crate::actors::protocol::{EncodeState, MembersChanged, OpenStream, RebroadcastOwn, RemoteState, UserMessages};
use crate::env::Env;
use crate::task::watch;
use crate::transport::{ByteBudget, PacketQueue, Transport};

/// State that survives restarts of the actor.
pub(crate) struct MembershipShared {
    pub(crate) env: Env,
    pub(crate) config: SwimConfig,
    /// Whether the transport is `tcp`.
    pub(crate) packets_use_connections: bool,
    /// Cancelled when this node starts to leave the cluster. The transport actor then ends the watches on this node.
    pub(crate) leaving: CancellationToken,
    /// When the node started.
    pub(crate) started: Instant,
    /// The shortest heartbeat timeout of the node's rings.
    pub(crate) heartbeat_timeout: Duration,
    /// The current wire options. They supersede the startup options in `config`.
    pub(crate) wire: Arc<WireOptions>,
    pub(crate) local: LocalNode,
    /// The metadata that this node currently announces.
    pub(crate) local_meta: Mutex<LocalMeta>,
    pub(crate) queue: Arc<PacketQueue>,
    /// Sends packets. It is also given the members' addresses, which get higher rate limits than unknown peers.
    pub(crate) network: Arc<dyn Transport>,
    /// Memory budget for peers' states until they are merged, and for their updates in the store's mailbox.
    pub(crate) states: ByteBudget,
    /// Peer updates dropped because the store was overloaded.
    pub(crate) updates_dropped: AtomicU64,
    pub(crate) members: Arc<ArcSwap<Members>>,
    /// Signals that a member in `members` has died, left or returned.
    pub(crate) departures: watch::Sender<()>,
    /// The members that count towards a majority.
    pub(crate) census: Mutex<Census>,
    /// Whether some members do not support the compact encoding. Read by the store.
    pub(crate) needs_full_encoding: Arc<AtomicBool>,
    /// Whether restarted nodes must be reconnected within seconds. Set by shard tables.
    pub(crate) fast_rejoin: AtomicBool,
    /// Whether the gossip store has values, which has the same effect.
    pub(crate) has_values: AtomicBool,
    /// Whether this node has tried all its seeds, if it has any, and reached none. Set by the joiner.
    pub(crate) has_no_seed: AtomicBool,
    /// Whether peers still reserve this node's name for another address.
    pub(crate) awaits_name: AtomicBool,
    /// Whether an earlier process with this node's name may still be running. Read by shard tables.
    pub(crate) may_have_twin: AtomicBool,
    /// The members that merge the old content of a recreated key. Read by the store.
    pub(crate) merging_peers: Arc<Mutex<MergingPeers>>,
    pub(crate) events: EventHub,
    /// Opens outbound streams.
    pub(crate) streams: Recipient<OpenStream>,
    pub(crate) store: StoreRecipients,
    /// Whether the `Swim` core had left the cluster before the actor restarted, or `None` on the first start. The
    /// members that it knew are in `members`.
    pub(crate) had_left: Mutex<Option<bool>>,
    /// Names of peers to join, as configured.
    pub(crate) join_members: Vec<String>,
    /// Seed names for rejoining, if they differ from `join_members`.
    pub(crate) rejoin_members: Vec<String>,
    /// The DNS server for SRV lookups, if it is not the system's.
    pub(crate) dns_server: Option<SocketAddr>,
    pub(crate) join: JoinPolicy,
    /// The status of each seed.
    pub(crate) seed_tracker: SeedTracker,
    /// Peers whose gossip is rejected.
    pub(crate) rejected_peers: Arc<RejectedPeers>,
    pub(crate) seeds: Mutex<Vec<SocketAddr>>,
    /// The state of the first join attempt. The store accepts no writes until it has finished: an instance that
    /// registered in an empty store would generate new tokens although the cluster still has its old ones.
    pub(crate) joined: watch::Sender<JoinState>,
}

/// The metadata that this node announces.
#[derive(Debug, Default)]
pub(crate) struct LocalMeta {
    pub(crate) application: Bytes,
    pub(crate) trailer: Trailer,
}

/// The membership actor's channels to the gossip store.
pub(crate) struct StoreRecipients {
    pub(crate) updates: Recipient<UserMessages>,
    pub(crate) remote_states: Recipient<RemoteState>,
    pub(crate) local_state: Recipient<EncodeState>,
    pub(crate) rebroadcast: Recipient<RebroadcastOwn>,
    pub(crate) members: Recipient<MembersChanged>,
}

impl StoreRecipients {
    /// Returns the recipients of the actor that holds the store.
    pub(crate) fn of<A>(store: &Addr<A>) -> Self
    where
        A: Actor<Context = Context<A>> + Handler<MembersChanged>,
        A: Handler<UserMessages> + Handler<RemoteState> + Handler<EncodeState> + Handler<RebroadcastOwn>,
    {
        Self {
            updates: store.clone().recipient(),
            remote_states: store.clone().recipient(),
            local_state: store.clone().recipient(),
            rebroadcast: store.clone().recipient(),
            members: store.clone().recipient(),
        }
    }
}

/// Retry and abort settings for joining.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JoinPolicy {
    /// The minimum number of seeds that the first attempts must join. The node ends if they join fewer. `None` sets no
    /// minimum.
    pub(crate) fast: Option<u32>,
    /// Maximum attempts after the quick ones; 0 means unlimited.
    pub(crate) max_retries: u32,
    /// Backoff between the attempts that `max_retries` counts.
    pub(crate) backoff: Backoff,
    /// Whether a node that joins no seed ends instead of starting a new cluster.
    pub(crate) abort: bool,
    /// Interval between resolutions of the seed names.
    pub(crate) resolve_every: Duration,
}

/// The state of the first join attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum JoinState {
    /// Still in progress.
    Trying,
    /// Finished: a member's state was received, or none is available.
    Done,
    /// The join failed, and the configuration requires the node to end.
    Aborted(String),
}

impl MembershipShared {
    /// Returns whether peers still reserve this node's name for another address, and so send it nothing.
    pub(crate) fn awaits_name(&self) -> bool {
        self.awaits_name.load(Ordering::Acquire)
    }

    /// Returns whether the time is over for which the node's readiness waits for its name.
    pub(crate) fn is_name_overdue(&self) -> bool {
        self.env.instant().saturating_duration_since(self.started) >= self.heartbeat_timeout
    }

    /// Returns the status of each seed.
    pub(crate) fn seed_status(&self) -> Vec<SeedStatus> {
        self.with_seed_context(|around| self.seed_tracker.list(self.env.instant(), around))
    }

    /// Returns statistics on DNS lookups of seeds.
    pub(crate) fn lookups(&self) -> DnsStats {
        self.seed_tracker.lookups()
    }

    /// Returns whether any seeds are configured.
    pub(crate) fn has_seeds(&self) -> bool {
        !self.join_members.is_empty() || !self.rejoin_members.is_empty()
    }

    /// Updates the seed problems from the current seeds and members.
    pub(crate) fn report_seeds(&self) {
        if self.has_seeds() {
            self.with_seed_context(|around| self.seed_tracker.report(self.env.instant(), around, &self.events));
        }
    }

    fn with_seed_context<T>(&self, look: impl FnOnce(&SeedContext<'_>) -> T) -> T {
        look(&SeedContext {
            members: &self.members.load(),
            own: self.local.name.as_str(),
            own_addr: self.local.addr,
            options: &self.wire.options(),
            rejected_peers: &self.rejected_peers,
        })
    }
}
