//! The child process that runs N Annulus nodes. `interop/dskit-kv-bench` runs the same steps with dskit.

use std::sync::Arc;
use std::time::{Duration, Instant};

use annulus::config::{Compression, Profile, RingConfig, TransportKind};
use annulus::kv::Value as Stored;
use annulus::ring::Desc;
use annulus::{Config, Node, Operation};
use annulus_core::kv::CasAction;
use annulus_core::ring::RingCodec;
use annulus_testkit::measure::fleet::{WAIT_TIMEOUT, live_count, node_config, seed};
use annulus_testkit::measure::large_ring;
use annulus_testkit::measure::process_stats::{Memory, cpu_seconds, loopback};
use annulus_testkit::measure::timing::quantile;
use annulus_testkit::wait_until;
use anyhow::{Context, Result, ensure};
use futures_util::StreamExt as _;
use serde_json::{Value, json};

use crate::heartbeats::{self, KEY, Writes};
use crate::{FleetOptions, tombstones};

/// The number of tokens per instance.
const TOKENS: usize = 128;

/// The name of the ring that each node maintains with `--rings`.
const RING: &str = "bench";

/// The number of keys that each node looks up before a window.
const LOOKUPS: u32 = 100;

/// Starts the nodes, runs the heartbeats, prints the measurements and exits.
pub(crate) fn main(instances: usize, options: &FleetOptions) -> Result<()> {
    let before = Memory::now()?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let nodes = start(instances, options).await?;
        let writes = Arc::<Writes>::default();
        // In a mixed cluster, dskit writes the other half of the instances.
        let (first, step) = if options.join.is_some() { (1, 2) } else { (0, 1) };
        // In a mixed cluster, `start` adds one extra instance that signals dskit to begin. Write its heartbeats too.
        let signal = options.join.is_some().then_some(instances);
        for index in (first..instances).step_by(step).chain(signal) {
            let node = nodes[index % nodes.len()].clone();
            tokio::spawn(heartbeats::write(node, index, options.beat, writes.clone()));
        }
        tokio::time::sleep(2 * options.beat).await;

        for _ in 0..options.windows {
            if options.rings {
                look_up(&nodes)?;
            }
            println!("{}", window(&nodes, &writes, before, Duration::from_secs(options.seconds)).await?);
        }
        // The run is over, so skip the graceful leave.
        std::process::exit(0)
    })
}

/// Checks that every node's ring is ready for lookups.
fn look_up(nodes: &[Node]) -> Result<()> {
    for node in nodes {
        let ring = node.ring(RING).context("the ring is not configured")?;
        for key in 0..LOOKUPS {
            ring.get(large_ring::scramble(key), Operation::Write)?;
        }
    }
    Ok(())
}

/// Measures the nodes for one window. `before` is the process's memory before its first node started.
async fn window(nodes: &[Node], writes: &Writes, before: Memory, length: Duration) -> Result<Value> {
    writes.take();
    let cpu = cpu_seconds()?;
    let bytes = loopback()?.0;
    let began = Instant::now();
    tokio::time::sleep(length).await;
    let seconds = began.elapsed().as_secs_f64();
    let cpu = cpu_seconds()? - cpu;
    let bytes = loopback()?.0 - bytes;
    let (mut took, failed) = writes.take();
    let resident = Memory::now()?.resident - before.resident;

    let mut ages = heartbeats::ages(nodes).await?;
    let count = nodes.len() as f64;
    Ok(json!({
        "cpu_ms_per_s": cpu * 1e3 / seconds / count,
        "cas_p99_ms": quantile(&mut took, 0.99),
        "kb_per_s": bytes / seconds / count / 1e3,
        "rss_mb": resident / count / 1024.0,
        "writes_per_s": took.len() as f64 / seconds,
        "failed": failed,
        "age_p99_s": quantile(&mut ages, 0.99),
    }))
}

/// Starts the nodes and waits until each has the ring in its store. Every node watches the ring: as a configured ring
/// if `options.rings` is set, and otherwise through a plain key watch.
async fn start(instances: usize, options: &FleetOptions) -> Result<Vec<Node>> {
    let mut nodes: Vec<Node> = Vec::new();
    for index in 0..options.nodes {
        let seed = options.join.clone().or_else(|| seed(&nodes));
        let node = Node::builder(config(index, seed, options)).codec(KEY, Arc::new(RingCodec)).start().await?;
        if index == 0 && options.tombstones {
            tombstones::fill(&node).await?;
        }
        if index == 0 && options.join.is_none() {
            let ring = Stored::new(large_ring::desc(instances, TOKENS));
            node.store().cas(KEY, Box::new(move |_| CasAction::Write(ring.clone()))).await?;
        }
        if !options.rings {
            let mut changes = node.store().watch_key(KEY);
            tokio::spawn(async move { while changes.next().await.is_some() {} });
        }
        nodes.push(node);
    }
    if options.tombstones {
        for node in &nodes {
            tombstones::wait_until_settled(node).await?;
        }
        tombstones::wait_until_merged().await?;
    }
    let complete = wait_until(WAIT_TIMEOUT, async || {
        for node in &nodes {
            let known = heartbeats::timestamps(node).await.map_or(0, |dates| dates.len());
            if known < instances || live_count(node) < nodes.len() {
                return false;
            }
        }
        true
    });
    ensure!(complete.await, "some node has not heard of all nodes and instances");
    if options.join.is_some() {
        // Add one extra instance to the ring, which signals the dskit process to start.
        let more = move |stored: Option<&Stored>| match stored.and_then(|value| value.downcast_ref::<Desc>()) {
            Some(ring) => {
                let mut ring = ring.clone();
                let all = large_ring::desc(instances + 1, TOKENS);
                if let Some((id, one)) = all.instances.iter().find(|(id, _)| !ring.instances.contains_key(id)) {
                    ring.instances.insert(id.clone(), one.clone());
                }
                CasAction::Write(Stored::new(ring))
            }
            None => CasAction::Abort("there is no ring".to_owned()),
        };
        nodes[0].store().cas(KEY, Box::new(more)).await?;
    }
    Ok(nodes)
}

/// Returns a configuration like that of a node in a Mimir or Loki cluster.
fn config(index: usize, seed: Option<String>, options: &FleetOptions) -> Config {
    let mut config = node_config(&format!("ours-{index}"), seed);
    config.memberlist.transport = TransportKind::Tcp;
    config.memberlist.profile = Profile::Grafana;
    config.memberlist.compression = Compression::Lzw;
    config.memberlist.compact_gossip = !options.whole;
    if options.tombstones {
        config.memberlist.left_ingesters_timeout = tombstones::OLD_AFTER;
        config.memberlist.obsolete_entries_timeout = tombstones::OLD_AFTER;
    }
    if options.rings {
        // The node only reads the ring. The benchmark writes the heartbeats so that it can time them.
        config.rings = vec![RingConfig::named(RING).with(|ring| {
            ring.join = false;
            ring.zone_awareness_enabled = true;
        })];
    }
    config
}
