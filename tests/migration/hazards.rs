//! Reproduces two live-migration hazards that were measured with dskit, on a real Consul. Annulus must show neither.
//!
//! First, if Consul's responses are delayed, a node mirrors an outdated ring and so marks joining nodes as LEFT.
//! Second, a node that gossip does not reach mirrors its old heartbeats and so makes every instance stale in Consul.
//!
//! `cargo bench --bench hazards` runs a longer comparison with dskit.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use annulus::Node;
use annulus::config::Config;
use annulus::kv::StoreKind;
use annulus::ring::{Desc, InstanceState};
use annulus_testkit::checks::ring_in_consul::{self, RingStats};
use annulus_testkit::cluster::fleet::{
    FLIPPED, Fleet, MIRROR, RING, RuntimeFile, is_complete, ring_text, two_stores, until, until_with_state,
};
use annulus_testkit::faults::proxy::{Fault, FaultProxy};
use annulus_testkit::servers::consul::Consul;

use super::overrides::force_flip;

/// The delay of a response, and the share of responses that are delayed.
const LATE: Duration = Duration::from_secs(2);
const SHARE: f64 = 0.02;

/// The number of nodes that join during the delays, and the minimum number of delayed responses.
const JOINERS: usize = 4;
const LATE_ANSWERS: u64 = 4;

/// An address where nothing listens.
const NOWHERE: &str = "127.0.0.1:1";

/// Seconds of heartbeats to wait. Exceeds the time for an entry to become stale.
const LONG: i64 = 14;

/// The number of a node that gossips and is not in the ring.
const OBSERVER: usize = 99;

fn migrates(config: &mut Config, consul: &str, runtime: &str) {
    two_stores(config, StoreKind::Consul, StoreKind::Memberlist);
    config.kv.consul.host = consul.to_owned();
    config.runtime_config.file = vec![runtime.to_owned()];
    config.rings[0].heartbeat_timeout = Duration::from_secs(60);
    // Restore the default. The test fleet's shorter timeout assumes a store without contention.
    config.memberlist.leave_timeout = Config::default().memberlist.leave_timeout;
}

/// Polls the nodes' rings and records every instance seen as LEFT.
struct Observer {
    nodes: Arc<Mutex<Vec<Node>>>,
    left: Arc<Mutex<BTreeSet<String>>>,
    task: tokio::task::JoinHandle<()>,
}

