//! Starts the mirror and guide actors of a node with two stores.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actix::Addr;
use annulus_core::cold::{ColdSort as _, CollectMap as _};
use annulus_core::guide::placeholders::Translation;
use annulus_core::guide::{Ack, Chain, Coordinator, CoordinatorConfig, MirrorSettings, Patience, RingGates};
use annulus_core::kv::{Codecs, LwwRegister, RecordCodec, SharedStore, StoreKind, StoreName};
use annulus_core::migration::{KeyCheck, MultiConfig, Record, RuntimeMulti, Side, Sizer};
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rand::RngExt as _;

use super::error::StartError;
use super::gossip_stack::GossipStack;
use super::rings::{RingEntry, options};
use super::spawner::Spawner;
use crate::actors::coordinator::Guide;
use crate::actors::coordinator::gates::GatedRing;
use crate::actors::coordinator::shared::GuideShared;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::membership::members::Members;
use crate::actors::migration::mirror::Mirror;
use crate::actors::migration::mirror::shared::{MirrorLinks, MirrorShared};
use crate::actors::migration::multi_store::MultiStore;
use crate::actors::protocol::GuidedSettings;
use crate::config::Config;
use crate::config::runtime::last_named_primary;

/// Interval between the beacons that measure gossip delay during a guided migration. It is shortened if a ring's
/// heartbeat timeout is under a minute.
const BEACON_INTERVAL: Duration = Duration::from_secs(5);

/// The multi store and its mirror actor.
pub(super) struct MirroredStores {
    pub(super) store: Arc<MultiStore>,
    pub(super) shared: Arc<MirrorShared>,
    pub(super) mirror: Addr<Mirror>,
}

pub(super) fn start_mirror(
    spawner: &Spawner,
    config: &Config,
    codecs: &Arc<Codecs>,
    events: &EventHub,
    links: MirrorLinks,
    sides: [SharedStore; 2],
) -> Result<MirroredStores, StartError> {
    let multi = &config.kv.multi;
    let defaults = MultiConfig::default();
    let timeouts = config.rings.iter().map(|ring| ring.heartbeat_timeout);
    let heartbeat_timeout = timeouts.min().unwrap_or(defaults.heartbeat_timeout);
    let [primary, secondary] = multi.names();
    let record_key = config.kv.full_key(&format!("annulus-migration/{}/record", multi.pair_name()));
    codecs.register_apart(&record_key, Arc::new(RecordCodec::<Record>::new("annulus.migration.record")));
    let has_settings_source = !config.runtime_config.file.is_empty() || config.migration.enabled;
    let had_flipped = last_primary(config) == Some(secondary);
    let settings = MultiConfig {
        record_key: (!config.node.observer).then(|| record_key.into()),
        primary,
        secondary,
        mirror_enabled: multi.mirror_enabled,
        mirror_timeout: multi.mirror_timeout,
        request_rate: multi.request_rate,
        prefixes: codecs.prefixes(),
        shared_prefix: Some(config.kv.full_key("")),
        wait_for_runtime: has_settings_source || had_flipped,
        last_primary: had_flipped.then_some(Side::B),
        own: config.node.id.clone(),
        joins: config.rings.iter().filter(|ring| ring.join).map(|ring| config.kv.full_key(&ring.key)).collect(),
        restore_timeout: defaults.restore_timeout.min(heartbeat_timeout),
        seed: events.env().rng().random(),
        sizer: sizer(&sides),
        keys: key_check(&sides),
        tombstone_ttl: config.memberlist.left_ingesters_timeout,
        require_parity: config.migration.require_parity,
        observer: config.node.observer,
        needs_disk: config.memberlist.durable && !config.node.observer,
        is_development: config.is_development(),
        teardown: config.migration.teardown,
        rings: config.rings.iter().map(|ring| (config.kv.full_key(&ring.key), options(ring))).collect_map(),
        heartbeat_timeout,
        // Cap the retry backoff, so that the node notices a store's recovery before the heartbeats in that store become
        // stale.
        retry_max: defaults.retry_max.min(heartbeat_timeout / 4).max(defaults.retry_min),
        ..defaults
    };
    let shared = MirrorShared::new(settings, codecs.clone(), sides, links, events.clone());
    let mirror = spawner.spawn("mirror", Mirror::new(shared.clone()));
    if had_flipped && !has_settings_source {
        // The configuration no longer has the runtime file, which counts like an empty one.
        let empty = MirrorSettings { runtime: RuntimeMulti::default(), guided: false, retired: false };
        mirror.do_send(GuidedSettings(empty));
    }
    if let Some(gossip) = &shared.gossip {
        gossip.mirror.get_or_init(|| mirror.clone().recipient());
    }
    Ok(MirroredStores { store: MultiStore::new(shared.clone(), &mirror), shared, mirror })
}

