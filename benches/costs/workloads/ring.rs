//! Lookups and heartbeats in a ring of 100 instances.

use std::hint::black_box;
use std::time::Duration;

use annulus::kv::Kv;
use annulus::ring::{Desc, Instance};
use annulus::testing::{Cluster, RING};
use annulus::{Node, Operation, RingHandle};
use annulus_costs::section;
use anyhow::{Context, Result, ensure};

const INSTANCES: u32 = 100;
const TOKENS: u32 = 128;
const ZONES: u32 = 3;

/// Timestamps count seconds, so this is the shortest period. It keeps the share of the nodes' periodic work small.
const HEARTBEAT_PERIOD: Duration = Duration::from_secs(1);

pub(super) fn lookups(count: u32) -> Result<()> {
    let cluster = start(1)?;
    let ring = ring_of(cluster.node(0))?;
    let look_up = || {
        for number in 0..count {
            let replicas = ring.get(black_box(scramble(!number)), Operation::Write)?;
            ensure!(black_box(&replicas).len() == 3, "a key does not have three replicas");
        }
        Ok(())
    };
    look_up()?;
    section(look_up)
}

/// Writes the heartbeats of all instances on one node, evenly spaced, while two peers receive them.
pub(super) fn heartbeats(count: u32) -> Result<()> {
    let cluster = start(3)?;
    let ids: Vec<_> = (0..INSTANCES).map(id).collect();
    let mut timestamp = 0;
    section(|| {
        for _ in 0..count / INSTANCES {
            timestamp = cluster.node(0).now().unix_secs();
            for id in &ids {
                change_ring(&cluster, |desc| {
                    desc.instances.get_mut(id.as_str()).expect("the instance is registered").timestamp = timestamp;
                })?;
                cluster.advance(HEARTBEAT_PERIOD / INSTANCES);
            }
        }
        cluster.advance(HEARTBEAT_PERIOD);
        anyhow::Ok(())
    })?;
    for node in cluster.nodes() {
        let snapshot = ring_of(node)?.snapshot();
        let current = snapshot.heartbeats().filter(|(_, heartbeat)| heartbeat.timestamp == timestamp).count();
        ensure!(current == ids.len(), "{} has {current} of the last {INSTANCES} heartbeats", node.id());
    }
    Ok(())
}

/// Starts nodes that share the ring. They do not join it, because their random tokens could differ between commits.
fn start(nodes: usize) -> Result<Cluster> {
    let cluster = Cluster::builder(nodes)
        .configure(|_, config| {
            config.rings[0].join = false;
            config.rings[0].zone_awareness_enabled = true;
        })
        .start();
    let timestamp = cluster.node(0).now().unix_secs();
    change_ring(&cluster, |desc| {
        for number in 0..INSTANCES {
            desc.instances.insert(id(number).into(), instance(number, timestamp));
        }
    })?;
    cluster.advance(Duration::from_secs(10));
    for node in cluster.nodes() {
        let healthy = ring_of(node)?.snapshot().healthy_count(Operation::Write);
        ensure!(healthy == INSTANCES as usize, "{} has {healthy} of {INSTANCES} healthy instances", node.id());
    }
    Ok(cluster)
}

fn change_ring(cluster: &Cluster, change: impl Fn(&mut Desc) + Sync) -> Result<()> {
    let node = cluster.node(0);
    let config = node.config();
    let rings = Kv::<Desc>::new(node.store(), config.kv.prefix.as_str());
    cluster.run(rings.cas(&config.rings[0].key, |desc| {
        let mut desc = desc.unwrap_or_default();
        change(&mut desc);
        Ok(Some(desc))
    }))?;
    Ok(())
}

fn instance(number: u32, timestamp: i64) -> Instance {
    let mut instance = Instance {
        addr: id(number).into(),
        timestamp,
        registered_timestamp: timestamp,
        zone: format!("zone-{}", number % ZONES).into(),
        tokens: (0..TOKENS).map(|token| scramble(number * TOKENS + token)).collect(),
        ..Instance::default()
    };
    instance.normalize();
    instance
}

fn id(number: u32) -> String {
    format!("instance-{number}")
}

fn ring_of(node: &Node) -> Result<RingHandle> {
    node.ring(RING).context("the node has no ring")
}

/// Maps numbers one-to-one to pseudo-random numbers.
const fn scramble(number: u32) -> u32 {
    let mixed = number.wrapping_mul(0x85eb_ca6b);
    (mixed ^ (mixed >> 13)).wrapping_mul(0xc2b2_ae35)
}
