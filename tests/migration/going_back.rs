//! Guided steps back while the new store is full or slow, and the way back after a seal, in virtual time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use annulus::config::{ByteSize, Config, StoreName};
use annulus::kv::LwwMap;
use annulus::migration::Stage;
use annulus::node::GuideOrder;
use annulus::stores::backend::{Backend, BackendFuture, Capabilities, Consistency, Versioned};
use annulus::testing::{Cluster, MemoryBackend};

const PREFIX: &str = "values/";
const SECOND: Duration = Duration::from_secs(1);

/// Once it is slow, lists so many further keys, and reads them so slowly, that a comparison takes over twenty minutes.
#[derive(Clone, Default)]
struct SlowStore {
    store: MemoryBackend,
    is_slow: Arc<AtomicBool>,
}

impl Backend for SlowStore {
    fn capabilities(&self) -> Capabilities {
        Capabilities::default().linearizable(true)
    }

    fn get<'a>(&'a self, key: &'a str, consistency: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        Box::pin(async move {
            if key.contains("slow") {
                tokio::time::sleep(SECOND).await;
            }
            self.store.get(key, consistency).await
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, consistency: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        Box::pin(async move {
            let mut keys = self.store.list(prefix, consistency).await?;
            if prefix == PREFIX && self.is_slow.load(Ordering::Relaxed) {
                keys.extend((0..10_000).map(|number| (format!("{PREFIX}slow{number:04}"), None)));
            }
            Ok(keys)
        })
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        self.store.write(key, value, expected)
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        self.store.delete(key)
    }

    fn delete_if<'a>(&'a self, key: &'a str, version: u64) -> BackendFuture<'a, bool> {
        self.store.delete_if(key, version)
    }
}

/// Starts two nodes that migrate 40 keys to the store named `new`.
fn start(new: &'static str, server: SlowStore, configure: fn(&mut Config)) -> Cluster {
    let cluster = Cluster::builder(2)
        .backend("old", MemoryBackend::default())
        .backend("new", server)
        .configure(move |_, config| {
            config.kv.set_multi("old".parse::<StoreName>().unwrap(), new.parse::<StoreName>().unwrap());
            config.migration.enabled = true;
            configure(config);
        })
        .build_with(|_, node| node.values::<LwwMap<String>>(PREFIX))
        .start();

    let node = cluster.node(0);
    let insert = |map: &mut LwwMap<String>| {
        map.insert(node.now(), "entry", "x".repeat(500));
        Ok::<(), String>(())
    };
    for key in 0..40 {
        cluster.run(node.kv(PREFIX).update(&key.to_string(), insert)).unwrap();
    }
    cluster
}

fn reach(cluster: &Cluster, order: GuideOrder) {
    let goal = order.goal;
    cluster.run(cluster.node(0).guide_strict(order)).unwrap();
    cluster.until("the order has ended", || !cluster.run(cluster.node(0).guide_status()).unwrap().leads);
    assert!(cluster.nodes().all(|node| node.stage() == Some(goal)));
}

#[test]
fn an_abort_works_after_a_node_has_joined_full_gossip() {
    let limits: [fn(&mut Config); 2] =
        [|config| config.memberlist.max_keys = 20, |config| config.memberlist.max_bytes = ByteSize(16_000)];
    for limit in limits {
        let mut cluster = start("memberlist", SlowStore::default(), limit);
        let overrides = [("size".to_owned(), "a test".to_owned())].into();
        reach(&cluster, GuideOrder { overrides, ..GuideOrder::to(Stage::Dual) });
        cluster.advance(30 * SECOND);
        assert!(!cluster.node(0).migration().unwrap().backfill.verified, "all keys fit");

        cluster.add();
        cluster.complete();
        reach(&cluster, GuideOrder::to(Stage::Wired));
    }
}

#[test]
fn a_rollback_interrupts_the_long_comparison_of_a_seal() {
    let server = SlowStore::default();
    let cluster = start("new", server.clone(), |_| {});
    reach(&cluster, GuideOrder::to(Stage::Flipped));

    server.is_slow.store(true, Ordering::Relaxed);
    cluster.run(cluster.node(0).guide_strict(GuideOrder::to(Stage::Sealed))).unwrap();
    cluster.advance(60 * SECOND);
    let waits = cluster.run(cluster.node(0).guide_status()).unwrap().waits.concat();
    assert!(waits.contains("comparison"), "{waits}");

    let ordered = cluster.elapsed();
    reach(&cluster, GuideOrder { back: true, ..GuideOrder::to(Stage::Shadow) });
    assert!(cluster.elapsed() < ordered + 10 * SECOND);
}

#[test]
fn an_empty_key_that_was_deleted_after_the_seal_does_not_return_on_the_way_back() {
    let is_reversed = Arc::new(AtomicBool::new(false));
    let direction = is_reversed.clone();
    let mut cluster = Cluster::builder(3)
        .backend("old", MemoryBackend::default())
        .configure(move |_, config| {
            let old = "old".parse::<StoreName>().unwrap();
            let gossip = "memberlist".parse::<StoreName>().unwrap();
            match direction.load(Ordering::Relaxed) {
                true => config.kv.set_multi(gossip, old),
                false => config.kv.set_multi(old, gossip),
            }
            config.memberlist.durable = false;
            config.migration.enabled = true;
        })
        .build_with(|_, node| node.values::<LwwMap<u32>>(PREFIX))
        .start();
    let values = |cluster: &Cluster| cluster.node(0).kv::<LwwMap<u32>>(PREFIX);
    let change = |key: &str, is_removed: bool| {
        let now = cluster.node(0).now();
        let edit = |map: &mut LwwMap<u32>| {
            match is_removed {
                true => _ = map.remove(now, "entry"),
                false => map.insert(now, "entry", 1),
            }
            Ok::<(), String>(())
        };
        cluster.run(values(&cluster).update(key, edit)).unwrap();
    };
    change("kept", false);
    change("deleted", false);
    change("deleted", true);
    for stage in [Stage::Flipped, Stage::Sealed, Stage::Clean] {
        reach(&cluster, GuideOrder::to(stage));
    }
    cluster.run(values(&cluster).delete("deleted")).unwrap();

    is_reversed.store(true, Ordering::Relaxed);
    for number in 0..3 {
        cluster.leave(number);
        cluster.restart(number);
        cluster.complete();
    }
    reach(&cluster, GuideOrder::to(Stage::Flipped));
    assert_eq!(cluster.node(0).primary_store().as_str(), "old");
    assert_eq!(cluster.run(values(&cluster).list()).unwrap(), ["kept"]);
}
