//! Sets up gossip: the sockets, the addresses, and the transport, gossip and membership actors.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix::{Addr, AsyncContext as _, Context};
use annulus_core::backoff::Backoff;
use annulus_core::kv::gossip::GossipConfig;
use annulus_core::kv::{Codecs, SharedStore};
use annulus_core::swim::Networks;
use annulus_core::swim::{Durable, LocalNode, Mirroring, Place, ProtocolLevel, RemovalWindow, SwimConfig, Trailer};
use annulus_core::wire::grafana;
use annulus_core::wire::message::NodeName;
use annulus_core::wire::{EncryptionVersion, Key, KeyError, Keyring, Label, PacketOptions, ProcessTag};
use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use rand::RngExt as _;
use tokio_util::sync::CancellationToken;

use super::advertised_address::advertised;
use super::error::StartError;
use super::placement_check;
use super::spawner::Spawner;
use super::tls_setup::GossipTlsSetup;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::gossip::Gossip;
use crate::actors::gossip::client::GossipClient;
use crate::actors::gossip::shared::GossipShared;
use crate::actors::gossip::watch_hub::NotifyConfig;
use crate::actors::membership::Membership;
use crate::actors::membership::keys::WireOptions;
use crate::actors::membership::members::Members;
use crate::actors::membership::rejected_peers::RejectedPeers;
use crate::actors::membership::seed_tracker::SeedTracker;
use crate::actors::membership::shared::{JoinPolicy, JoinState, LocalMeta, MembershipShared, StoreRecipients};
use crate::actors::transport::framing::GrafanaFraming;
use crate::actors::transport::{TransportActor, TransportShared};
use crate::config::{Config, RingConfig, StoreKind, TransportKind};
use crate::env::Env;
use crate::stores::read_only::ReadOnlyStore;
use crate::task::watch;
use crate::transport::{
    AllowList, ByteBudget, Limits, NetTransport, PacketQueue, Rates, TcpSettings, TcpTransport, Transport,
};

/// Maximum bytes of peers' states and updates queued for the store: three states of the maximum size.
const MAX_QUEUED_STATE_BYTES: usize = 3 * annulus_core::wire::stream::MAX_USER_STATE;

/// The gossip side of a node: transport, membership, store.
pub(crate) struct GossipStack {
    pub(super) client: SharedStore,
    /// The same client with its own methods, unless the node is an observer.
    pub(crate) writer: Option<Arc<GossipClient>>,
    pub(crate) actor: Addr<Gossip>,
    pub(crate) membership: Addr<Membership>,
    pub(crate) transport: Arc<TransportShared>,
    pub(crate) shared: Arc<MembershipShared>,
    pub(crate) store: Arc<GossipShared>,
}

/// Returns the gossip transport, restricted to the addresses that the node may gossip with.
pub(super) fn bind(
    config: &Config,
    custom: Option<&Arc<dyn Transport>>,
    tls: Option<&GossipTlsSetup>,
) -> Result<Arc<dyn Transport>, StartError> {
    let stays_on_loopback = !config.may_gossip_beyond_loopback() && !config.has_simulated_network;
    let networks = allowed_networks(config)?;
    let allowed = match networks.is_empty() {
        true => AllowList::new(None, stays_on_loopback),
        false => AllowList::new(Some(Box::new(move |ip| networks.allows(ip))), stays_on_loopback),
    };
    let transport = bind_unrestricted(config, custom, tls, &allowed)?;
    Ok(allowed.apply(transport))
}

fn allowed_networks(config: &Config) -> Result<Networks, StartError> {
    Networks::parse(&config.memberlist.cidrs_allowed)
        .map_err(|error| StartError::config("memberlist.cidrs_allowed", error.to_string()))
}

