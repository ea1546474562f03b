//! Starts a node's partition rings and their actors.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

use actix::Addr;
use annulus_core::kv::Codecs;
use annulus_core::ring::ClockOffset;
use annulus_core::ring::name::NameGuard;
use annulus_core::ring::partition::{
    CorrectedPartitionCodec, PartitionConfig, PartitionMonitor, PartitionRing, PartitionRingCodec, PartitionRingDesc,
};
use parking_lot::Mutex;

use super::rings::RingEntry;
use super::spawner::Spawner;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::ring::partitions::PartitionRing as PartitionRingActor;
use crate::actors::ring::partitions::shared::PartitionRingShared;
use crate::actors::ring::partitions::state_file::PartitionsFile;
use crate::actors::ring::published::Published;
use crate::config::{Config, PartitionRingConfig, RingConfig};
use crate::stores::timed::NodeStore;
use crate::task::watch;

/// One partition ring of the node.
pub(crate) struct PartitionRingEntry {
    pub(crate) shared: Arc<PartitionRingShared>,
    /// The name of the ring whose instances own the partitions.
    pub(crate) instances: Option<String>,
    pub(super) actor: Addr<PartitionRingActor>,
}

/// Registers the codecs of partition rings. The node also relays and displays partition rings that are not in its own
/// configuration.
pub(super) fn register_partition_rings(config: &Config, codecs: &Codecs, clock: &ClockOffset) {
    let corrected = |codec| Arc::new(CorrectedPartitionCodec { codec, clock: clock.clone() });
    codecs.register_guest(corrected(PartitionRingCodec::default()));
    for ring in &config.partition_rings {
        let codec = corrected(PartitionRingCodec { merge: ring.merge_strategy });
        codecs.register_key(&config.kv.full_key(&ring.key), codec);
    }
}

#[allow(clippy::too_many_arguments, reason = "called once, each argument is another part of the node")]
pub(super) fn start_partition_ring(
    spawner: &Spawner,
    config: &Config,
    ring: &PartitionRingConfig,
    file: Option<PartitionsFile>,
    rings: &[RingEntry],
    store: &NodeStore,
    events: &EventHub,
    clock: &ClockOffset,
) -> PartitionRingEntry {
    let owned = ring.join.then(|| ring.numbers(&config.node.id).unwrap_or_default());
    let own = owned.map(|partitions| PartitionConfig {
        instance: config.node.id.clone(),
        name: ring.checked_name(config),
        partitions,
        several: ring.multi_partition_ownership,
        min_partition_owners_count: ring.min_partition_owners_count as usize,
        min_partition_owners_duration: ring.min_partition_owners_duration,
        delete_inactive_partition_after: ring.delete_inactive_partition_after,
    });
    let instances = rings.iter().find(|entry| Some(entry.config.name.as_str()) == ring.instances(config));
    // Allow one heartbeat timeout for an owner to restart.
    let grace =
        instances.map_or_else(|| RingConfig::default().heartbeat_timeout, |entry| entry.config.heartbeat_timeout);
    let shared = Arc::new(PartitionRingShared {
        env: events.env().clone(),
        clock: clock.clone(),
        name: ring.name.clone(),
        key: config.kv.full_key(&ring.key),
        store: store.used_by(format!("{}-lifecycler", ring.name)),
        ring: Published::new(PartitionRing::new(&PartitionRingDesc::default())),
        published: watch::Sender::new(0),
        is_read: AtomicBool::new(false),
        events: events.clone(),
        instances: instances.map(|entry| entry.shared.snapshot.clone()),
        monitor: PartitionMonitor::new(grace, ring.min_partition_owners_duration, ring.delete_inactive_partition_after),
        own,
        keeper: OnceLock::new(),
        name_guard: ring.checked_name(config).map(|name| Mutex::new(NameGuard::new(name))),
        file,
        remove_owner: ring.remove_owner_on_shutdown,
        finished: watch::Sender::new(None),
        reconciles: AtomicU64::new(0),
        reconciles_failed: AtomicU64::new(0),
    });
    let actor = spawner.spawn(format!("partition-ring/{}", ring.name), PartitionRingActor::new(shared.clone()));
    PartitionRingEntry { shared, instances: ring.instances(config).map(str::to_owned), actor }
}
