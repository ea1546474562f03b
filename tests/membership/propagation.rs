//! Checks that an update reaches every node quickly, even with packet loss.
//!
//! Runs in virtual time with the LAN profile. `cargo bench --bench propagation` prints the full table.

use std::time::Duration;

use annulus::testing::Cluster;
use annulus_testkit::cluster::simulation::{Heartbeats, LargeCluster};
use annulus_testkit::measure::propagation::measure;
use annulus_testkit::measure::spread::{self, Setup};

#[test]
fn update_reaches_fifty_nodes_within_two_seconds() {
    let quiet = measure(50, 60, 0.0, 1);
    assert!(quiet.all_p99 <= 600.0 && quiet.all_max <= 2000.0, "{quiet:?}");
}

#[test]
fn update_reaches_every_node_with_ten_percent_packet_loss() {
    let lossy = measure(20, 150, 0.1, 2);
    assert!(lossy.all_max <= 2000.0, "{lossy:?}");
}

#[test]
fn an_overwrite_reaches_each_of_thirty_peers_about_once() {
    for (size, most_copies) in [(800, 4.0), (2000, 3.0), (100_000, 1.5)] {
        let cost = spread::measure(Setup { nodes: 30, size, loss: 0.0, updates: 20 }, true);
        assert!(cost.copies <= most_copies && cost.streams <= 45.0, "{size} bytes: {cost:?}");
    }
}

/// Takes about ten seconds, because each of sixty nodes processes 3600 heartbeats.
#[test]
fn heartbeats_propagate_when_they_far_exceed_packet_capacity() {
    let secs = Duration::from_secs;
    let mut cluster = LargeCluster::new(60, 1);
    let mut heartbeats = Heartbeats::new(&mut cluster, 3000, 1, secs(5));
    heartbeats.run(&mut cluster, secs(6));
    let missing = heartbeats.missing(&cluster, secs(3));
    assert!(missing < 0.0005, "{missing}");
}

#[test]
fn seed_refuses_no_join_when_joiners_exceed_its_stream_limit() {
    let cluster = Cluster::builder(200).configure(|_, config| {
        config.rings.clear();
        config.memberlist.join_members.truncate(1);
    });
    let cluster = cluster.start();
    cluster.until("all know all", || cluster.nodes().all(|node| node.members().list.len() == 200));
    assert!(cluster.elapsed() <= Duration::from_secs(1), "{:?}", cluster.elapsed());
    assert!(cluster.node(0).metrics().contains(r#"annulus_streams_refused_total{reason="too_many"} 0"#));
}