/// Binds the gossip sockets, unless the application supplies a transport in `custom`.
fn bind_unrestricted(
    config: &Config,
    custom: Option<&Arc<dyn Transport>>,
    tls: Option<&GossipTlsSetup>,
    allowed: &Arc<AllowList>,
) -> Result<Arc<dyn Transport>, StartError> {
    if let Some(transport) = custom {
        return match tls {
            None => Ok(transport.clone()),
            Some(_) => {
                let reason = "is set, but the program supplies its own transport (NodeBuilder::transport), to which \
                              this setting cannot add TLS; turn it off, or use the built-in transport";
                Err(StartError::config("memberlist.tls_enabled", reason))
            }
        };
    }
    let memberlist = &config.memberlist;
    let ips = memberlist.bind_addresses();
    let port = memberlist.bind_port;
    let limit_loopback = memberlist.limit_loopback;
    match memberlist.transport {
        TransportKind::Udp => {
            let limits = Limits { limit_loopback, ..Limits::default() };
            let transport = NetTransport::bind(&ips, port, limits)?;
            if transport.receive_buffer() < limits.receive_buffer {
                // Linux silently caps the buffer size.
                tracing::info!(
                    granted = transport.receive_buffer(),
                    wanted = limits.receive_buffer,
                    "the UDP receive buffer is smaller than requested, so bursts of packets may be dropped; raise \
                     net.core.rmem_max"
                );
            }
            Ok(Arc::new(transport))
        }
        TransportKind::Tcp => {
            let defaults = TcpSettings::default();
            let rates = if tls.is_some() { Rates::HANDSHAKES } else { defaults.limits.streams };
            let settings = TcpSettings {
                limits: Limits { streams: rates, limit_loopback, ..defaults.limits },
                max_packet: grafana::MAX_PACKET,
                dial_timeout: memberlist.packet_dial_timeout,
                write_timeout: memberlist.packet_write_timeout,
                writers: usize::try_from(memberlist.max_concurrent_writes).unwrap_or(usize::MAX),
                ..defaults
            };
            let secure = tls.map(|tls| tls.secure.clone());
            let framing = Arc::new(GrafanaFraming);
            let transport = TcpTransport::bind_secured(&ips, port, settings, framing, secure, Some(allowed.clone()))?;
            transport.advertise(advertised(config, transport.local_addr())?);
            Ok(Arc::new(transport))
        }
    }
}

