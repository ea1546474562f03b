//! Migrates a live ring from a real Consul to gossip, back, and to gossip again, under load.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use annulus::Node;
use annulus::kv::{StoreError, StoreKind, StoreName};
use annulus::migration::Phase;
use annulus::ring::{Desc, Snapshot};
use annulus_testkit::checks::json_map::{Map, set_entry, try_set_entry, values};
use annulus_testkit::checks::workload::Workload;
use annulus_testkit::cluster::fleet::{
    self, FLIPPED, Fleet, MIRROR, RING, RING_KEY, RuntimeFile, WAIT_TIMEOUT, WIRED, identities, two_stores, until,
};
use annulus_testkit::servers::consul::Consul;
use futures_util::StreamExt as _;
use serde_json::{Value, json};
use tokio::sync::watch;

const WRITE_PAUSE: Duration = Duration::from_millis(100);

const FLIPPED_BACK: &str = "multi_kv_config: { mirror_enabled: true, primary: consul }\n";

async fn read(node: &Node, key: &str, entry: &str) -> Option<Value> {
    values(node).get(key).await.unwrap()?.get(entry).cloned()
}

fn customise(consul: &Consul, runtime: &RuntimeFile) -> impl Fn(usize, &mut annulus::Config) + Send + Sync + 'static {
    let host = consul.host();
    let path = runtime.path();
    move |_, config| {
        two_stores(config, StoreKind::Consul, StoreKind::Memberlist);
        config.kv.consul.host.clone_from(&host);
        // After a flip, reads and watches wait only this long for mirrored writes. A busy machine exceeds the default.
        config.kv.multi.mirror_timeout = Duration::from_secs(15);
        config.runtime_config.file = vec![path.clone()];
        config.rings[0].unregister_on_shutdown = false;
    }
}

fn snapshots(fleet: &Fleet) -> Vec<Arc<Snapshot>> {
    fleet.nodes.iter().map(|node| node.ring(RING).unwrap().snapshot()).collect()
}

/// Asserts that every key has the same owners as in these snapshots.
fn assert_same_owners(fleet: &Fleet, before: &[Arc<Snapshot>]) {
    for (node, before) in fleet.nodes.iter().zip(before) {
        assert_eq!(node.ring(RING).unwrap().snapshot().owners_changed(before), 0, "owners changed on {}", node.id());
    }
}

/// Watches every node and fails if a watch yields an older value.
struct Watchers {
    stop: Stop,
    tasks: Vec<tokio::task::JoinHandle<u64>>,
}

/// Set to true to stop the watchers.
type Stop = watch::Sender<bool>;

/// A key in which each node increments its own entry.
const COUNTERS: &str = "counters";

impl Watchers {
    fn start(nodes: &[Node]) -> Self {
        let stop = Stop::new(false);
        let mut tasks = Vec::new();
        for node in nodes {
            tasks.push(tokio::spawn(count_up(node.clone(), stop.clone())));
            tasks.push(tokio::spawn(watch_counters(node.clone(), stop.clone())));
            tasks.push(tokio::spawn(watch_ring(node.clone(), stop.clone(), nodes.len())));
        }
        Self { stop, tasks }
    }

    async fn stop(self) {
        self.stop.send_replace(true);
        for task in self.tasks {
            let steps = tokio::time::timeout(WAIT_TIMEOUT, task)
                .await
                .expect("the watcher should stop")
                .expect("a watch regressed");
            assert!(steps > 0, "a watcher saw nothing");
        }
    }
}

async fn count_up(node: Node, stop: Stop) -> u64 {
    let mut number = 0;
    while !*stop.borrow() {
        match try_set_entry(&values(&node), COUNTERS, node.id(), json!(number + 1)).await {
            Ok(()) => number += 1,
            // Five nodes compete for the key, so a write can run out of attempts on a busy machine.
            Err(StoreError::Conflict { .. }) => {}
            Err(error) => panic!("{} could not count: {error}", node.id()),
        }
        tokio::time::sleep(Duration::from_millis(150)).await;
    }
    number
}

