//! The order of plain changes through nodes with different primaries, on whole nodes in virtual time.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus::clock::Now;
use annulus::config::StoreName;
use annulus::kv::LwwMap;
use annulus::stores::backend::{Backend, BackendFuture, Capabilities, Consistency, Versioned};
use annulus::testing::{Cluster, MemoryBackend};
use annulus_testkit::cluster::runtime_file::RuntimeFile;

const PREFIX: &str = "order/";
const NODES: usize = 3;

/// The node that is far from the stores, and flips first.
const CANARY: usize = 0;

type Map = LwwMap<u32>;
type Entries = BTreeMap<String, u32>;

/// A store whose requests take a while to arrive.
struct Distant {
    store: MemoryBackend,
    delay: Duration,
}

impl Distant {
    fn later<'a, T: 'a>(&'a self, request: impl FnOnce() -> BackendFuture<'a, T> + Send + 'a) -> BackendFuture<'a, T> {
        Box::pin(async move {
            tokio::time::sleep(self.delay).await;
            request().await
        })
    }
}

impl Backend for Distant {
    fn capabilities(&self) -> Capabilities {
        self.store.capabilities()
    }

    fn get<'a>(&'a self, key: &'a str, consistency: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        self.later(move || self.store.get(key, consistency))
    }

    fn list<'a>(&'a self, prefix: &'a str, consistency: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        self.later(move || self.store.list(prefix, consistency))
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        self.later(move || self.store.write(key, value, expected))
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        self.later(move || self.store.delete(key))
    }

    fn delete_if<'a>(&'a self, key: &'a str, version: u64) -> BackendFuture<'a, bool> {
        self.later(move || self.store.delete_if(key, version))
    }
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Put(&'static str, u32),
    /// A put whose stamp is this much earlier than the node's clock.
    PutEarlier(&'static str, Duration),
    Remove(&'static str),
    Delete,
}

struct Fleet {
    cluster: Cluster,
    files: Vec<RuntimeFile>,
}

impl Fleet {
    /// Starts nodes that read the store `old`, and mirror to `new`.
    fn start(new: &str, keep_tombstones: bool) -> Self {
        let files: Vec<_> = (0..NODES).map(|_| RuntimeFile::new("multi_kv_config: { mirror_enabled: true }")).collect();
        let paths: Vec<_> = files.iter().map(RuntimeFile::path).collect();
        let new: StoreName = new.parse().unwrap();
        let stores = [("old", MemoryBackend::default()), ("new", MemoryBackend::default())];
        let cluster = Cluster::builder(NODES)
            .configure(move |node, config| {
                config.kv.set_multi("old".parse::<StoreName>().unwrap(), new);
                config.kv.multi.keep_tombstones = keep_tombstones;
                config.runtime_config.file = vec![paths[node].clone()];
                config.runtime_config.period = Duration::from_millis(100);
            })
            .build_with(move |index, node| {
                // The canary and its neighbour are each far from the store that they mirror to in the soak.
                stores.iter().enumerate().fold(node.values::<Map>(PREFIX), |node, (side, (name, store))| {
                    let delay = Duration::from_millis(if side == index { 20 } else { 1 });
                    node.backend(*name, Distant { store: store.clone(), delay })
                })
            })
            .start();
        cluster.until("the gates are open", || cluster.nodes().all(|node| node.preflight().unwrap().safe));
        Self { cluster, files }
    }

    fn flip(&self, node: usize, store: &str) {
        self.files[node].write(&format!("multi_kv_config: {{ mirror_enabled: true, primary: {store} }}"));
        self.cluster.advance(Duration::from_secs(1));
        assert_eq!(self.cluster.node(node).primary_store().to_string(), store);
    }

    /// Makes a change and waits for its response.
    fn change(&self, node: usize, key: &str, change: Change) {
        let node = self.cluster.node(node);
        let kv = node.kv::<Map>(PREFIX);
        let edit = |map: &mut Map| {
            let now = node.now();
            match change {
                Change::Put(name, number) => map.insert(now, name, number),
                Change::PutEarlier(name, by) => map.insert(Now { unix: now.unix - by, ..now }, name, 0),
                Change::Remove(name) => _ = map.remove(now, name),
                Change::Delete => unreachable!(),
            }
            Ok::<(), String>(())
        };
        match change {
            Change::Delete => self.cluster.run(kv.delete(key)).unwrap(),
            _ => _ = self.cluster.run(kv.update(key, edit)).unwrap(),
        }
        self.cluster.advance(Duration::from_millis(1));
    }

    fn read(&self, node: usize, key: &str) -> Entries {
        let map = self.cluster.run(self.cluster.node(node).kv::<Map>(PREFIX).get(key)).unwrap().unwrap_or_default();
        map.iter().map(|(name, number)| (name.to_owned(), *number)).collect()
    }
}

fn entries(list: &[(&str, u32)]) -> Entries {
    list.iter().map(|(name, number)| ((*name).to_owned(), *number)).collect()
}

#[test]
fn the_later_change_wins_in_both_stores_while_a_canary_reads_the_new_one() {
    use Change::{Delete, Put, Remove};
    // The two changes, and the result in a key that was missing and in one that had the entries `a` and `b`.
    let cases = [
        (Put("a", 1), Remove("a"), [entries(&[]), entries(&[("b", 0)])]),
        (Put("a", 1), Delete, [entries(&[]), entries(&[])]),
        (Remove("a"), Put("a", 1), [entries(&[("a", 1)]), entries(&[("a", 1), ("b", 0)])]),
        (Delete, Put("a", 1), [entries(&[("a", 1)]), entries(&[("a", 1)])]),
    ];
    for (new, keep_tombstones) in [("memberlist", true), ("memberlist", false), ("new", true), ("new", false)] {
        let fleet = Fleet::start(new, keep_tombstones);
        fleet.flip(CANARY, new);
        let mut expected = BTreeMap::new();
        for (first, second, results) in &cases {
            for (exists, result) in [false, true].into_iter().zip(results) {
                for nodes in [[CANARY, 1], [1, CANARY], [CANARY, 2], [2, CANARY]] {
                    let key = format!("k{}", expected.len());
                    if exists {
                        fleet.change(2, &key, Put("a", 0));
                        fleet.change(2, &key, Put("b", 0));
                        fleet.cluster.advance(Duration::from_millis(300));
                    }
                    fleet.change(nodes[0], &key, *first);
                    fleet.change(nodes[1], &key, *second);
                    expected.insert(key, (result, format!("{first:?} and {second:?} through {nodes:?}")));
                }
            }
        }

        fleet.cluster.advance(Duration::from_secs(2));
        for (key, (result, story)) in expected {
            for node in 0..NODES {
                assert_eq!(&fleet.read(node, &key), result, "{key} on node {node}, {new}, {keep_tombstones}: {story}");
            }
        }
    }
}

#[test]
fn a_write_that_follows_a_removal_in_the_only_primary_stays_although_its_clock_is_slow() {
    for new in ["memberlist", "new"] {
        let fleet = Fleet::start(new, false);
        for (key, removal) in [("deleted", Change::Delete), ("removed", Change::Remove("a"))] {
            fleet.change(1, key, removal);
            fleet.change(2, key, Change::PutEarlier("a", Duration::from_millis(500)));
            fleet.cluster.advance(Duration::from_secs(15));
            assert_eq!(fleet.read(2, key), entries(&[("a", 0)]), "{key}, {new}");
        }
    }
}

#[test]
fn a_write_whose_clock_is_slow_reaches_gossip_although_a_flip_follows() {
    let fleet = Fleet::start("memberlist", false);
    for (key, removal) in [("deleted", Change::Delete), ("removed", Change::Remove("a"))] {
        fleet.change(1, key, Change::Put("a", 1));
        fleet.cluster.advance(Duration::from_secs(1));
        fleet.change(1, key, removal);
        fleet.change(2, key, Change::PutEarlier("a", Duration::from_millis(500)));
    }
    fleet.cluster.advance(Duration::from_secs(1));
    (0..NODES).for_each(|node| fleet.flip(node, "memberlist"));
    fleet.cluster.advance(Duration::from_secs(15));
    for node in 0..NODES {
        for key in ["deleted", "removed"] {
            assert_eq!(fleet.read(node, key), entries(&[("a", 0)]), "{key} on node {node}");
        }
    }
}

#[test]
fn old_entries_that_are_written_after_a_delete_stay_while_a_canary_reads_the_new_store() {
    for new in ["memberlist", "new"] {
        let fleet = Fleet::start(new, true);
        fleet.flip(CANARY, new);
        fleet.change(1, "k", Change::Delete);
        fleet.change(2, "k", Change::PutEarlier("a", Duration::from_secs(3600)));
        fleet.cluster.advance(Duration::from_secs(15));
        for node in 0..NODES {
            assert_eq!(fleet.read(node, "k"), entries(&[("a", 0)]), "node {node}, {new}");
        }
    }
}