#[allow(clippy::too_many_arguments, reason = "called once, each argument is another part of the node")]
pub(super) fn start_gossip(
    spawner: &Spawner,
    config: &Config,
    swim: SwimConfig,
    codecs: &Arc<Codecs>,
    events: &EventHub,
    members: &Arc<ArcSwap<Members>>,
    transport: Arc<dyn Transport>,
    advertised: SocketAddr,
    meta: Bytes,
    dns_server: Option<SocketAddr>,
) -> GossipStack {
    let env = events.env().clone();
    let queue = Arc::new(PacketQueue::default());
    let name = gossip_name(config, &env);
    let observer = config.node.observer;
    let compact = config.memberlist.compact_gossip && !observer;
    let to_all = config.memberlist.own_types_to_all;
    // If `compact_gossip` is off and `own_types_to_all` is on, peers need not recognize this node as Annulus. The
    // metadata then contains only the application's bytes.
    let front = config.memberlist.zone_aware_routing.place(&config.node.zone).and_then(Place::encode);
    let own_types = compact || !to_all || observer;
    // The initial mirror setting to announce to peers. With two stores, the mirror actor keeps it up to date.
    let mirroring = match config.kv.store {
        _ if config.kv.is_multi() || observer => Some(Mirroring::Off),
        StoreKind::Memberlist => own_types.then_some(Mirroring::GossipOnly),
        _ => own_types.then_some(Mirroring::Off),
    };
    let ring_settings = own_types.then(|| placement_check::announcement(config));
    let removal_window = config.memberlist.removal_window;
    let started = env.now().unix_secs().try_into().unwrap_or_default();
    let removals = (own_types && !removal_window.is_zero()).then(|| RemovalWindow::new(started));
    let tag = own_types.then(|| ProcessTag::random(&mut env.rng()));
    let trailer = Trailer {
        tag,
        compact,
        own_types,
        pages: own_types,
        observer,
        mirroring,
        level: ProtocolLevel::CURRENT,
        removals,
        durable: config.has_disk().then(|| Durable::new(&config.node.id)),
        may_lack_values: config.kv.is_multi(),
        keyless_tombstones: own_types,
        announcements: config.memberlist.compact_gossip,
        ring_settings,
        api: None,
        front: front.unwrap_or_default(),
    };
    let store_config = GossipConfig {
        left_timeout: config.memberlist.left_ingesters_timeout,
        obsolete_timeout: config.memberlist.obsolete_entries_timeout,
        removal_window,
        max_keys: usize::try_from(config.memberlist.max_keys).unwrap_or(usize::MAX),
        max_bytes: usize::try_from(config.memberlist.max_bytes.0).unwrap_or(usize::MAX),
        ignores_memory_limit: config.memberlist.ignore_memory_limit,
        own_types_to_all: to_all,
        node: compact.then(|| name.clone()),
        history_bytes: usize::try_from(config.memberlist.message_history_buffer_bytes.0).unwrap_or(usize::MAX),
        page_bytes: usize::try_from(config.memberlist.page_size.0).unwrap_or(usize::MAX),
        push_pull_interval: swim.push_pull_interval,
        ..GossipConfig::default()
    };
    let notifying = NotifyConfig {
        buffer: usize::try_from(config.memberlist.watch_prefix_buffer_size).unwrap_or(usize::MAX),
        interval: config.memberlist.notify_interval,
    };
    let transport_context = Context::<TransportActor>::new();
    let gossip_context = Context::<Gossip>::new();
    let membership_context = Context::<Membership>::new();
    let gossip = gossip_context.address();
    let membership = membership_context.address();
    let senders = (membership.clone().recipient(), membership.clone().recipient());
    let gossip_shared =
        GossipShared::new(&config.node.id, store_config, notifying, codecs.clone(), events.clone(), senders);
    gossip_shared.announce.get_or_init(|| membership.clone().recipient());
    #[cfg(feature = "durable")]
    if config.has_disk() {
        gossip_shared.disk.get_or_init(|| super::disk_setup::start_disk(spawner, config, &env, &gossip));
    }
    let gossip_shared = Arc::new(gossip_shared);
    let wire = WireOptions::new(swim.packet.clone());
    let network = transport.clone();
    let rejected_peers = RejectedPeers::new(events.clone(), wire.clone());
    let outsiders = rejected_peers.clone();
    transport.report_outsiders(Box::new(move |ip| outsiders.outside_networks(ip, None)));
    let transport_shared = Arc::new(TransportShared {
        env: env.clone(),
        transport,
        advertised,
        members: members.clone(),
        plaintext: (!config.memberlist.tls_enabled).then_some(config.memberlist.transport),
        tag,
        queue: queue.clone(),
        wire: wire.clone(),
        stream_timeout: swim.stream_timeout,
        requests: membership.clone().recipient(),
        transfers: gossip.clone().recipient(),
        budget: ByteBudget::default(),
        streams: Arc::default(),
        rejected_peers: rejected_peers.clone(),
        leaving: CancellationToken::new(),
    });
    let membership_shared = Arc::new(MembershipShared {
        env: env.clone(),
        config: swim,
        packets_use_connections: config.memberlist.transport == TransportKind::Tcp,
        leaving: transport_shared.leaving.clone(),
        started: env.instant(),
        heartbeat_timeout: heartbeat_timeout(config),
        wire,
        local: LocalNode { name, addr: advertised, meta: trailer.around(&meta) },
        local_meta: Mutex::new(LocalMeta { application: meta, trailer }),
        needs_full_encoding: gossip_shared.needs_full_encoding.clone(),
        fast_rejoin: false.into(),
        has_values: false.into(),
        has_no_seed: false.into(),
        awaits_name: false.into(),
        may_have_twin: false.into(),
        merging_peers: gossip_shared.merging_peers.clone(),
        queue,
        network,
        states: ByteBudget::new(MAX_QUEUED_STATE_BYTES),
        updates_dropped: 0.into(),
        members: members.clone(),
        events: events.clone(),
        streams: transport_context.address().recipient(),
        store: StoreRecipients::of(&gossip),
        had_left: Mutex::new(None),
        departures: watch::Sender::new(()),
        census: Mutex::default(),
        join_members: config.memberlist.join_members.clone(),
        rejoin_members: config.memberlist.rejoin_seed_nodes.clone(),
        dns_server,
        join: JoinPolicy {
            fast: config
                .memberlist
                .abort_if_cluster_fast_join_fails
                .then_some(config.memberlist.abort_if_cluster_fast_join_fails_min_nodes),
            max_retries: config.memberlist.max_join_retries,
            backoff: Backoff::new(config.memberlist.min_join_backoff, config.memberlist.max_join_backoff),
            abort: config.memberlist.abort_if_cluster_join_fails,
            resolve_every: config.memberlist.rejoin_interval,
        },
        seed_tracker: SeedTracker::new(&config.memberlist.join_members, config.memberlist.ready_without_seeds),
        rejected_peers,
        seeds: Mutex::new(Vec::new()),
        joined: watch::Sender::new(JoinState::Trying),
    });
    if !config.kv.uses_gossip() {
        membership_shared.seed_tracker.reads_other_store();
    }
    spawner.spawn_in(transport_context, "transport", TransportActor::new(transport_shared.clone()));
    spawner.spawn_in(gossip_context, "gossip", Gossip::new(gossip_shared.clone(), membership_shared.clone()));
    spawner.spawn_in(membership_context, "membership", Membership::new(membership_shared.clone()));
    let joined = membership_shared.joined.subscribe();
    let client = GossipClient::new(env, gossip.clone(), gossip_shared.clone(), joined);
    GossipStack {
        actor: gossip,
        writer: (!observer).then(|| client.clone()),
        client: ReadOnlyStore::wrap_if(observer, client),
        membership,
        transport: transport_shared,
        shared: membership_shared,
        store: gossip_shared,
    }
}