async fn watch_counters(node: Node, stop: Stop) -> u64 {
    let mut watch = values(&node).watch_key(COUNTERS);
    let mut watched = Counts::new();
    let mut got = Counts::new();
    let mut steps = 0;
    let flips = || node.migration().unwrap().generation;
    let mut flips_before_last_read = flips();
    while let Some(map) = next(&mut watch, &stop).await {
        let next = counts(map);
        assert_not_back(&watched, &next, &format!("the watch of {}", node.id()));
        watched = next;
        // The watch may lag behind the current value, but never lead it.
        let flips_before_read = flips();
        let now = counts(values(&node).get(COUNTERS).await.unwrap());
        assert!(now.get(node.id()) >= got.get(node.id()), "{} lost its own count: {got:?}, then {now:?}", node.id());
        // Just after a flip, other nodes' writes may not have reached the new primary.
        if flips_before_last_read == flips() {
            assert_not_back(&watched, &now, &format!("after the watch, the read of {}", node.id()));
            assert_not_back(&got, &now, &format!("the read of {}", node.id()));
        }
        got = now;
        flips_before_last_read = flips_before_read;
        steps += 1;
    }
    steps
}

type Counts = BTreeMap<String, u64>;

fn counts(map: Option<Map>) -> Counts {
    map.iter().flat_map(Map::iter).map(|(name, value)| (name.to_owned(), value.as_u64().unwrap())).collect()
}

fn assert_not_back(before: &Counts, now: &Counts, who: &str) {
    for (name, before) in before {
        let now = now.get(name);
        assert!(now >= Some(before), "{who} regressed: {name} from {before} to {now:?}");
    }
}

async fn watch_ring(node: Node, stop: Stop, instances: usize) -> u64 {
    let store = node.store();
    let mut watch = store.watch_key(RING_KEY);
    let mut seen = BTreeMap::<Arc<str>, i64>::new();
    let mut steps = 0;
    while let Some(change) = next(&mut watch, &stop).await {
        assert!(change.fresh, "{}: a store was unreachable", node.id());
        let value = change.entry.expect("the ring is there").value;
        let desc = value.downcast_ref::<Desc>().expect("a ring");
        assert!(desc.live().count() >= instances, "{}: an instance is gone: {desc:?}", node.id());
        for (id, instance) in desc.live() {
            let before = seen.insert(id.clone(), instance.timestamp);
            assert!(before <= Some(instance.timestamp), "{}: the heartbeat of {id} regressed", node.id());
        }
        steps += 1;
    }
    steps
}

