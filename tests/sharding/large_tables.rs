//! The work of moving a shard does not grow with the size of its table.

use std::time::Duration;

use annulus::Node;
use annulus::sharding::{OwnedShard, Sharding};
use annulus::testing::{Cluster, RING};
use annulus_testkit::metric_value;

/// Each shard stops at its own moment within this time, as shards do that save their state.
const SLOWEST_STOP_MS: u32 = 1000;

/// The costs of a drain in the whole fleet, per shard.
#[derive(Debug)]
struct Costs {
    bytes_allocated: f64,
    bytes_sent: f64,
}

fn bytes_sent(cluster: &Cluster) -> f64 {
    let in_packets = |node: &Node| metric_value(&node.metrics(), "memberlist_udp_sent_bytes_total");
    cluster.run(async { cluster.nodes().map(in_packets).sum::<f64>() }) + cluster.stream_bytes() as f64
}

async fn run(shard: OwnedShard) {
    shard.stopping().await;
    tokio::time::sleep(Duration::from_millis((shard.id() * 617 % SLOWEST_STOP_MS).into())).await;
}

fn drain(shards: u32) -> Costs {
    let cluster = Cluster::new(2);
    let tables = [0, 1].map(|number| {
        let table = Sharding::builder(&cluster.node(number).ring(RING).unwrap(), "large", shards);
        cluster.run(cluster.spawn(number, table.start(run))).unwrap().unwrap()
    });
    cluster.advance(Duration::from_secs(5));
    assert!(tables.iter().all(|table| table.status().instances.iter().all(|instance| instance.shards > 0)));

    let sent = bytes_sent(&cluster);
    let began = cluster.elapsed();
    let counted = allocation_counter::measure(|| cluster.run(tables[1].drain()).unwrap());
    let took = cluster.elapsed() - began;
    assert!(took < Duration::from_millis((SLOWEST_STOP_MS + 300).into()), "the drain took {took:?}");
    assert_eq!(tables[0].status().instances[0].shards, shards as usize);
    Costs {
        bytes_allocated: counted.bytes_total as f64 / f64::from(shards),
        bytes_sent: (bytes_sent(&cluster) - sent) / f64::from(shards),
    }
}

#[test]
fn draining_ten_times_the_shards_costs_no_more_for_each() {
    let usual = drain(256);
    let large = drain(2560);
    let is_linear = large.bytes_allocated < usual.bytes_allocated && large.bytes_sent < usual.bytes_sent;
    assert!(is_linear, "{usual:?} with 256 shards, and {large:?} with 2,560");
}
