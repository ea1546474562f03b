//! Counts the bytes that a node keeps for the values and removals that it receives.

#![allow(clippy::unwrap_used)]

use std::time::Duration;

use annulus::JSON_PREFIX;
use annulus::kv::Value;
use annulus::testing::Cluster;
use annulus_testkit::checks::json_map::Map;

const KEYS: usize = 2000;

/// Calls `change` for each key. Returns the bytes per key that a node keeps after it has caught up on the result.
/// The result includes the fixed cost of a catch-up, which is about 200 bytes per live key at this size.
fn bytes_per_key(change: impl Fn(&Cluster, &str)) -> i64 {
    let growth = |keys: usize| {
        let mut cluster = Cluster::builder(2).start();
        (0..keys).for_each(|number| change(&cluster, &format!("{JSON_PREFIX}{number:06}")));
        // The removals become old.
        cluster.advance(Duration::from_secs(600));
        cluster.leave(1);
        cluster.advance(Duration::from_secs(10));

        let counted = allocation_counter::measure(|| {
            cluster.restart(1);
            cluster.advance(Duration::from_secs(120));
        });
        counted.bytes_current
    };
    let bytes = (growth(KEYS) - growth(0)) / KEYS as i64;
    println!("{bytes} bytes per key");
    bytes
}

fn write(cluster: &Cluster, key: &str, removed: usize) {
    let node = cluster.node(0);
    let mut map = Map::new();
    map.insert(node.now(), "v", "x".repeat(100).into());
    for entry in 0..removed {
        map.remove(node.now(), &format!("{entry:032}"));
    }
    cluster.run(node.store().join(key, Value::new(map))).unwrap();
}

#[test]
fn a_value_of_100_bytes_takes_under_600() {
    assert!((100..600).contains(&bytes_per_key(|cluster, key| write(cluster, key, 0))));
}

#[test]
fn ten_old_tombstones_add_little_more_than_their_encoding() {
    assert!((600..1400).contains(&bytes_per_key(|cluster, key| write(cluster, key, 10))));
}

#[test]
fn an_old_delete_takes_under_400_bytes() {
    let delete = |cluster: &Cluster, key: &str| cluster.run(cluster.node(0).store().delete(key)).unwrap();
    assert!((50..400).contains(&bytes_per_key(delete)));
}
