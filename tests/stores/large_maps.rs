//! Tests that whole nodes send a large map only once, whatever happens to its entries later.
//!
//! A message with the whole map needs a stream, so the tests count the bytes on streams.

use std::time::Duration;

use annulus::config::ReadyWithoutSeeds;
use annulus::kv::LwwMap;
use annulus::node::Concern;
use annulus::testing::Cluster;
use annulus::{JSON_PREFIX, Node};
use serde_json::Value;

type Map = LwwMap<Value>;

const KEY: &str = "limits";
const NODES: usize = 4;
const ENTRIES: usize = 2000;
const ENTRY_BYTES: usize = 300;
const MAP_BYTES: u64 = (ENTRIES * ENTRY_BYTES) as u64;
const SECOND: Duration = Duration::from_secs(1);

/// Returns text that gossip cannot compress much.
fn text(seed: usize) -> Value {
    let word = |at: usize| format!("{:016x}", ((seed * 20 + at) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    Value::from(&(0..20).map(word).collect::<String>()[..ENTRY_BYTES])
}

fn change(cluster: &Cluster, at: usize, change: impl Fn(&mut Map, &Node) + Sync) {
    let node = cluster.node(at);
    let write = |map: Option<Map>| {
        let mut map = map.unwrap_or_default();
        change(&mut map, node);
        Ok(Some(map))
    };
    cluster.run(node.kv::<Map>(JSON_PREFIX).cas(KEY, write)).unwrap();
}

fn write(cluster: &Cluster, at: usize, entry: usize) {
    change(cluster, at, |map, node| map.insert(node.now(), entry.to_string(), text(ENTRIES + entry)));
}

fn read(cluster: &Cluster, at: usize) -> Map {
    cluster.run(cluster.node(at).kv::<Map>(JSON_PREFIX).get(KEY)).unwrap().unwrap_or_default()
}

#[track_caller]
fn assert_equal_after(cluster: &Cluster, time: Duration) {
    cluster.advance(time);
    let first = read(cluster, 0);
    assert!((1..NODES).all(|at| read(cluster, at) == first), "the maps differ");
}

/// Starts durable nodes that share a large map.
fn start() -> Cluster {
    let directory = tempfile::tempdir().unwrap();
    let builder = Cluster::builder(NODES).configure(move |number, config| {
        config.rings[0].num_tokens = 4;
        config.node.data_dir = directory.path().join(number.to_string()).display().to_string();
        config.memberlist.durable = true;
        config.memberlist.ready_without_seeds = ReadyWithoutSeeds::Always;
    });
    let cluster = builder.start();
    change(&cluster, 0, |map, node| {
        (0..ENTRIES).for_each(|entry| map.insert(node.now(), entry.to_string(), text(entry)));
    });
    assert_equal_after(&cluster, 10 * SECOND);
    cluster
}

#[track_caller]
fn assert_map_was_not_sent(cluster: &Cluster, since: u64) {
    let bytes = cluster.stream_bytes() - since;
    assert!(bytes < MAP_BYTES / 2, "{bytes} bytes on streams, for a map of {MAP_BYTES}");
}

#[test]
fn writes_with_loss_and_a_healed_partition_send_only_entries() {
    let cluster = start();
    let before = cluster.stream_bytes();
    cluster.delay(&[0, 1], &[2, 3], Duration::from_millis(30));
    cluster.lose(0.1);
    for entry in 0..100 {
        write(&cluster, entry % NODES, entry);
        cluster.advance(SECOND / 25);
    }
    cluster.lose(0.0);
    assert_equal_after(&cluster, 10 * SECOND);
    assert_map_was_not_sent(&cluster, before);

    cluster.cut(&[0, 1], &[2, 3]);
    write(&cluster, 0, 500);
    change(&cluster, 3, |map, node| drop(map.remove(node.now(), "501")));
    cluster.advance(90 * SECOND);
    let before = cluster.stream_bytes();
    cluster.heal();
    assert_equal_after(&cluster, 90 * SECOND);
    assert_eq!(read(&cluster, 3).get("500"), Some(&text(ENTRIES + 500)));
    assert_eq!(read(&cluster, 0).get("501"), None);
    assert_map_was_not_sent(&cluster, before);
}

#[test]
fn confirmations_on_disks_and_a_restart_send_only_entries() {
    let mut cluster = start();
    let before = cluster.stream_bytes();
    let key = format!("{JSON_PREFIX}{KEY}");
    cluster.kill(3);
    for entry in 0..5 {
        write(&cluster, 0, entry);
        cluster.run(cluster.node(0).confirm_on_disks(&key, Concern::Nodes(3), 5 * SECOND)).unwrap();
    }
    let confirmed = read(&cluster, 0);

    // A node that starts alone can get the writes only from its own disk.
    (0..3).for_each(|at| cluster.kill(at));
    cluster.restart(1);
    cluster.advance(60 * SECOND);
    assert!(read(&cluster, 1) == confirmed, "a confirmed write is missing");

    [0, 2, 3].into_iter().for_each(|at| cluster.restart(at));
    assert_equal_after(&cluster, 60 * SECOND);
    assert_map_was_not_sent(&cluster, before);
}
