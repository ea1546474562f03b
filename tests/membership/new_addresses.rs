//! Checks a node that returns under its name at a new address, and one whose name is in use, in virtual time.

use std::time::Duration;

use annulus::kv::LwwMap;
use annulus::node::Concern;
use annulus::testing::Cluster;
use annulus::{JSON_PREFIX, Node, NotReady};
use annulus_testkit::checks::problems::problem;
use serde_json::{Value, json};

const SECOND: Duration = Duration::from_secs(1);

const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(30);

fn cluster(reclaim_time: Option<Duration>) -> Cluster {
    let builder = Cluster::builder(4).configure(move |_, config| {
        config.memberlist.dead_node_reclaim_time = reclaim_time;
        config.memberlist.gossip_to_dead_nodes_time = Some(60 * SECOND);
        let ring = &mut config.rings[0];
        ring.num_tokens = 4;
        ring.min_ready_duration = Duration::ZERO;
        ring.heartbeat_period = 2 * SECOND;
        ring.heartbeat_timeout = HEARTBEAT_TIMEOUT;
    });
    builder.start()
}

/// Crashes node 3, starts it at a new address, and returns the time until it is ready.
fn replace(cluster: &mut Cluster) -> Duration {
    cluster.kill(3);
    cluster.relocate(3);
    cluster.restart(3);
    let began = cluster.elapsed();
    cluster.advance(5 * SECOND);
    let node = cluster.node(3);
    assert_eq!(node.ready(), Err(vec![NotReady::AwaitingName]));
    cluster.until("it is ready", || {
        assert_eq!(problem(node, "broadcasts_lost"), None);
        node.ready().is_ok()
    });
    cluster.elapsed() - began
}

async fn is_confirmed_by_all(node: &Node) -> bool {
    let now = node.now();
    let write = |map: Option<LwwMap<Value>>| {
        let mut map = map.unwrap_or_default();
        map.insert(now, "entry", json!(now.unix_millis()));
        Ok(Some(map))
    };
    let written = node.kv::<LwwMap<Value>>(JSON_PREFIX).cas("key", write).await.unwrap();
    node.confirm(&format!("{JSON_PREFIX}key"), &written, Concern::Nodes(4), SECOND).await.is_ok()
}

#[test]
fn a_node_at_a_new_address_is_ready_once_it_can_confirm_writes() {
    let mut cluster = cluster(None);
    for _ in 0..2 {
        assert!(replace(&mut cluster) < HEARTBEAT_TIMEOUT);
        assert!(cluster.run(is_confirmed_by_all(cluster.node(3))));
        cluster.advance(10 * SECOND);
        assert_eq!(cluster.node(3).problems(), []);
    }
}

#[test]
fn a_node_waits_one_heartbeat_timeout_for_its_peers_and_then_reports_them() {
    for reclaim_time in [50 * SECOND, Duration::ZERO] {
        let mut cluster = cluster(Some(reclaim_time));
        assert!(replace(&mut cluster) <= HEARTBEAT_TIMEOUT + SECOND);
        cluster.advance(2 * SECOND);
        let node = cluster.node(3);
        assert!(problem(node, "name_taken").unwrap().text.contains("dead_node_reclaim_time"));
        cluster.until("it is accepted", || problem(node, "name_taken").is_none());
        assert!(cluster.run(is_confirmed_by_all(node)));
    }
}

#[test]
fn a_name_conflict_is_reported_for_as_long_as_the_other_node_runs() {
    let builder = Cluster::builder(3).configure(|number, config| {
        config.rings.clear();
        config.node.id = format!("node-{}", if number < 3 { number } else { 0 });
    });
    let mut cluster = builder.start();
    for _ in 0..2 {
        let twin = cluster.add();
        cluster.advance(5 * SECOND);
        for _ in 0..10 {
            assert!(problem(cluster.node(0), "name_taken").is_some() && cluster.node(0).ready().is_ok());
            cluster.advance(10 * SECOND);
        }
        cluster.kill(twin);
        cluster.advance(12 * SECOND);
        assert_eq!(problem(cluster.node(0), "name_taken"), None);
        cluster.advance(60 * SECOND);
    }
}
