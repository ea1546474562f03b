//! Builds a node's actors in dependency order.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

use actix::{Addr, Recipient};
use annulus_core::claims::board_codec;
use annulus_core::guide::{Epoch, Stage};
use annulus_core::kv::beacons::{BEACONS_KEY, BeaconsCodec};
use annulus_core::kv::{LwwMap, SharedStore};
use annulus_core::ring::ClockOffset;
use annulus_core::swim::SwimConfig;
use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::advertised_address::{self, advertised};
use super::error::StartError;
use super::gossip_stack::{GossipStack, bind, start_gossip, swim_config};
use super::isolated_ring;
use super::migration_setup::{gated_ring, start_guide, start_mirror};
use super::no_seeds;
use super::partition_rings::{register_partition_rings, start_partition_ring};
use super::rings::{joined_rings, register_rings, start_ring};
#[cfg(feature = "sharding")]
use super::sharding_setup;
use super::spawner::Spawner;
use super::stores::{StoreSetup, open_custom_store, open_non_gossip_store};
use super::tls_setup::GossipTlsSetup;
use super::{StartOptions, System, address_check, placement_check};
use crate::actors::config_watcher::{ConfigShared, ConfigWatcher, Followers, RuntimeView};
use crate::actors::coordinator::shared::GuideShared;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::failed_servers::run_checks;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::diagnostics::user_panics;
use crate::actors::gossip::propagation::Propagation;
use crate::actors::heartbeat::files::InstanceFiles;
use crate::actors::membership::members::Members;
#[cfg(feature = "messages")]
use crate::actors::messages::sockets::Sockets;
use crate::actors::migration::mirror::shared::MirrorLinks;
use crate::actors::protocol::ReloadConfig;
use crate::actors::ring::partitions::state_file::PartitionsFile;
#[cfg(feature = "sharding")]
use crate::actors::sharding::registry::Registry;
use crate::actors::supervision::supervisor::Tree;
use crate::actors::system::file_locks::FileLocks;
use crate::actors::system::held_values::HeldValues;
use crate::actors::system::host_name_check;
use crate::actors::system::watch_check;
use crate::actors::transport::tls::certificates::Expiries;
use crate::config::runtime::RuntimeLoader;
use crate::config::validate::addresses::interface_warning;
use crate::config::validate::warnings::unfinished_encryption;
use crate::config::{Config, JSON_PREFIX, StoreKind, StoreName};
use crate::stores::read_only::ReadOnlyStore;
use crate::stores::rooted::RootedStore;
use crate::stores::shared_values::{REFUSAL, SharedValues};
use crate::stores::timed::{BOTH_STORES, NodeStore, PRIMARY, Requests, SECONDARY};
use crate::task::{self, watch};
use crate::transport::Transport;