/// Returns this node's member name. With a random suffix, a restarted node need not wait for its predecessor to be
/// declared dead.
fn gossip_name(config: &Config, env: &Env) -> NodeName {
    let named = &config.memberlist.node_name;
    let name = if named.is_empty() { &config.node.id } else { named };
    match config.memberlist.randomize_node_name {
        // The same format as in dskit.
        true => format!("{name}-{:08x}", env.rng().random::<u32>()).into(),
        false => name.as_str().into(),
    }
}

/// Builds the keyring from the configuration. An invalid key is an error, because skipping it could leave gossip
/// unencrypted.
fn keyring(config: &Config) -> Result<Keyring, StartError> {
    let keys = &config.memberlist.encryption_keys;
    let wrong = |error: KeyError| StartError::config("memberlist.encryption_keys", error.to_string());
    let keys: Vec<Key> =
        keys.iter().map(|key| Key::from_base64(key.expose())).collect::<Result<_, _>>().map_err(wrong)?;
    Keyring::new(keys).map_err(wrong)
}

/// Returns the shortest heartbeat timeout of the node's rings, or the default if it has none.
fn heartbeat_timeout(config: &Config) -> Duration {
    let shortest = config.rings.iter().map(|ring| ring.heartbeat_timeout).min();
    shortest.unwrap_or_else(|| RingConfig::default().heartbeat_timeout)
}

/// Builds the membership core's settings from the configuration.
pub(super) fn swim_config(config: &Config) -> Result<SwimConfig, StartError> {
    let memberlist = &config.memberlist;
    let label = |text: &str| Label::new(text.as_bytes()).unwrap_or_default();
    Ok(SwimConfig {
        packet: PacketOptions {
            label: label(&memberlist.cluster_label),
            verify_label: !memberlist.cluster_label_verification_disabled,
            accepted_labels: memberlist.accepted_labels.iter().map(|text| label(text)).collect(),
            keyring: keyring(config)?,
            verify_incoming: memberlist.gossip_verify_incoming,
            verify_outgoing: memberlist.gossip_verify_outgoing,
            // Only memberlist protocol version 1 needs the older format, and Annulus speaks version 2 and up.
            encryption_version: EncryptionVersion::V1,
            compression: memberlist.compression,
            max_unpacked: match memberlist.transport {
                TransportKind::Udp => PacketOptions::default().max_unpacked,
                // The same limit that Mimir, Loki and Tempo use.
                TransportKind::Tcp => 2 * grafana::MAX_PACKET,
            },
        },
        allowed_networks: allowed_networks(config)?,
        ..memberlist.settings()
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::config::Profile;

    #[test]
    fn each_profile_of_the_configuration_is_the_preset_of_the_core() {
        for profile in [Profile::Lan, Profile::Wan, Profile::Local, Profile::Grafana] {
            let mut config = Config::default();
            config.memberlist.profile = profile;
            // This profile's packets are too large for UDP.
            if profile == Profile::Grafana {
                config.memberlist.transport = TransportKind::Tcp;
            }
            let made = swim_config(&config).unwrap();
            let leave_timeout = made.leave_timeout;
            let rejoin_interval = made.rejoin_interval;
            assert_eq!((leave_timeout, rejoin_interval), (Duration::from_secs(20), Duration::from_secs(30)));
            let preset =
                SwimConfig { packet: made.packet.clone(), leave_timeout, rejoin_interval, ..profile.settings() };
            assert_eq!(format!("{made:#?}"), format!("{preset:#?}"), "{profile:?}");
        }
    }
}
