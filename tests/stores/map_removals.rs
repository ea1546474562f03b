//! The work for one entry of a map does not grow with the map's recent removals.

use std::convert::Infallible;
use std::ops::Range;
use std::time::Duration;

use annulus::Node;
use annulus::kv::{LwwMap, LwwSet, MergeMap, Mergeable};
use annulus::testing::Cluster;
use futures_util::StreamExt as _;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A type of map, with entries that are named by numbers.
trait Map: Mergeable + Default + Serialize + DeserializeOwned {
    fn write(&mut self, node: &Node, entry: usize);
    fn erase(&mut self, node: &Node, entry: usize);
}

impl Map for LwwMap<usize> {
    fn write(&mut self, node: &Node, entry: usize) {
        self.insert(node.now(), entry.to_string(), entry);
    }

    fn erase(&mut self, node: &Node, entry: usize) {
        self.remove(node.now(), &entry.to_string());
    }
}

/// Half of the removals leave a tombstone inside their entry.
impl Map for MergeMap<LwwSet> {
    fn write(&mut self, node: &Node, entry: usize) {
        self.update(&entry.to_string(), |set| set.insert(node.now(), "member"));
    }

    fn erase(&mut self, node: &Node, entry: usize) {
        match entry % 2 {
            0 => _ = self.remove(node.now(), &entry.to_string()),
            _ => self.update(&entry.to_string(), |set| _ = set.remove(node.now(), "member")),
        }
    }
}

/// Returns the bytes that two nodes allocate for a few reads, writes and removals, which the second node watches.
fn work<T: Map>(size: usize) -> u64 {
    let cluster = Cluster::builder(2).build_with(|_, node| node.values::<T>("maps/")).start();
    let node = cluster.node(0);
    let maps = node.kv::<T>("maps/");
    let change = |entries: Range<usize>, edit: fn(&mut T, &Node, usize)| {
        let update = maps.update("map", |map| {
            entries.clone().for_each(|entry| edit(map, node, entry));
            Ok::<_, Infallible>(())
        });
        cluster.run(update).unwrap();
    };
    change(0..size, T::write);
    change(0..size / 3, T::erase);
    cluster.advance(Duration::from_secs(5));
    let mut watch = cluster.node(1).kv::<T>("maps/").watch_changes("map");
    cluster.run(watch.next());

    let counted = allocation_counter::measure(|| {
        for entry in size..size + 10 {
            for edit in [T::write, T::erase] {
                change(entry..entry + 1, edit);
                assert_eq!(cluster.run(watch.next()).unwrap().names, [entry.to_string()]);
                assert!(cluster.run(maps.get("map")).unwrap().is_some());
            }
            change(entry + size..entry + size + 1, |map, node, absent| map.erase(node, absent * 2));
        }
    });
    counted.bytes_total
}

#[test]
fn a_map_with_ten_times_the_removals_takes_about_the_same_work() {
    for work in [work::<LwwMap<usize>>, work::<MergeMap<LwwSet>>] {
        let usual = work(300);
        let large = work(3000);
        assert!(large < usual * 2, "{usual} bytes for 300 entries, and {large} for 3,000");
    }
}