impl System {
    /// Builds all actors. Must run inside the `LocalSet` of the node's own thread.
    pub(crate) fn start(config: Config, extras: StartOptions) -> Result<Arc<Self>, StartError> {
        let mut config = config;
        let env = extras.env.clone();
        let codecs = extras.codecs.clone();
        let clock = ClockOffset::default();
        register_rings(&config, &codecs, &clock);
        register_partition_rings(&config, &codecs, &clock);
        codecs.register_guest(board_codec());
        let shared_values = SharedValues::of(&config, &codecs);
        if let Some(prefix) = shared_values.as_ref().and_then(SharedValues::registered) {
            let reason = format!("is not set, but the application has values under {prefix:?}: {REFUSAL}");
            return Err(StartError::config("kv.root", reason));
        }
        if codecs.for_key(JSON_PREFIX).is_none() {
            codecs.register(JSON_PREFIX, Arc::new(LwwMap::<serde_json::Value>::codec()));
        }
        let events = EventHub::for_node(env.clone(), &config.node.id);
        user_panics::report_faults(&codecs, &events);
        for warning in config.warnings() {
            if config.source_warnings.ignored.contains(&warning) {
                tracing::warn!(key = warning.key, reason = warning.reason, "part of the configuration is ignored");
            } else if unfinished_encryption(&config).as_ref() == Some(&warning) {
                // The verdict has a notice. A problem would degrade the fleet throughout a planned rollout.
                tracing::warn!(key = warning.key, reason = warning.reason, "gossip encryption is unfinished");
            } else {
                events.raise(ProblemCode::Configuration, &warning.key, Severity::Warning, warning.reason);
            }
        }
        let members = Arc::new(ArcSwap::from_pointee(Members::default()));

        // Everything that can fail comes before the first actor is spawned.
        let file_locks = FileLocks::take(&config, &events)?;
        let tls = if config.runs_gossip() { GossipTlsSetup::open(&config, &events)? } else { None };
        let sockets = if config.runs_gossip() { Some(sockets(&config, &extras, tls.as_ref())?) } else { None };
        let swim = SwimConfig { delegate_versions: extras.delegate_versions, ..swim_config(&config)? };
        if let Some((_, own)) = sockets.as_ref().filter(|(_, own)| !swim.allowed_networks.allows(own.ip())) {
            let reason = format!(
                "does not contain {}, this node's advertised address, so other members would reject this node; add \
                 its network, or set memberlist.advertise_addr",
                own.ip()
            );
            return Err(StartError::config("memberlist.cidrs_allowed", reason));
        }
        check_no_unfinished_migration(&config, &events)?;
        let memory = extras.memory.unwrap_or_default();
        let instance_options = extras.instance_options;
        let requests = Arc::<Requests>::default();
        let mut others = Vec::new();
        let mut monitors = Vec::new();
        let setup = StoreSetup { config: &config, env: &env, members: &members };
        for name in config.kv.names().into_iter().filter(|name| *name != StoreKind::Memberlist) {
            let store = RootedStore::open(&config.kv.root, &codecs, |codecs| match extras.backends.get(name) {
                Some(backend) => open_custom_store(name, backend, &setup, codecs),
                None => open_non_gossip_store(name, &setup, codecs, &memory, &requests, &mut monitors),
            })?;
            let store = match &shared_values {
                Some(shared) => shared.guard(store),
                None => store,
            };
            others.push((name, ReadOnlyStore::wrap_if(config.node.observer, store)));
        }

        let own = sockets.as_ref().map(|(_, own)| *own);
        if let Some(address) = advertised_address::instance_address(&config, own)? {
            tracing::info!(%address, "advertising this address for the instance");
            config.node.address = address;
            if let Some(warning) = interface_warning(&config) {
                events.raise(ProblemCode::Configuration, &warning.key, Severity::Warning, warning.reason);
            }
        }
        let instance_files = config.rings.iter().map(|ring| InstanceFiles::load(&config, ring, &events));
        let instance_files = instance_files.collect::<Result<Vec<_>, _>>()?;
        let partition_files = config.partition_rings.iter().map(|ring| PartitionsFile::open(&config, ring, &events));
        let partition_files = partition_files.collect::<Result<Vec<_>, _>>()?;
        let config = Arc::new(config);

        let spawner = Spawner::new(env.clone(), Tree::new(events.clone()));
        spawner.spawn_supervisor();
        spawner.spawn_task(file_locks.clone().retry_missing(events.clone()));
        if let Some((name, own)) = extras.advertised_name.zip(own) {
            spawner.spawn_task(host_name_check::run_checks(name, own.ip(), events.clone()));
        }
        // The addresses of a custom transport need not belong to this host's network.
        if extras.transport.is_none() {
            for ip in address_check::advertised_ips(&config, own) {
                spawner.spawn_task(address_check::run_checks(ip, address_check::try_bind, events.clone()));
            }
        }
        for (_, store) in others.iter().filter(|(name, _)| *name == StoreKind::Etcd) {
            spawner.spawn_task(run_checks(store.clone(), events.clone()));
        }
        #[cfg(feature = "etcd")]
        super::etcd_check::start(&spawner, &config, &events);
        // Message ports also use the certificates without gossip. A table that needs them does not start if they are
        // unusable.
        #[cfg(feature = "messages")]
        let tls = tls.or_else(|| {
            GossipTlsSetup::open(&config, &events)
                .inspect_err(|error| tracing::warn!(%error, "messages cannot use TLS"))
                .ok()?
        });
        #[cfg(feature = "messages")]
        let message_tls = tls.as_ref().map(|tls| tls.secure.clone());
        let handshakes = tls.as_ref().map(|tls| tls.handshakes.clone());
        let certificate_expiries = Expiries::default();
        for monitor in monitors.into_iter().chain(tls.map(|tls| tls.certificates)) {
            task::spawn_local(monitor.run(events.clone(), certificate_expiries.clone(), spawner.tree.exit()));
        }
        let gossip = sockets.map(|(transport, own)| {
            let meta = extras.meta;
            let dns_server = extras.dns_server;
            let swim = swim.clone();
            start_gossip(&spawner, &config, swim, &codecs, &events, &members, transport, own, meta, dns_server)
        });
        let tracker = &config.memberlist.propagation_delay_tracker;
        // Register the beacon codec even if the propagation delay tracker is off, so that peers' beacons are relayed
        // and not reported as errors.
        codecs.register_apart(BEACONS_KEY, Arc::new(BeaconsCodec));
        let propagation = gossip.as_ref().filter(|_| tracker.enabled || config.migration.enabled).map(|gossip| {
            let propagation = Propagation::new(env.clone(), &config.node.id, tracker);
            let store = gossip.client.clone();
            let exit = spawner.tree.exit();
            task::spawn_local(propagation.clone().track(store, !config.node.observer, exit));
            propagation
        });
        let known = gossip.is_some().then(|| members.clone());
        let runtime_view = Arc::new(ArcSwap::from_pointee(RuntimeView::default()));
        let stores = Stores { gossip: gossip.as_ref(), others };
        let (store, two_stores) = match config.kv.store_name() {
            name if name == StoreKind::Multi => {
                let [first, second] = config.kv.multi.names();
                let sides = [(stores.find(first)?, PRIMARY), (stores.find(second)?, SECONDARY)];
                let sides = sides.map(|(store, role)| requests.timed(&env, &store, BOTH_STORES, role));
                let links = MirrorLinks {
                    members: known.clone(),
                    announce: gossip.as_ref().map(|gossip| gossip.membership.clone().recipient()),
                    propagation: propagation.clone(),
                    gossip: gossip.as_ref().map(|gossip| gossip.store.clone()),
                    gossip_writer: gossip.as_ref().and_then(|gossip| gossip.writer.clone()),
                    runtime: runtime_view.clone(),
                };
                let two_stores = start_mirror(&spawner, &config, &codecs, &events, links, sides)?;
                // Both stores already reject an observer's writes. Reject them here too, before the mirror queues them.
                (ReadOnlyStore::wrap_if(config.node.observer, two_stores.store.clone()), Some(two_stores))
            }
            single => (stores.find(single)?, None),
        };
        let store = NodeStore { env: env.clone(), store, requests: requests.clone() };
        let guide = match (&two_stores, &gossip) {
            (Some(two_stores), Some(gossip)) if config.migration.enabled => {
                Some(start_guide(&spawner, &config, &codecs, two_stores, gossip, &members))
            }
            _ => None,
        };
        let shadow = two_stores.as_ref().filter(|_| config.migration.shadow_lookups > 0.0);
        let shadow = shadow.map(|two_stores| two_stores.store.shadow());
        let mirror = two_stores.as_ref().map(|two_stores| &two_stores.shared);
        if !stores.others.is_empty() {
            let pause = config.kv.consul.pause();
            spawner.spawn_task(watch_check::run_checks(store.store.clone(), mirror.cloned(), pause, events.clone()));
        }
        let start = |(ring, files)| {
            let shadow = shadow.as_ref();
            let gossip = gossip.as_ref().map(|gossip| &*gossip.shared);
            start_ring(
                &spawner,
                &config,
                ring,
                files,
                &store,
                mirror,
                shadow,
                gossip,
                &events,
                &clock,
                &instance_options,
            )
        };
        let rings: Vec<_> = config.rings.iter().zip(instance_files).map(start).collect();
        if let Some((guide, _)) = &guide {
            let _ = guide.rings.set(rings.iter().map(|ring| gated_ring(&config, ring)).collect());
        }
        let start = |(ring, file)| start_partition_ring(&spawner, &config, ring, file, &rings, &store, &events, &clock);
        let partition_rings = config.partition_rings.iter().zip(partition_files).map(start).collect();
        if let Some(gossip) = &gossip {
            spawner.spawn_task(placement_check::run_checks(config.clone(), members.clone(), events.clone()));
            if config.kv.is_multi() && !config.node.observer && !gossip.shared.has_seeds() {
                let rings = rings.iter().map(|ring| ring.shared.clone()).collect();
                spawner.spawn_task(no_seeds::run_checks(gossip.shared.clone(), rings));
            }
            let contents = gossip.store.contents.clone();
            let name = gossip.shared.local.name.clone();
            let members = members.clone();
            spawner.spawn_task(isolated_ring::run_checks(
                joined_rings(&rings),
                name,
                members,
                contents,
                events.clone(),
            ));
        }
        let held_values = gossip.as_ref().and_then(|gossip| HeldValues::start(&spawner, &config, gossip, mirror));
        let followers = two_stores.as_ref().map(|two_stores| Followers {
            reloaded: match &guide {
                Some((_, guide)) => guide.clone().recipient(),
                None => two_stores.mirror.clone().recipient(),
            },
            rejected: two_stores.mirror.clone().recipient(),
        });
        let runtime_config = start_config_watcher(&spawner, &config, &events, runtime_view, followers);
        let read_runtime_config =
            runtime_config.as_ref().map(|(_, watcher)| Recipient::<ReloadConfig>::from(watcher.clone()));
        let store = store.used_by("application");
        #[cfg(feature = "messages")]
        let message_sockets = {
            let mirror = mirror.cloned();
            let single = store.name();
            let primary = move || mirror.as_ref().map_or(single, |mirror| mirror.status.load().primary);
            let wire = gossip.as_ref().map(|gossip| gossip.transport.wire.clone());
            Sockets::new(config.clone(), &swim, wire, message_tls, Box::new(primary))
        };
        #[cfg(feature = "sharding")]
        let sharding = Arc::new(Registry {
            env: env.clone(),
            config: config.clone(),
            codecs: codecs.clone(),
            events: events.clone(),
            store: store.clone(),
            backends: extras.backends.0.clone(),
            gossip: gossip.as_ref().map(|gossip| (gossip.store.clone(), gossip.shared.clone())),
            mirror: two_stores.as_ref().map(|two_stores| two_stores.shared.clone()),
            members: members.clone(),
            exit: spawner.tree.exit(),
            #[cfg(feature = "messages")]
            sockets: message_sockets,
            wake: Arc::default(),
            state: Mutex::default(),
        });
        #[cfg(feature = "sharding")]
        sharding_setup::start_on_demand(spawner.clone(), sharding.clone());
        Ok(Arc::new(Self {
            codecs,
            events,
            store,
            #[cfg(feature = "sharding")]
            sharding,
            requests,
            members,
            handshakes,
            certificate_expiries,
            held_values,
            propagation,
            gossip,
            guide,
            mirror_actor: two_stores.as_ref().map(|two_stores| two_stores.mirror.clone()),
            mirror: two_stores.map(|two_stores| two_stores.shared),
            runtime_config: runtime_config.map(|(shared, _)| shared),
            read_runtime_config,
            rings,
            partition_rings,
            shard_sizes: instance_options.shard_sizes,
            handle: tokio::runtime::Handle::current(),
            tree: spawner.tree,
            drills: spawner.drills,
            started: env.instant(),
            revision: extras.revision,
            leaving: AtomicBool::new(false),
            reloads: watch::Sender::new(0),
            #[cfg(feature = "http")]
            sessions: super::sessions::Sessions::default(),
            file_locks,
            left: OnceLock::new(),
            env,
            config,
        }))
    }
}