/// Returns the watch's next item, or `None` once the watchers are stopped.
async fn next<T>(watch: &mut (impl futures_util::Stream<Item = T> + Unpin), stop: &Stop) -> Option<T> {
    let mut stopped = stop.subscribe();
    tokio::select! {
        step = tokio::time::timeout(WAIT_TIMEOUT, watch.next()) => {
            Some(step.expect("a watch event in time").expect("the watch should stay open"))
        }
        _ = stopped.wait_for(|stopped| *stopped) => None,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_started_mid_migration_uses_the_current_primary() {
    let Some(consul) = Consul::start() else { return };
    let runtime = RuntimeFile::new(MIRROR);
    let mut fleet = Fleet::start(3, customise(&consul, &runtime)).await;
    fleet.mirrored().await;
    let workload = Workload::with_pause(&fleet.nodes, Some(WRITE_PAUSE));

    let late = fleet.add(4).await;
    set_entry(&late, "from-4", "x", 4).await;
    let status = late.migration().unwrap();
    assert_eq!((status.primary, status.flips_total, status.mirror_enabled), (StoreName::CONSUL, 0, true));
    fleet.complete().await;
    fleet.mirrored().await;
    workload.wait_for_progress().await;

    runtime.write(FLIPPED);
    fleet.primary(StoreKind::Memberlist).await;
    let late = fleet.add(5).await;
    set_entry(&late, "from-5", "x", 5).await;
    assert_eq!(late.migration().unwrap().primary, StoreName::MEMBERLIST, "its first write went to the new primary");
    fleet.complete().await;
    for node in &fleet.nodes {
        until("all see the writes of the late nodes", async || {
            (read(node, "from-4", "x").await, read(node, "from-5", "x").await) == (Some(json!(4)), Some(json!(5)))
        })
        .await;
    }
    until("the late node mirrors into Consul", async || consul.has_key("annulus/kv/from-5")).await;
    workload.stop_and_verify(&fleet).await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_start_when_gossip_is_primary_never_write_to_consul() {
    let Some(consul) = Consul::start() else { return };
    let runtime = RuntimeFile::new("multi_kv_config: { primary: memberlist, mirror_enabled: false }\n");
    let fleet = Fleet::start(3, customise(&consul, &runtime)).await;
    let workload = Workload::start(&fleet.nodes);
    workload.wait_for_progress().await;
    workload.stop_and_verify(&fleet).await;
    fleet.stop().await;
    assert!(!consul.has_key(RING_KEY));
    let answer = consul.request("GET", "/v1/kv/?recurse", b"");
    assert!(answer.contains(" 404 ") || answer.ends_with("[]"), "Consul should be empty: {answer}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_the_flip_nodes_keep_working_without_consul() {
    let Some(mut consul) = Consul::start() else { return };
    let runtime = RuntimeFile::new(MIRROR);
    let fleet = Fleet::start(3, customise(&consul, &runtime)).await;
    fleet.mirrored().await;
    let before = snapshots(&fleet);
    let workload = Workload::start(&fleet.nodes);
    workload.wait_for_progress().await;
    runtime.write(FLIPPED);
    fleet.primary(StoreKind::Memberlist).await;
    consul.stop();
    for node in &fleet.nodes {
        until("the mirror keeps what Consul does not take", async || {
            let status = node.migration().unwrap();
            status.outbox_len > 0 && status.last_error_secondary.is_some()
        })
        .await;
    }
    workload.wait_for_progress().await;
    assert_same_owners(&fleet, &before);
    workload.stop_and_verify(&fleet).await;
    // A Consul that restarts empty is refilled from the outbox and by heartbeats.
    consul.restart();
    for node in &fleet.nodes {
        until("the outbox is empty again", async || node.migration().unwrap().outbox_len == 0).await;
    }
    until("heartbeats bring the ring to Consul again", async || consul.has_key(RING_KEY)).await;
    fleet.stop().await;
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn five_nodes_flip_to_gossip_roll_back_and_flip_again_without_data_loss() {
        let Some(consul) = Consul::start() else { return };
        let runtime = RuntimeFile::new(WIRED);
        let mut fleet = Fleet::start(5, customise(&consul, &runtime)).await;
        let phase = |wanted: Phase| {
            let nodes = fleet.nodes.clone();
            move || nodes.iter().all(|node| node.migration().is_some_and(|status| status.phase == wanted))
        };
        assert!(phase(Phase::Wired)(), "{:?}", fleet.nodes[0].migration());
        set_entry(&fleet.nodes[0], "nobody-writes-this", "x", 1).await;
        let identity = identities(&fleet.nodes[0]);
        let before = snapshots(&fleet);
        let mut workload = Workload::with_pause(&fleet.nodes, Some(WRITE_PAUSE));
        let watchers = Watchers::start(&fleet.nodes);
        workload.wait_for_progress().await;

        // Mirror.
        runtime.write(MIRROR);
        fleet.mirrored().await;
        assert!(phase(Phase::Dual)());
        set_entry(&fleet.nodes[1], "is-deleted-in-consul", "x", 1).await;
        // Delete it from a node other than the writer, which still has the value.
        values(&fleet.nodes[2]).delete("is-deleted-in-consul").await.unwrap();
        workload.wait_for_progress().await;

        // Flip, roll back, and flip again.
        runtime.write(FLIPPED);
        fleet.primary(StoreKind::Memberlist).await;
        assert_same_owners(&fleet, &before);
        workload.wait_for_progress().await;
        assert!(phase(Phase::Flipped)());
        for node in &fleet.nodes {
            until("a key that nobody writes was copied", async || {
                read(node, "nobody-writes-this", "x").await == Some(json!(1))
            })
            .await;
            until("what was deleted in Consul is gone in gossip", async || {
                values(node).get("is-deleted-in-consul").await.unwrap().is_none()
            })
            .await;
        }
        set_entry(&fleet.nodes[3], "is-deleted-in-gossip", "x", 1).await;
        until("the mirror brings it to Consul", async || consul.has_key("annulus/kv/is-deleted-in-gossip")).await;
        values(&fleet.nodes[3]).delete("is-deleted-in-gossip").await.unwrap();
        until("the mirror deletes it in Consul", async || !consul.has_key("annulus/kv/is-deleted-in-gossip")).await;

        runtime.write(FLIPPED_BACK);
        fleet.primary(StoreKind::Consul).await;
        assert_same_owners(&fleet, &before);
        workload.wait_for_progress().await;
        fleet.mirrored().await;
        for node in &fleet.nodes {
            assert!(values(node).get("is-deleted-in-gossip").await.unwrap().is_none());
        }

        runtime.write(FLIPPED);
        fleet.primary(StoreKind::Memberlist).await;
        assert_same_owners(&fleet, &before);
        workload.wait_for_progress().await;

        // Removing the `multi_kv_config` section from the runtime file changes nothing.
        for text in ["# multi_kv_config is gone\n", "overrides: {}\n", ""] {
            let reloads: Vec<_> = fleet.nodes.iter().map(|node| node.runtime_config().unwrap().reloads).collect();
            runtime.write(text);
            for (node, reloads) in fleet.nodes.iter().zip(reloads) {
                until("the file is read", async || node.runtime_config().unwrap().reloads > reloads).await;
            }
        }
        workload.wait_for_progress().await;
        for node in &fleet.nodes {
            let status = node.migration().unwrap();
            assert_eq!((status.primary, status.mirror_enabled, status.flips_total), (StoreName::MEMBERLIST, true, 3));
        }
        watchers.stop().await;

        // Tear down: a rolling restart with gossip alone.
        for number in 1..=5 {
            workload.retire(&fleet::id(number)).await;
            assert!(fleet.tear_down(number).await.migration().is_none());
            fleet.complete().await;
        }
        assert_eq!(
            identities(&fleet.nodes[0]),
            identity,
            "the same instances with the same tokens since the beginning"
        );
        assert_eq!(fleet.nodes[0].ring(RING).unwrap().snapshot().owners_changed(&before[0]), 0);
        workload.stop_and_verify(&fleet).await;
        fleet.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn nodes_that_flip_at_different_times_stay_one_ring() {
        let Some(consul) = Consul::start() else { return };
        // Each node has a runtime file of its own.
        let files: Vec<_> = (0..4).map(|_| RuntimeFile::new(MIRROR)).collect();
        let shared = customise(&consul, &files[0]);
        let paths: Vec<_> = files.iter().map(RuntimeFile::path).collect();
        let fleet = Fleet::start(4, move |number, config| {
            shared(number, config);
            config.runtime_config.file = vec![paths[number - 1].clone()];
        })
        .await;
        fleet.mirrored().await;
        let before = snapshots(&fleet);
        let workload = Workload::with_pause(&fleet.nodes, Some(WRITE_PAUSE));
        let watchers = Watchers::start(&fleet.nodes);
        for (there, expected) in [(FLIPPED, StoreName::MEMBERLIST), (FLIPPED_BACK, StoreName::CONSUL)] {
            for (file, node) in files.iter().zip(&fleet.nodes) {
                file.write(there);
                until("one more node has flipped", async || node.migration().unwrap().primary == expected).await;
                // Half of the nodes read from each store. All write to both.
                workload.wait_for_progress().await;
                assert_same_owners(&fleet, &before);
            }
        }
        watchers.stop().await;
        workload.stop_and_verify(&fleet).await;
        fleet.stop().await;
    }
}
