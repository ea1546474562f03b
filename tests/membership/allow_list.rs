//! Tests the network allow-list and the metrics for rejected traffic, over real sockets.

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use annulus::config::TransportKind;
use annulus::testing::Cluster;
use annulus::{Config, Node};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use annulus_testkit::cluster::fleet::{Fleet, RING, id, live_members, member_state, until};

/// Returns a counter's value, or 0 if it is absent.
fn metric(node: &Node, name: &str) -> f64 {
    annulus_testkit::metric_value(&node.metrics(), &format!("{name} "))
}

fn in_ring(node: &Node, ring: &str, id: &str) -> bool {
    node.ring(ring).unwrap().snapshot().instance(id).is_some()
}

/// Relies on Linux routing all of 127.0.0.0/8 to the local host.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_outside_the_allowed_networks_neither_joins_nor_reads_on_either_transport() {
    for transport in [TransportKind::Udp, TransportKind::Tcp] {
        // Node 2 is the outsider. Its streams would be admitted if they left from the default source, 127.0.0.1.
        let mut fleet = Fleet::start(1, move |number, config| {
            config.memberlist.transport = transport;
            config.memberlist.bind_addr = vec![IpAddr::from([127, 0, 0, number as u8])];
            if number != 2 {
                config.memberlist.cidrs_allowed = vec!["127.0.0.1/32".into(), "127.0.0.3/32".into()];
            }
        })
        .await;
        let first = fleet.nodes[0].clone();
        let outsider = fleet.builder(2).start().await.unwrap();
        let refused = "annulus_streams_refused_total{reason=\"disallowed_network\"}";
        until("the outsider was refused twice", async || metric(&first, refused) >= 2.0).await;
        fleet.add(3).await;
        until("a node from an allowed address joins", async || in_ring(&first, RING, &id(3))).await;

        assert!(first.problems().iter().any(|one| one.code == "foreign_network" && one.subject == "127.0.0.2"));
        assert_eq!(member_state(&first, &id(2)), None);
        assert!(!in_ring(&first, RING, &id(2)) && !in_ring(&outsider, RING, &id(1)));
        assert_eq!(live_members(&outsider), [id(2)]);
        outsider.stop().await;
        fleet.stop().await;
    }
}

#[test]
fn a_node_exchanges_nothing_with_a_seed_and_former_peer_outside_its_networks() {
    for (network, is_apart) in [("10.0.0.1/32", true), ("10.0.0.0/24", false)] {
        let is_restricted = Rc::new(Cell::new(false));
        let restricts = is_restricted.clone();
        let cluster = Cluster::builder(2).configure(move |_, config| {
            if restricts.get() {
                config.memberlist.cidrs_allowed = vec![network.to_owned()];
            }
        });
        let mut cluster = cluster.start();
        is_restricted.set(true);
        cluster.kill(0);
        cluster.restart(0);
        cluster.advance(Duration::from_secs(60));
        let node = cluster.node(0);
        assert_eq!(in_ring(node, annulus::testing::RING, "node-1"), !is_apart);
        assert_eq!(metric(node, "annulus_packets_refused_total{reason=\"disallowed_network\"}") > 0.0, is_apart);
        assert_eq!(metric(node, "annulus_streams_opened_total") == 0.0, is_apart);
        assert_eq!(metric(node, "annulus_packets_sent_total") == 0.0, is_apart);
    }
}

#[test]
fn a_peer_outside_the_allowed_networks_is_reported_until_it_stops() {
    let cluster = Cluster::builder(2).configure(|number, config| {
        if number < 2 {
            config.memberlist.cidrs_allowed = vec!["10.0.0.1/32".into(), "10.0.0.2/32".into()];
        }
    });
    let mut cluster = cluster.start();
    cluster.add();
    let reported = |cluster: &Cluster| {
        let problems = [0, 1].into_iter().flat_map(|number| cluster.node(number).problems());
        problems.filter(|problem| problem.code == "foreign_network").collect::<Vec<_>>()
    };
    for _ in 0..30 {
        cluster.advance(Duration::from_secs(10));
        let problems = reported(&cluster);
        assert!(problems.iter().all(|problem| problem.subject == "10.0.0.3"), "{problems:?}");
        assert!(!problems.is_empty());
    }
    cluster.kill(2);
    cluster.advance(Duration::from_secs(100));
    assert_eq!(reported(&cluster), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_outside_its_own_cidrs_allowed_fails_to_start() {
    let fleet = Fleet::empty(|_, config: &mut Config| config.memberlist.cidrs_allowed = vec!["10.0.0.0/8".into()]);
    let error = fleet.builder(1).start().await.err().unwrap().to_string();
    assert!(error.contains("memberlist.cidrs_allowed") && error.contains("127.0.0.1"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_that_are_refused_are_counted_by_reason_and_do_not_stay_open() {
    let fleet = Fleet::start(1, |_, _| {}).await;
    let node = &fleet.nodes[0];
    let to = node.gossip_addr().unwrap();
    let refused = |reason: &str| metric(node, &format!("annulus_streams_refused_total{{reason=\"{reason}\"}}"));

    // Send a foreign label, an invalid message type, and no data.
    let mut sockets = Vec::new();
    let unknown_type = &b"\x0d\x81\xa5Error\xb7unknown message type 99"[..];
    for (bytes, told) in [(&b"\xf4\x05other\x08"[..], &b""[..]), (b"\x63", unknown_type), (b"", b"")] {
        let mut socket = TcpStream::connect(to).await.unwrap();
        socket.write_all(bytes).await.unwrap();
        sockets.push((socket, told));
    }
    for (socket, told) in &mut sockets {
        let mut answer = Vec::new();
        // A connection reset counts as a close.
        let _ = socket.read_to_end(&mut answer).await;
        assert_eq!(answer, *told, "only peers with the right label get an error reply");
    }
    until("all three are counted", async || {
        refused("label_mismatch") == 1.0 && refused("silent") == 1.0 && refused("unknown_type") == 1.0
    })
    .await;
    until("none is open any more", async || metric(node, "annulus_streams_active") == 0.0).await;
    assert_eq!(metric(node, "annulus_stream_budget_free_bytes"), f64::from(256 << 20));
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hundred_idle_connections_do_not_block_a_join() {
    let mut fleet = Fleet::start(1, |_, _| {}).await;
    let to = fleet.nodes[0].gossip_addr().unwrap();
    let mut silent = Vec::new();
    for _ in 0..100 {
        silent.push(TcpStream::connect(to).await.unwrap());
    }
    fleet.add(2).await;
    fleet.complete().await;
    drop(silent);
    fleet.stop().await;
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn simultaneous_joins_through_one_seed_hit_no_limit() {
        let fleet = Fleet::start(1, |_, _| {}).await;
        let seed = &fleet.nodes[0];
        let starts = (2..=25).map(|number| fleet.builder(number).start());
        let nodes: Vec<Node> = futures_util::future::join_all(starts).await.into_iter().map(Result::unwrap).collect();
        until("the seed knows all", async || live_members(seed).len() == 25).await;
        for reason in ["too_many", "too_many_from_address", "too_often"] {
            assert_eq!(metric(seed, &format!("annulus_streams_refused_total{{reason=\"{reason}\"}}")), 0.0, "{reason}");
        }
        assert_eq!(metric(seed, "annulus_packets_refused_total{reason=\"over_rate\"}"), 0.0);
        assert_eq!(metric(seed, "annulus_packets_refused_total{reason=\"too_many_new_members\"}"), 0.0);
        futures_util::future::join_all(nodes.iter().map(Node::stop)).await;
        fleet.stop().await;
    }
}
