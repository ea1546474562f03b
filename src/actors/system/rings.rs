//! Starts a node's rings and their actors.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use actix::{Addr, AsyncContext as _, Context};
use annulus_core::kv::Codecs;
use annulus_core::ring::lifecycle::LifecycleConfig;
use annulus_core::ring::{ClockOffset, HealthClock, InstanceState, RingOptions, RingRules, TokenGenerator};
use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::isolated_ring::JoinedRing;
use super::spawner::Spawner;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::heartbeat::Heartbeat;
use crate::actors::heartbeat::files::InstanceFiles;
use crate::actors::heartbeat::hand_over::HandOvers;
use crate::actors::heartbeat::instance_options::InstanceOptions;
use crate::actors::heartbeat::shared::{HeartbeatShared, LifecycleMetrics, OwnInstance};
#[cfg(feature = "messages")]
use crate::actors::instances::OwnActors;
use crate::actors::membership::members::Members;
use crate::actors::membership::shared::MembershipShared;
use crate::actors::migration::mirror::shared::MirrorShared;
use crate::actors::migration::multi_store::Shadow;
use crate::actors::ring::watcher::shadow::ShadowRing;
use crate::actors::ring::watcher::shared::{RingLinks, RingShared, RingSource};
use crate::actors::ring::watcher::{RingWatcher, write_check};
#[cfg(feature = "messages")]
use crate::actors::rows::registry::RingRows;
use crate::config::spread_minimizing::{self, SpreadPosition};
use crate::config::{Config, RingConfig, TokenStrategy};
use crate::stores::timed::NodeStore;
use crate::task::watch;

/// One ring of the node.
pub(crate) struct RingEntry {
    pub(crate) config: RingConfig,
    pub(crate) shared: Arc<RingShared>,
    /// The same ring in the secondary store, if shadow lookups are enabled.
    pub(crate) shadow: Option<Arc<ShadowRing>>,
    pub(crate) heartbeat: Option<Arc<HeartbeatShared>>,
    pub(crate) heartbeat_actor: Option<Addr<Heartbeat>>,
    /// The zones that have appeared in metrics. Their series are never removed.
    pub(crate) zones: Mutex<BTreeSet<Arc<str>>>,
    #[cfg(feature = "messages")]
    pub(crate) rows: Arc<RingRows>,
}

/// Registers each ring's codec with its merge rules.
pub(super) fn register_rings(config: &Config, codecs: &Codecs, clock: &ClockOffset) {
    // If rings share a key, the joined ring's merge rules apply, so it is registered last.
    let (joined, read): (Vec<_>, Vec<_>) = config.rings.iter().partition(|ring| ring.join);
    for ring in read.into_iter().chain(joined) {
        let codec = rules(config, ring).codec_with_clock(clock.clone());
        codecs.register_key(&config.kv.full_key(&ring.key), Arc::new(codec));
    }
}

/// Returns the rules for merging a ring and for accepting entries from other nodes.
fn rules(config: &Config, ring: &RingConfig) -> RingRules {
    let rules = RingRules { merge: ring.merge_strategy, ..RingRules::default() };
    match ring.auto_forget_unhealthy_periods {
        0 => rules,
        periods => {
            rules.forgetting(ring.heartbeat_timeout.saturating_mul(periods), config.memberlist.left_ingesters_timeout)
        }
    }
}

