//! The time in which a healthy fleet of whole nodes follows its runtime file, in virtual time.

use std::time::Duration;

use annulus::Node;
use annulus::config::StoreName;
use annulus::kv::LwwMap;
use annulus::testing::Cluster;
use annulus_testkit::cluster::runtime_file::{FLIPPED, MIRROR, RuntimeFile};
use annulus_testkit::faults::distant::DistantStore;

const PREFIX: &str = "rates/";
const SECOND: Duration = Duration::from_secs(1);
const RELOAD_PERIOD: Duration = SECOND;

/// The time between two writes of the fleet.
const WRITE_PERIOD: Duration = Duration::from_millis(100);

/// Changes a node's own entry in a key that all nodes share.
async fn keep_writing(node: Node, offset: Duration, period: Duration) {
    tokio::time::sleep(offset).await;
    for rate in 0..=u32::MAX {
        let insert = |map: &mut LwwMap<u32>| {
            map.insert(node.now(), node.id(), rate);
            Ok::<(), String>(())
        };
        node.kv(PREFIX).update(&(rate % 3).to_string(), insert).await.unwrap();
        tokio::time::sleep(period).await;
    }
}

fn check_flip_time(nodes: usize) {
    let file = RuntimeFile::new(MIRROR);
    let path = file.path();
    let mut cluster = Cluster::builder(1)
        .backend("old", DistantStore::default())
        .configure(move |_, config| {
            config.kv.set_multi("old".parse::<StoreName>().unwrap(), StoreName::MEMBERLIST);
            config.runtime_config.file = vec![path.clone()];
            config.runtime_config.period = RELOAD_PERIOD;
            config.rings[0].num_tokens = 4;
        })
        .build_with(|_, node| node.values::<LwwMap<u32>>(PREFIX))
        .without_sockets()
        .start();
    // The nodes reload the file at different moments of the period.
    for _ in 1..nodes {
        cluster.advance(RELOAD_PERIOD / nodes as u32);
        cluster.add();
    }
    cluster.complete();

    let start_writer = |number: usize| {
        let node = cluster.node(number).clone();
        cluster.spawn(number, keep_writing(node, WRITE_PERIOD * number as u32, WRITE_PERIOD * nodes as u32))
    };
    let writers: Vec<_> = (0..nodes).map(start_writer).collect();

    // Each node's last comparison must have seen the values.
    cluster.advance(SECOND);
    cluster.run(futures_util::future::join_all(cluster.nodes().map(Node::parity)));
    cluster.until("all gates are open", || cluster.nodes().all(|node| node.preflight().unwrap().safe));

    file.write(FLIPPED);
    cluster.advance(RELOAD_PERIOD + SECOND);
    let late = cluster.nodes().filter(|node| node.primary_store() != StoreName::MEMBERLIST);
    let late: Vec<_> =
        late.map(|node| format!("{}: {:?}", node.id(), node.migration().unwrap().pending_flip)).collect();
    assert!(late.is_empty(), "{late:#?}");
    assert!(!writers.iter().any(|writer| writer.is_finished()), "a write has failed");
}

#[test]
fn five_nodes_flip_within_a_reload_period_and_a_second_under_writes() {
    check_flip_time(5);
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn twelve_and_thirty_nodes_flip_within_a_reload_period_and_a_second_under_writes() {
        [12, 30].into_iter().for_each(check_flip_time);
    }
}
