//! Broadcasts that wait for longer than tombstones last do not undo a removal.

use std::convert::Infallible;
use std::time::Duration;

use annulus::kv::LwwMap;
use annulus::testing::Cluster;

type Map = LwwMap<String>;

const PREFIX: &str = "app/";
const KEYS: usize = 200;
const SECOND: Duration = Duration::from_secs(1);

#[test]
fn removals_through_another_node_last_while_the_writes_are_still_queued() {
    let builder = Cluster::builder(2).configure(|_, config| {
        config.rings[0].num_tokens = 4;
        config.memberlist.removal_window = Duration::ZERO;
        config.memberlist.left_ingesters_timeout = 10 * SECOND;
        config.memberlist.obsolete_entries_timeout = 10 * SECOND;
        config.memberlist.pull_push_interval = Some(4 * SECOND);
    });
    let cluster = builder.build_with(|_, builder| builder.values::<Map>(PREFIX)).start();
    let kv = |node: usize| cluster.node(node).kv::<Map>(PREFIX);
    let update = |node: usize, key: usize, change: &(dyn Fn(&mut Map) + Sync)| {
        let change = |map: &mut Map| {
            change(map);
            Ok::<_, Infallible>(())
        };
        cluster.run(kv(node).update(&key.to_string(), change)).unwrap();
    };

    // Each broadcast fills a packet.
    let now = cluster.node(0).now();
    let noise = |key: usize| (0..50).map(|part| format!("{:x}", (key * 50 + part + 7).wrapping_pow(23))).collect();
    for key in 0..KEYS {
        update(0, key, &|map| {
            map.insert(now, "kept", noise(key));
            map.insert(now, "removed", String::new());
        });
    }
    cluster.advance(SECOND);

    let now = cluster.node(1).now();
    for key in 0..10 {
        update(1, key, &|map| assert!(map.remove(now, "removed").is_some()));
        cluster.run(kv(1).delete(&(key + 10).to_string())).unwrap();
    }
    cluster.advance(90 * SECOND);

    for node in 0..2 {
        let names = |key: usize| {
            let map = cluster.run(kv(node).get(&key.to_string())).unwrap()?;
            Some(map.iter().map(|(name, _)| name.to_owned()).collect::<Vec<_>>())
        };
        for key in 0..10 {
            assert_eq!(names(key).unwrap(), ["kept"], "key {key} on node {node}");
            assert_eq!(names(key + 10), None, "key {} on node {node}", key + 10);
        }
    }
}
