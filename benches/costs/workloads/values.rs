//! Reads, writes and restarts of durable nodes. Each key is a map with one entry of 100 bytes.

use std::convert::Infallible;
use std::hint::black_box;
use std::time::Duration;

use annulus::Node;
use annulus::kv::{Kv, LwwMap};
use annulus::testing::Cluster;
use annulus_costs::section;
use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

type Map = LwwMap<String>;

const PREFIX: &str = "values/";
const ENTRY: &str = "entry";

const WRITE_INTERVAL: Duration = Duration::from_millis(5);

/// Gossip, disks and digests follow a change within this time.
const SETTLING: Duration = Duration::from_secs(3);

/// Reads one key repeatedly, on a node that received it by gossip.
pub(super) fn hot_reads(count: u32) -> Result<()> {
    let disks = TempDir::new()?;
    let cluster = start(2, &disks);
    write_keys(&cluster, 1)?;
    check_keys(&cluster, 1)?;
    let values = values(cluster.node(1));
    let key = key(0);
    let read = async |count: u32| {
        let mut padding = Vec::new();
        for number in 0..count as usize {
            // Each read would reuse the same blocks, whose cost in the allocator depends on the heap's layout. Blocks
            // of varying size shift that layout, so that the count is an average over many.
            if number.is_multiple_of(10) {
                padding.push(black_box(Vec::<u8>::with_capacity(number * 37 % 1021)));
            }
            let map = values.get(black_box(&key)).await?.context("the key is missing")?;
            black_box(map.get(ENTRY).context("the entry is missing")?);
        }
        anyhow::Ok(())
    };
    cluster.run(read(100))?;
    section(|| cluster.run(read(count)))
}

/// Writes new keys on one of two nodes, and lets both save them.
pub(super) fn writes(count: u32) -> Result<()> {
    let disks = TempDir::new()?;
    let mut cluster = start(2, &disks);
    section(|| write_keys(&cluster, count))?;

    // Only keys that reached the peer's disk survive this.
    cluster.kill(0);
    cluster.kill(1);
    std::fs::remove_dir_all(disks.path().join("0"))?;
    cluster.restart(0);
    cluster.restart(1);
    cluster.advance(SETTLING);
    for node in cluster.nodes() {
        cluster.run(node.skip_catch_up());
    }
    check_keys(&cluster, count)
}

/// Restarts a single node, first with an empty disk as the baseline, and then with keys.
pub(super) fn loaded_keys(count: u32) -> Result<()> {
    for keys in [0, count] {
        let disks = TempDir::new()?;
        let mut cluster = start(1, &disks);
        write_keys(&cluster, keys)?;
        cluster.kill(0);
        section(|| {
            cluster.restart(0);
            wait_until_ready(&cluster);
        });
        check_keys(&cluster, keys)?;
    }
    Ok(())
}

fn start(nodes: usize, disks: &TempDir) -> Cluster {
    let folder = disks.path().to_owned();
    let cluster = Cluster::builder(nodes)
        .configure(move |number, config| {
            config.node.data_dir = folder.join(number.to_string()).display().to_string();
            config.memberlist.durable = true;
            config.rings[0].replication_factor = 1;
            config.rings[0].min_ready_duration = Duration::ZERO;
        })
        .build_with(|_, builder| builder.values::<Map>(PREFIX))
        .start();
    wait_until_ready(&cluster);
    cluster
}

fn wait_until_ready(cluster: &Cluster) {
    cluster.until("all nodes are ready", || cluster.nodes().all(|node| node.ready().is_ok()));
    cluster.advance(SETTLING);
}

fn write_keys(cluster: &Cluster, count: u32) -> Result<()> {
    let node = cluster.node(0);
    let values = values(node);
    for number in 0..count {
        cluster.run(values.update(&key(number), |map| {
            map.insert(node.now(), ENTRY, text(number));
            Ok::<_, Infallible>(())
        }))?;
        cluster.advance(WRITE_INTERVAL);
    }
    cluster.advance(SETTLING);
    Ok(())
}

/// Fails unless every running node has the values of [`write_keys`].
fn check_keys(cluster: &Cluster, count: u32) -> Result<()> {
    for node in cluster.nodes() {
        let values = values(node);
        for number in 0..count {
            let map = cluster.run(values.get(&key(number)))?.unwrap_or_default();
            ensure!(map.get(ENTRY) == Some(&text(number)), "{} lacks the value of {}", node.id(), key(number));
        }
    }
    Ok(())
}

fn values(node: &Node) -> Kv<Map> {
    node.kv(PREFIX)
}

fn key(number: u32) -> String {
    format!("key-{number:06}")
}

fn text(number: u32) -> String {
    key(number).repeat(10)
}