impl Observer {
    fn start(nodes: &[Node]) -> Self {
        let nodes = Arc::new(Mutex::new(nodes.to_vec()));
        let left = Arc::<Mutex<BTreeSet<String>>>::default();
        let looked_at = nodes.clone();
        let seen = left.clone();
        let task = tokio::spawn(async move {
            loop {
                for node in looked_at.lock().unwrap().iter() {
                    let gone = gone(&node.ring(RING).unwrap().desc());
                    seen.lock().unwrap().extend(gone.into_iter().map(|id| format!("{id} on {}", node.id())));
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
        Self { nodes, left, task }
    }

    fn add(&self, node: &Node) {
        self.nodes.lock().unwrap().push(node.clone());
    }

    fn left(&self) -> BTreeSet<String> {
        self.left.lock().unwrap().clone()
    }
}

impl Drop for Observer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn gone(desc: &Desc) -> Vec<String> {
    let left = desc.instances.iter().filter(|(_, instance)| instance.state == InstanceState::Left);
    left.map(|(id, _)| id.to_string()).collect()
}

/// Polls Consul until `done` returns true.
async fn looking_at(consul: &Consul, ages: &mut RingStats, what: &str, mut done: impl FnMut(&Desc) -> bool) {
    until(what, async || {
        tokio::task::block_in_place(|| {
            ages.look(consul).unwrap();
            done(&ring_in_consul::ring(consul).unwrap())
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_consul_responses_during_joins_mark_no_instance_left() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let runtime = RuntimeFile::new(MIRROR);
    let host = proxy.host();
    let path = runtime.path();
    let mut fleet = Fleet::start(6, move |number, config| {
        migrates(config, &host, &path);
        if number == OBSERVER {
            config.kv.store = StoreKind::Memberlist;
            config.runtime_config.file.clear();
            config.rings[0].join = false;
        }
    })
    .await;
    fleet.mirrored().await;
    let observer = fleet.builder(OBSERVER).start().await.unwrap();
    until_with_state("the observer sees all", || ring_text(&observer), async || is_complete(&observer, 6)).await;
    let looker = Observer::start(&fleet.nodes);
    looker.add(&observer);

    proxy.set(Fault::SomeLate { method: "PUT", by: LATE, share: SHARE, seed: 1 });
    let mut ages = RingStats::default();
    for number in 7..7 + JOINERS {
        let node = fleet.add(number).await;
        looker.add(&node);
        let everybody = [&fleet.nodes[..], std::slice::from_ref(&observer)].concat();
        let there = |_: &Desc| everybody.iter().all(|node| is_complete(node, number));
        looking_at(&consul, &mut ages, "all see the one that joined", there).await;
    }
    let enough = |_: &Desc| proxy.injected() >= LATE_ANSWERS;
    looking_at(&consul, &mut ages, "enough answers were late", enough).await;
    proxy.set(Fault::None);
    fleet.mirrored().await;
    for node in fleet.nodes.iter().chain([&observer]) {
        until_with_state("all are there", || ring_text(node), async || is_complete(node, 6 + JOINERS)).await;
    }
    assert!(looker.left().is_empty() && ages.left.is_empty(), "{:?}, in Consul {:?}", looker.left(), ages.left);
    assert_eq!((ages.stale_looks, ages.fewest), (0, Some(6)), "{ages:?}");

    // Prove that the observer can detect a LEFT instance.
    let report = fleet.take("node-10").leave().await;
    assert!(report.unfinished.is_empty(), "{report:?}");
    until("a node that leaves is seen as LEFT", async || looker.left().contains("node-10 on node-99")).await;
    fleet.stop().await;
    observer.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gossip_isolated_node_does_not_write_stale_heartbeats_to_consul() {
    let Some(consul) = Consul::start() else { return };
    let runtime = RuntimeFile::new(MIRROR);
    let host = consul.host();
    let path = runtime.path();
    // The last node has no seeds, and no other node knows it.
    let mut fleet = Fleet::empty(move |number, config| {
        migrates(config, &host, &path);
        if number == 5 {
            config.memberlist.join_members = vec![NOWHERE.to_owned()];
        }
    });
    for number in 1..=5 {
        fleet.add(number).await;
    }
    for node in &fleet.nodes {
        until_with_state("all five are there", || ring_text(node), async || is_complete(node, 5)).await;
    }
    fleet.mirrored().await;
    let looker = Observer::start(&fleet.nodes);
    runtime.write(FLIPPED);
    for node in &fleet.nodes {
        let held_by = force_flip(node, StoreKind::Memberlist.into()).await;
        assert!(held_by.contains("members"), "{held_by:?}");
    }
    fleet.primary(StoreKind::Memberlist).await;
    assert_eq!(fleet.nodes[4].members().list.len(), 1, "the node should have no peers");

    let mut ages = RingStats::default();
    let begin = ring_in_consul::ring(&consul).unwrap();
    let beaten = |desc: &Desc| {
        begin.live().all(|(id, then)| desc.instances.get(id).is_some_and(|now| now.timestamp >= then.timestamp + LONG))
    };
    looking_at(&consul, &mut ages, "heartbeats of all reach Consul for long", beaten).await;
    assert_eq!((ages.stale_looks, ages.fewest), (0, Some(5)), "{ages:?}");
    assert!(looker.left().is_empty() && ages.left.is_empty(), "{:?}, in Consul {:?}", looker.left(), ages.left);
    fleet.stop().await;
}