#[allow(clippy::too_many_arguments, reason = "called once, each argument is another part of the node")]
pub(super) fn start_ring(
    spawner: &Spawner,
    config: &Config,
    ring: &RingConfig,
    files: InstanceFiles,
    store: &NodeStore,
    mirror: Option<&Arc<MirrorShared>>,
    shadow: Option<&Arc<Shadow>>,
    gossip: Option<&MembershipShared>,
    events: &EventHub,
    clock: &ClockOffset,
    instance_options: &InstanceOptions,
) -> RingEntry {
    let key = config.kv.full_key(&ring.key);
    let options = options(ring);
    let members = gossip.map(|gossip| &gossip.members);
    let shadow = shadow.map(|shadow| start_shadow(spawner, config, ring, &options, shadow, members, events));
    let source = RingSource::Store(store.used_by(format!("{}-ring", ring.name)));
    let watcher_context = Context::<RingWatcher>::new();
    let heartbeat_context = ring.join.then(Context::<Heartbeat>::new);
    let links = RingLinks {
        checked_name: ring.checked_name(config),
        own: ring.join.then(|| config.node.id.clone()),
        heartbeat_period: ring.heartbeat_period,
        removal_window: config.memberlist.removal_window,
        owns_partitions: config.partition_rings.iter().any(|one| one.instances(config) == Some(ring.name.as_str())),
        clock: clock.clone(),
        heartbeat: heartbeat_context.as_ref().map(|context| context.address().recipient()),
        members: members.cloned(),
        departures: gossip.map(|gossip| gossip.departures.subscribe()),
        watcher: watcher_context.address().recipient(),
    };
    let shared =
        RingShared::new(ring.name.clone(), key.clone(), &options, health_clock(ring), source, events.clone(), links);
    let joined = heartbeat_context.map(|context| {
        start_heartbeat(spawner, context, config, ring, files, &shared, store, mirror, gossip, events, instance_options)
    });
    let (heartbeat, heartbeat_actor) = joined.unzip();
    spawner.spawn_in(watcher_context, format!("ring-watcher/{}", ring.name), RingWatcher::new(shared.clone()));
    if !ring.join {
        spawner.spawn_task(write_check::run_checks(shared.clone()));
    }
    RingEntry {
        config: ring.clone(),
        shared,
        shadow,
        heartbeat,
        heartbeat_actor,
        zones: Mutex::default(),
        #[cfg(feature = "messages")]
        rows: RingRows::new(instance_options.rows.get(&ring.name)),
    }
}

/// Returns a ring's lookup options.
pub(super) fn options(ring: &RingConfig) -> RingOptions {
    RingOptions {
        replication_factor: usize::try_from(ring.replication_factor).unwrap_or(usize::MAX),
        zone_awareness: ring.zone_awareness_enabled,
        excluded_zones: ring.excluded_zones.clone(),
        placement: ring.placement,
        lookup_strategy: ring.lookup_strategy,
        heartbeat_timeout: ring.heartbeat_timeout,
    }
}

/// Returns the rings that this node joins, for the `unknown_ring` check.
pub(super) fn joined_rings(rings: &[RingEntry]) -> Vec<JoinedRing> {
    let joined = rings.iter().filter(|ring| ring.config.join);
    joined.map(|ring| JoinedRing { shared: ring.shared.clone(), patience: ring.config.heartbeat_period }).collect()
}

/// Returns the longest time that an update can take to reach a node that receives no broadcasts: three push/pull
/// intervals.
fn max_update_delay(config: &Config) -> Duration {
    if config.kv.uses_gossip() { 3 * config.memberlist.settings().push_pull_interval } else { Duration::ZERO }
}

/// Creates a ring's health clock, which stops heartbeats from ageing during a store outage.
fn health_clock(ring: &RingConfig) -> HealthClock {
    HealthClock::new(ring.heartbeat_period, ring.heartbeat_timeout)
}

/// Starts watching the same ring in the secondary store.
fn start_shadow(
    spawner: &Spawner,
    config: &Config,
    ring: &RingConfig,
    options: &RingOptions,
    shadow: &Arc<Shadow>,
    members: Option<&Arc<ArcSwap<Members>>>,
    events: &EventHub,
) -> Arc<ShadowRing> {
    let source = RingSource::Shadow(shadow.clone());
    let context = Context::<RingWatcher>::new();
    let links = RingLinks {
        checked_name: ring.checked_name(config),
        own: None,
        heartbeat_period: ring.heartbeat_period,
        removal_window: config.memberlist.removal_window,
        owns_partitions: false,
        clock: ClockOffset::default(),
        heartbeat: None,
        // Use the same member list as the primary's ring. Otherwise a dead member would make their lookups differ.
        members: members.cloned(),
        departures: None,
        watcher: context.address().recipient(),
    };
    let key = config.kv.full_key(&ring.key);
    let shared = RingShared::new(ring.name.clone(), key, options, health_clock(ring), source, events.clone(), links);
    spawner.spawn_in(context, format!("shadow-watcher/{}", ring.name), RingWatcher::new(shared.clone()));
    Arc::new(ShadowRing::new(events.env().clone(), shared.snapshot.clone(), config.migration.shadow_lookups))
}

