//! The rings under measurement: those of a running node, and those of `hashring` and `pingora-ketama`.

use std::net::SocketAddr;
use std::time::Duration;

use annulus::config::{PartitionRingConfig, StoreKind};
use annulus::kv::Value;
use annulus::ring::partition::PartitionState;
use annulus::{Node, PartitionRingHandle, RingHandle};
use annulus_core::kv::CasAction;
use annulus_testkit::cluster::fleet::{self, RING, RING_KEY, WAIT_TIMEOUT};
use annulus_testkit::measure::large_ring;
use anyhow::{Context, Result};
use hashring::HashRing;
use pingora_ketama::{Bucket, Continuum, DEFAULT_POINT_MULTIPLE};

use crate::workload::{HEARTBEAT_TIMEOUT, NAMES, TENANTS, tenants};
use crate::{Size, partitions};

const PARTITION_RING: &str = "partitions";

/// Rings of one size, with the inputs of their lookups.
pub(crate) struct Subject {
    pub(crate) ring: RingHandle,
    pub(crate) partitions: PartitionRingHandle,
    /// Each point is an instance's index and a token's index.
    pub(crate) hashring: HashRing<(u32, u32)>,
    pub(crate) ketama: Continuum,
    pub(crate) tenants: Vec<String>,
    /// The keys of lookups that include hashing.
    pub(crate) names: Vec<String>,
    _node: Node,
}

impl Subject {
    /// Starts a node that reads both rings from an in-memory store, and waits until it has them.
    pub(crate) fn start(size: Size) -> Result<Self> {
        let mut config = fleet::config(1);
        config.kv.store = StoreKind::InMemory;
        config.rings[0].join = false;
        config.rings[0].zone_awareness_enabled = true;
        config.rings[0].heartbeat_period = Duration::from_secs(15);
        config.rings[0].heartbeat_timeout = HEARTBEAT_TIMEOUT;
        let mut partition_ring = PartitionRingConfig::named(PARTITION_RING);
        partition_ring.join = false;
        let partitions_key = format!("{}{}", config.kv.prefix, partition_ring.key);
        config.partition_rings = vec![partition_ring];
        let node = Node::builder(config).start_blocking()?;
        let ring = node.ring(RING).context("the node has no ring")?;
        let partitions = node.partition_ring(PARTITION_RING).context("the node has no partition ring")?;

        let desc = large_ring::desc(size.instances, size.tokens);
        let values = [(&*partitions_key, Value::new(partitions::desc(&desc))), (RING_KEY, Value::new(desc))];
        let load = async {
            for (key, value) in values {
                node.store().cas(key, Box::new(move |_| CasAction::Write(value.clone()))).await?;
            }
            ring.wait_for_instances(size.instances).await?;
            partitions.wait_until(|ring| ring.in_state(PartitionState::Active).count() == size.instances).await?;
            anyhow::Ok(())
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let loaded = runtime.block_on(async { tokio::time::timeout(WAIT_TIMEOUT, load).await });
        loaded.context("the node did not load its rings")??;

        let names = (0..NAMES).map(|number| format!("user-{number:06}")).collect();
        let hashring = hashring(size);
        let ketama = ketama(size);
        Ok(Self { ring, partitions, hashring, ketama, tenants: tenants(TENANTS), names, _node: node })
    }
}

fn hashring(size: Size) -> HashRing<(u32, u32)> {
    let points = (0..size.instances as u32).flat_map(|one| (0..size.tokens as u32).map(move |token| (one, token)));
    let mut ring = HashRing::new();
    ring.batch_add(points.collect());
    ring
}

/// Ketama gives a node 160 points per unit of weight, so this uses the weight that comes closest to the token count.
fn ketama(size: Size) -> Continuum {
    let weight = ((size.tokens as u32 + DEFAULT_POINT_MULTIPLE / 2) / DEFAULT_POINT_MULTIPLE).max(1);
    let address = |index: u32| SocketAddr::from((((10 << 24) + index).to_be_bytes(), 9095));
    Continuum::new(&(0..size.instances as u32).map(|index| Bucket::new(address(index), weight)).collect::<Vec<_>>())
}