/// Returns an error if `migration.enabled` is off although this node took part in a guided migration that has not
/// finished.
fn check_no_unfinished_migration(config: &Config, events: &EventHub) -> Result<(), StartError> {
    if !config.kv.is_multi() || config.migration.enabled || config.node.data_dir.is_empty() {
        return Ok(());
    }
    let follower = GuideShared::load_follower(config, events);
    let [primary, _] = config.kv.multi.names();
    let is_over = |epoch: &Epoch| epoch.is_released() || (epoch.stage == Stage::Clean && primary == epoch.to);
    match follower.persisted().filter(|memory| !is_over(&memory.epoch)) {
        None => Ok(()),
        Some(memory) => Err(StartError::config(
            "migration.enabled",
            format!(
                "is off, but this node is part of a guided migration that is at {}. The node would read {primary} \
                 while other nodes may read the other store. Keep migration.enabled on until the migration is aborted \
                 or complete; after completion, configure {} as the primary or the only store",
                memory.epoch.stage, memory.epoch.to
            ),
        )),
    }
}

/// Returns the bound transport and its advertised address.
fn sockets(
    config: &Config,
    extras: &StartOptions,
    tls: Option<&GossipTlsSetup>,
) -> Result<(Arc<dyn Transport>, SocketAddr), StartError> {
    let transport = bind(config, extras.transport.as_ref(), tls)?;
    let own = advertised(config, transport.local_addr())?;
    Ok((transport, own))
}