/// Returns the primary that a runtime file last named on this node. The config watcher reports a damaged copy.
fn last_primary(config: &Config) -> Option<StoreName> {
    let directory = Some(&config.node.data_dir).filter(|directory| !directory.is_empty())?;
    last_named_primary(Path::new(directory), &config.kv.custom_stores()).ok().flatten()
}

/// Starts the guide actor, which follows and leads guided migrations.
pub(super) fn start_guide(
    spawner: &Spawner,
    config: &Config,
    codecs: &Arc<Codecs>,
    two_stores: &MirroredStores,
    gossip: &GossipStack,
    members: &Arc<ArcSwap<Members>>,
) -> (Arc<GuideShared>, Addr<Guide>) {
    let scope = config.kv.migration_scope().map(|scope| scope + "/").unwrap_or_default();
    let [key, ack_prefix] =
        ["decisions", "answers/"].map(|name| config.kv.full_key(&format!("annulus-migration/{scope}{name}")));
    // The guide manages these keys itself, so they are neither mirrored nor compared.
    codecs.register_apart(&key, Arc::new(RecordCodec::<Chain>::new("annulus.migration.decisions")));
    let ack_codec = RecordCodec::<LwwRegister<Ack>>::new("annulus.migration.answer");
    codecs.register_prefix_apart(&ack_prefix, Arc::new(ack_codec));
    let mirror = &two_stores.shared;
    // Sort by name, so that all nodes have the same first server, whichever of the two they list first.
    let mut servers: Vec<_> =
        mirror.sides.iter().filter(|side| side.name() != StoreKind::Memberlist).cloned().collect();
    servers.cold_sort_by_key(|server| server.name());
    let state_file = GuideShared::state_file(config);
    let follower = GuideShared::load_follower(config, &mirror.events);
    let settings = CoordinatorConfig {
        own: config.node.id.clone(),
        stores: config.kv.multi.names().into(),
        version: env!("CARGO_PKG_VERSION"),
        has_file: !config.runtime_config.file.is_empty(),
        patience: Patience::default(),
    };
    let shared = Arc::new(GuideShared {
        env: mirror.env.clone(),
        own: config.node.id.clone(),
        servers,
        gossip_store: gossip.client.clone(),
        gossip: gossip.store.clone(),
        rings: OnceLock::new(),
        beacon_interval: config
            .rings
            .iter()
            .map(|ring| ring.heartbeat_timeout / 12)
            .fold(BEACON_INTERVAL, Duration::min),
        key,
        ack_prefix,
        to_stored: Translation::to_placeholders(&config.kv.names()),
        from_stored: Translation::from_placeholders(&config.kv.names()),
        members: members.clone(),
        mirror: mirror.clone(),
        mirror_actor: two_stores.mirror.clone(),
        compare: two_stores.mirror.clone().recipient(),
        events: mirror.events.clone(),
        state_file,
        late_stores: Mutex::default(),
        turn: tokio::sync::Mutex::default(),
        state: Mutex::new(Coordinator::new(settings, follower)),
    });
    let guide = spawner.spawn("guide", Guide::new(shared.clone()));
    (shared, guide)
}

/// Pairs a ring with its migration gates, the preconditions for a flip that depend on this ring.
pub(super) fn gated_ring(config: &Config, ring: &RingEntry) -> GatedRing {
    let gates = RingGates::new(&ring.config.name, ring.config.heartbeat_period, config.migration.steady_for);
    GatedRing { snapshot: ring.shared.snapshot.clone(), shadow: ring.shadow.clone(), gates: Mutex::new(gates) }
}

/// Returns a function that checks whether each of the two stores can hold a key.
fn key_check(sides: &[SharedStore; 2]) -> KeyCheck {
    let sides = sides.clone();
    KeyCheck::new(move |side, key| sides[side.index()].refuses_key(key))
}

/// Returns a function that computes a value's size in each store.
fn sizer(sides: &[SharedStore; 2]) -> Sizer {
    let limited = [sides[0].name().limits_values(), sides[1].name().limits_values()];
    let sides = sides.clone();
    Sizer::new(limited, move |side, key, value| sides[side.index()].size_of(key, value))
}