/// Returns the instance's token generator, and the instance that must join before it, if any.
fn generator(config: &Config, ring: &RingConfig) -> (TokenGenerator, Option<String>) {
    let zone_awareness = ring.zone_awareness_enabled;
    match (ring.token_generation_strategy, spread_minimizing::place(config, ring)) {
        (TokenStrategy::SpreadMinimizing, Ok(SpreadPosition { instance, zone, before })) => {
            let before = before.filter(|_| ring.spread_minimizing_join_ring_in_order);
            (TokenGenerator::Spread { instance, zone }, before)
        }
        (TokenStrategy::Balanced, _) => (TokenGenerator::Balanced { zone_awareness }, None),
        // Validation has already rejected spread-minimizing tokens without a valid position.
        (TokenStrategy::Random | TokenStrategy::SpreadMinimizing, _) => (TokenGenerator::Random, None),
    }
}

#[allow(clippy::too_many_arguments, reason = "as `start_ring`")]
fn start_heartbeat(
    spawner: &Spawner,
    context: Context<Heartbeat>,
    config: &Config,
    ring: &RingConfig,
    files: InstanceFiles,
    view: &Arc<RingShared>,
    store: &NodeStore,
    mirror: Option<&Arc<MirrorShared>>,
    gossip: Option<&MembershipShared>,
    events: &EventHub,
    instance_options: &InstanceOptions,
) -> (Arc<HeartbeatShared>, Addr<Heartbeat>) {
    let hand_overs = HandOvers::of(instance_options, &ring.name).map(Arc::new);
    let (generator, join_behind) = generator(config, ring);
    let InstanceFiles { tokens_file, tokens, read_only_file } = files;
    let flag = read_only_file.as_ref().map(|file| file.saved.borrow().flag).unwrap_or_default();
    let shared = Arc::new(HeartbeatShared {
        env: events.env().clone(),
        ring: ring.name.clone(),
        key: view.key.clone(),
        view: view.clone(),
        config: LifecycleConfig {
            id: config.node.id.clone(),
            key: view.key.clone(),
            name: ring.checked_name(config),
            addr: config.node.address.clone(),
            zone: config.node.zone.clone(),
            num_tokens: usize::try_from(ring.num_tokens).unwrap_or(128),
            generator,
            versions: instance_options.versions_with_identity(events.env()),
            heartbeat_period: ring.heartbeat_period,
            heartbeat_timeout: ring.heartbeat_timeout,
            propagation_delay: max_update_delay(config),
            observe_period: ring.observe_period,
            join_after: ring.join_after,
            join_behind,
            hand_over: hand_overs.is_some().then_some(ring.hand_over_timeout),
            joins_without_hand_over: ring.join_without_hand_over,
            min_ready_duration: ring.min_ready_duration,
            final_sleep: ring.final_sleep,
            unregister_on_shutdown: ring.unregister_on_shutdown,
            leave_timeout: config.memberlist.leave_timeout,
            auto_forget_unhealthy_periods: ring.auto_forget_unhealthy_periods,
            tokens,
            read_only: flag.read_only,
            read_only_updated_timestamp: flag.updated_timestamp,
        },
        tokens_file,
        unsaved: Mutex::new(None),
        read_only_file,
        members: gossip.map(|gossip| gossip.members.clone()),
        joined: gossip.map(|gossip| gossip.joined.subscribe()),
        store: store.used_by(format!("{}-lifecycler", ring.name)),
        mirror: mirror.cloned(),
        has_runtime_file: !config.runtime_config.file.is_empty(),
        own: ArcSwap::from_pointee(OwnInstance {
            state: InstanceState::Pending,
            tokens: 0,
            not_ready: Some("not registered yet".to_owned()),
            heartbeats: 0,
            last_error: None,
        }),
        events: events.clone(),
        durable: Arc::default(),
        unregisters: AtomicBool::new(ring.unregister_on_shutdown),
        #[cfg(feature = "messages")]
        holds_rows: AtomicBool::new(instance_options.rows.contains_key(&ring.name)),
        hand_overs,
        finished: watch::Sender::new(None),
        counts: LifecycleMetrics::default(),
        #[cfg(feature = "messages")]
        actors: OwnActors::new(instance_options.actors.get(&ring.name)),
    });
    #[cfg(feature = "messages")]
    spawner.spawn_task(shared.actors.stop_when_dropped());
    let address = spawner.spawn_in(context, format!("heartbeat/{}", ring.name), Heartbeat::new(shared.clone()));
    (shared, address)
}