/// The individual stores of a node.
struct Stores<'a> {
    gossip: Option<&'a GossipStack>,
    others: Vec<(StoreName, SharedStore)>,
}

impl Stores<'_> {
    fn find(&self, wanted: StoreName) -> Result<SharedStore, StartError> {
        if let (Some(StoreKind::Memberlist), Some(gossip)) = (wanted.built_in(), self.gossip) {
            return Ok(gossip.client.clone());
        }
        let found = self.others.iter().find(|(name, _)| *name == wanted);
        found
            .map(|(_, store)| store.clone())
            .ok_or_else(|| StartError::config("kv.store", format!("{wanted} was not set up")))
    }
}

fn start_config_watcher(
    spawner: &Spawner,
    config: &Config,
    events: &EventHub,
    view: Arc<ArcSwap<RuntimeView>>,
    followers: Option<Followers>,
) -> Option<(Arc<ConfigShared>, Addr<ConfigWatcher>)> {
    let runtime = &config.runtime_config;
    if runtime.file.is_empty() {
        return None;
    }
    let files = runtime.file.iter().map(PathBuf::from).collect();
    let loader = RuntimeLoader::new(files).for_node(&config.kv);
    let shared = Arc::new(ConfigShared {
        env: events.env().clone(),
        period: runtime.period,
        loader: Mutex::new(loader),
        view,
        events: events.clone(),
        followers,
        custom: config.kv.custom_stores(),
        cache: (!config.node.data_dir.is_empty()).then(|| PathBuf::from(&config.node.data_dir)),
        saved: Mutex::default(),
        content_hash: Mutex::default(),
        readings: AtomicU64::new(0),
    });
    let watcher = spawner.spawn("config-watcher", ConfigWatcher::new(shared.clone()));
    Some((shared, watcher))
}
