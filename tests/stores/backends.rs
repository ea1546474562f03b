//! Checks the conformance suite and a node's isolation from its backend, using backends with injected faults.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use annulus::kv::{CasOutcome, LwwMap, StoreError, StoreName, Value};
use annulus::stores::backend::{
    Backend, BackendFuture, Batch, Capabilities, Consistency, Notifications, Refusal, Versioned,
};
use annulus::testing::{Cluster, MemoryBackend, RING, check_backend};
use annulus::{Node, Operation, key_hash};
use annulus_testkit::checks::problems::{problem, wait_for_problem, wait_until_cleared};
use annulus_testkit::checks::store_suite;
use annulus_testkit::cluster::fleet::{self, RING_KEY};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use parking_lot::Mutex;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Fault {
    #[default]
    None,
    AcceptsStaleWrites,
    DeletesAnyVersion,
    ReusesVersions,
    ComparesBeforeWriting,
    BlocksWithoutALock,
    IgnoresCaseInListings,
    TruncatesValues,
    OmitsAbsentKeys,
    SortsBatches,
    SilentWatch,
    PanickingWatch,
    FloodingWatch,
    Panics,
    Hangs,
    BlocksItsThread,
    ZeroVersions,
    CorruptValues,
    ForeignKeys,
    RepeatsTheExpectedVersion,
    Refuses,
}

impl Fault {
    fn writes_atomically(self) -> bool {
        !matches!(self, Self::AcceptsStaleWrites | Self::ComparesBeforeWriting | Self::BlocksWithoutALock)
    }
}

/// A backend in memory that is correct apart from its current fault. It has no working notifications.
#[derive(Clone, Default)]
struct Faulty {
    fault: Arc<Mutex<Fault>>,
    values: Arc<Mutex<BTreeMap<String, Versioned>>>,
    last_version: Arc<Mutex<u64>>,
}

impl Faulty {
    fn with(fault: Fault) -> Self {
        Self { fault: Arc::new(Mutex::new(fault)), ..Self::default() }
    }

    fn set(&self, fault: Fault) {
        *self.fault.lock() = fault;
    }

    fn fault(&self) -> Fault {
        *self.fault.lock()
    }

    fn version(&self, key: &str) -> Option<u64> {
        self.values.lock().get(key).map(|stored| stored.version)
    }

    /// Applies the faults that affect every operation, and returns the current fault.
    async fn enter(&self) -> Fault {
        while self.fault() == Fault::BlocksItsThread {
            std::thread::sleep(Duration::from_millis(10));
        }
        match self.fault() {
            Fault::Panics => panic!("injected panic"),
            Fault::Hangs => std::future::pending().await,
            fault => fault,
        }
    }
}

impl Backend for Faulty {
    fn capabilities(&self) -> Capabilities {
        Capabilities::default().linearizable(true).max_key_size(100).max_value_size(20_000).max_batch(8)
    }

    fn get<'a>(&'a self, key: &'a str, _: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        Box::pin(async move {
            let fault = self.enter().await;
            Ok(self.values.lock().get(key).cloned().map(|stored| match fault {
                Fault::ZeroVersions => Versioned { version: 0, ..stored },
                Fault::CorruptValues => Versioned { value: vec![0xff; 9], ..stored },
                _ => stored,
            }))
        })
    }

    fn get_many<'a>(&'a self, keys: &'a [&'a str], consistency: Consistency) -> BackendFuture<'a, Batch> {
        Box::pin(async move {
            let mut keys = keys.to_vec();
            match self.fault() {
                Fault::OmitsAbsentKeys => keys.retain(|key| self.version(key).is_some()),
                Fault::SortsBatches => keys.sort_unstable(),
                _ => {}
            }
            Ok(futures_util::future::join_all(keys.into_iter().map(|key| self.get(key, consistency))).await)
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, _: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        Box::pin(async move {
            let fault = self.enter().await;
            let matches = |key: &&String| match fault {
                Fault::ForeignKeys => true,
                Fault::IgnoresCaseInListings => key.to_lowercase().starts_with(&prefix.to_lowercase()),
                _ => key.starts_with(prefix),
            };
            Ok(self.values.lock().keys().rev().filter(matches).map(|key| (key.clone(), None)).collect())
        })
    }

    fn write<'a>(&'a self, key: &'a str, mut value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        Box::pin(async move {
            let fault = self.enter().await;
            if self.version(key) != expected && fault != Fault::AcceptsStaleWrites {
                return Ok(None);
            }
            match fault {
                Fault::ComparesBeforeWriting => tokio::time::sleep(Duration::from_millis(5)).await,
                Fault::BlocksWithoutALock => std::thread::sleep(Duration::from_millis(1)),
                Fault::TruncatesValues => value.truncate(10_000),
                Fault::RepeatsTheExpectedVersion => return Ok(Some(expected.unwrap_or(0))),
                Fault::Refuses => return Err(Refusal("read-only account".to_owned()).into()),
                _ => {}
            }
            let mut last_version = self.last_version.lock();
            // Another thread may have written since the first comparison.
            if fault.writes_atomically() && self.version(key) != expected {
                return Ok(None);
            }
            *last_version += 1;
            let version = if fault == Fault::ReusesVersions { expected.unwrap_or(0) + 1 } else { *last_version };
            self.values.lock().insert(key.to_owned(), Versioned { value, version });
            Ok(Some(version))
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        Box::pin(async move {
            self.enter().await;
            self.values.lock().remove(key);
            Ok(())
        })
    }

    fn delete_if<'a>(&'a self, key: &'a str, version: u64) -> BackendFuture<'a, bool> {
        Box::pin(async move {
            let fault = self.enter().await;
            let mut values = self.values.lock();
            if fault == Fault::DeletesAnyVersion {
                values.remove(key);
                return Ok(true);
            }
            let matches = values.get(key).is_some_and(|stored| stored.version == version);
            Ok(matches && values.remove(key).is_some())
        })
    }

    fn watch<'a>(&'a self, prefix: &'a str) -> BackendFuture<'a, Option<Notifications>> {
        let notifications = match self.fault() {
            Fault::SilentWatch => Some(stream::pending().boxed()),
            Fault::PanickingWatch => Some(stream::repeat_with(|| -> String { panic!("injected panic") }).boxed()),
            Fault::FloodingWatch => Some(stream::repeat(prefix.to_owned()).boxed()),
            _ => None,
        };
        Box::pin(async { Ok(notifications) })
    }
}

fn cluster(nodes: usize, backend: impl Backend + Clone) -> Cluster {
    Cluster::builder(nodes)
        .configure(|_, config| config.kv.set_store("custom".parse::<StoreName>().unwrap()))
        .build_with(move |_, builder| {
            builder.backend("custom", backend.clone()).codec("suite/", Arc::new(store_suite::Map::codec()))
        })
        .start()
}

/// Sets one entry of a map under `suite/`.
async fn set(node: &Node, key: &str, entry: &str) -> Result<CasOutcome, StoreError> {
    let mut map = LwwMap::default();
    map.insert(annulus::clock::Now::read(), entry, 1_i64);
    node.store().join(&format!("suite/{key}"), Value::new(map)).await
}

fn owners(node: &Node) -> usize {
    node.rings()[0].get(key_hash("any"), Operation::Write).unwrap().len()
}

#[tokio::test(start_paused = true)]
async fn correct_backends_conform_and_are_left_empty() {
    let memory = MemoryBackend::default();
    let polled = Faulty::default();
    check_backend(memory.clone(), memory.clone()).await.unwrap();
    check_backend(polled.clone(), polled).await.unwrap();
    assert!(memory.list("", Consistency::Linearizable).await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_suite_names_exactly_the_rules_that_a_fault_breaks() {
    let cases: [(Fault, &[&str], &str); 10] = [
        (
            Fault::AcceptsStaleWrites,
            &["stale_writes", "delete_and_recreate", "concurrent_writers"],
            "one node overwrites the changes of another",
        ),
        (Fault::ReusesVersions, &["delete_and_recreate"], "had version 1, and was created again with 1"),
        (Fault::ComparesBeforeWriting, &["concurrent_writers"], "30 appends succeeded"),
        (Fault::BlocksWithoutALock, &["concurrent_writers"], "both succeeded"),
        (Fault::IgnoresCaseInListings, &["listing"], "case-sensitive"),
        (Fault::TruncatesValues, &["limits"], "10000 bytes"),
        (Fault::OmitsAbsentKeys, &["bulk_reads"], "4 results for 5 keys"),
        (Fault::SortsBatches, &["bulk_reads"], "instead of"),
        (Fault::SilentWatch, &["notifications"], "did not yield"),
        (Fault::PanickingWatch, &["notifications"], "injected panic"),
    ];
    for (fault, rules, text) in cases {
        let backend = Faulty::with(fault);
        let error = check_backend(backend.clone(), backend).await.unwrap_err();
        let broken: Vec<_> = error.violations.iter().map(|violation| violation.rule).collect();
        assert_eq!(broken, rules, "{fault:?}: {error}");
        assert!(error.to_string().contains(text), "{fault:?}: {error}");
    }
}

#[test]
fn a_node_checks_the_keys_and_results_of_a_bulk_read() {
    let backend = Faulty::default();
    let cluster = cluster(1, backend.clone());
    let node = cluster.node(0);
    cluster.run(set(node, "a", "entry")).unwrap();
    let keys: [Arc<str>; 3] = ["suite/".repeat(20).into(), "suite/absent".into(), "suite/a".into()];
    let reads = cluster.run(node.store().get_many(&keys)).unwrap();
    assert!(matches!(reads[..], [Err(StoreError::Refused { .. }), Ok(None), Ok(Some(_))]), "{reads:?}");

    for (fault, text) in
        [(Fault::OmitsAbsentKeys, "for 2 keys"), (Fault::ZeroVersions, "version 0"), (Fault::Panics, "injected panic")]
    {
        backend.set(fault);
        let error = cluster.run(node.store().get_many(&keys)).unwrap_err();
        assert!(error.to_string().contains(text), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_suite_reports_a_conditional_delete_that_ignores_the_version() {
    let backend = Faulty::with(Fault::DeletesAnyVersion);
    let error = check_backend(backend.clone(), backend).await.unwrap_err();
    assert!(error.violations.iter().map(|violation| violation.rule).eq(["conditional_deletes"]), "{error}");
}

#[tokio::test(start_paused = true)]
async fn the_suite_reports_panics_hangs_and_clients_of_different_servers() {
    for (fault, text) in [(Fault::Panics, "`get` panicked: injected panic"), (Fault::Hangs, "`get` did not finish")] {
        let error = check_backend(Faulty::with(fault), Faulty::with(fault)).await.unwrap_err();
        assert!(error.violations[0].observed.starts_with(text), "{error}");
    }
    let error = check_backend(MemoryBackend::default(), MemoryBackend::default()).await.unwrap_err();
    assert_eq!(error.violations[0].rule, "read_after_write");
}

#[test]
fn a_custom_store_meets_the_store_contract_with_and_without_notifications() {
    for cluster in [cluster(2, MemoryBackend::default()), cluster(2, Faulty::default())] {
        cluster.run(store_suite::run_linearizable_with(cluster.node(0).store(), cluster.node(1).store(), false));
    }
}

#[test]
fn notifications_deliver_a_change_before_the_next_poll_even_after_an_outage() {
    let backend = MemoryBackend::default();
    let cluster = cluster(1, backend.clone());
    let node = cluster.node(0);
    cluster.run(async {
        let mut watch = node.store().watch_key("suite/key");
        watch.next().await.unwrap();
        backend.set_available(false);
        assert!(!watch.next().await.unwrap().fresh);
        backend.set_available(true);
        assert!(watch.next().await.unwrap().fresh);
        tokio::time::sleep(10 * SECOND).await;
        for entry in ["a", "b", "c"] {
            set(node, "key", entry).await.unwrap();
            tokio::time::timeout(SECOND / 10, watch.next()).await.expect("a notification");
        }
    });
}

#[test]
fn faulty_notifications_leave_polling_intact() {
    for fault in [Fault::SilentWatch, Fault::PanickingWatch, Fault::FloodingWatch] {
        let mut cluster = cluster(2, Faulty::with(fault));
        cluster.leave(1);
        cluster.advance(2 * SECOND);
        assert_eq!(cluster.node(0).ring(RING).unwrap().snapshot().instances().len(), 1, "{fault:?}");
    }
}

#[test]
fn a_failing_backend_gives_errors_and_a_problem_while_lookups_continue() {
    let backend = Faulty::default();
    let cluster = cluster(3, backend.clone());
    cluster.run(set(cluster.node(0), "key", "before")).unwrap();
    for (fault, text) in [
        (Fault::Panics, "custom is not available: the backend panicked in `get`: injected panic"),
        (Fault::Hangs, "custom did not answer within"),
        (Fault::ZeroVersions, "`get` returned version 0"),
        (Fault::CorruptValues, "does not decode"),
        (Fault::RepeatsTheExpectedVersion, "which is not above"),
        (Fault::Refuses, "custom refused write of key \"suite/key\": read-only account"),
    ] {
        backend.set(fault);
        let error = cluster.run(set(cluster.node(0), "key", "during")).unwrap_err().to_string();
        assert!(error.contains(text), "{fault:?}: {error}");
        // Lookups must keep working for 90 s, which is longer than the heartbeat timeout.
        for _ in 0..90 {
            cluster.advance(SECOND);
            assert!(cluster.nodes().all(|node| owners(node) == 3), "{fault:?}");
        }
        let writes_only = matches!(fault, Fault::RepeatsTheExpectedVersion | Fault::Refuses);
        let code = if writes_only { "primary_refuses_writes" } else { "store_lost" };
        for node in cluster.nodes() {
            assert!(problem(node, code).is_some(), "{fault:?}: {:?}", node.problems());
            assert!(node.actors().iter().all(|actor| actor.total_restarts() == 0), "{fault:?}");
        }
        backend.set(Fault::None);
        cluster.until("the problems clear", || cluster.nodes().all(|node| node.problems().is_empty()));
        cluster.complete();
    }
}

#[test]
fn lookups_keep_their_owners_when_the_server_restarts_empty() {
    let backend = Faulty::default();
    let cluster = cluster(3, backend.clone());
    backend.set(Fault::Panics);
    cluster.advance(2 * SECOND);
    backend.values.lock().clear();
    backend.set(Fault::None);
    for _ in 0..300 {
        cluster.advance(SECOND / 10);
        assert!(cluster.nodes().all(|node| owners(node) == 3));
    }
}

#[test]
fn limits_and_listings_are_checked() {
    let backend = Faulty::default();
    let cluster = cluster(1, backend.clone());
    let node = cluster.node(0);
    let long_key = cluster.run(set(node, &"k".repeat(100), "entry"));
    assert!(matches!(long_key, Err(StoreError::Refused { .. })), "{long_key:?}");
    assert!(node.store().refuses_key(&"k".repeat(101)).is_some());
    assert!(node.store().refuses_key(&"k".repeat(100)).is_none());
    let large_value = cluster.run(set(node, "key", &"e".repeat(20_000)));
    assert!(matches!(large_value, Err(StoreError::TooLarge { limit: 20_000, .. })), "{large_value:?}");
    assert!(cluster.run(node.store().list("suite/")).unwrap().is_empty());
    backend.set(Fault::ForeignKeys);
    let error = cluster.run(node.store().list("suite/")).unwrap_err().to_string();
    assert!(error.contains("for prefix \"suite/\""), "{error}");
}

#[test]
fn a_watch_keeps_its_entries_when_the_server_is_restored_from_a_backup() {
    let backend = Faulty::default();
    let cluster = cluster(1, backend.clone());
    let node = cluster.node(0);
    cluster.run(async {
        set(node, "key", "old").await.unwrap();
        let backup = backend.values.lock().clone();
        set(node, "key", "new").await.unwrap();
        let mut watch = node.store().watch_key("suite/key");
        let before = watch.next().await.unwrap().entry.unwrap();
        *backend.values.lock() = backup;
        tokio::time::sleep(2 * SECOND).await;
        let after = watch.next().now_or_never().flatten().unwrap().entry.unwrap();
        assert!(after.version > before.version);
        assert!(after.value.downcast_ref::<store_suite::Map>().unwrap().get("new").is_some());
        assert!(node.store().retains_lost_data("suite/key"));
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backend_that_blocks_its_thread_stalls_neither_the_node_nor_its_shutdown() {
    let backend = Faulty::default();
    let mut config = fleet::config(1);
    config.kv.set_store("custom".parse::<StoreName>().unwrap());
    config.rings[0].replication_factor = 1;
    let node = Node::builder(config).backend("custom", backend.clone()).start().await.unwrap();
    node.rings()[0].wait_for_instances(1).await.unwrap();

    backend.set(Fault::BlocksItsThread);
    let error = node.store().get(RING_KEY).await.unwrap_err().to_string();
    assert!(error.contains("custom did not answer within"), "{error}");
    wait_for_problem(&node, "store_lost").await;
    assert_eq!(owners(&node), 1);
    backend.set(Fault::None);
    wait_until_cleared(&node, "store_lost").await;

    backend.set(Fault::BlocksItsThread);
    node.store().get(RING_KEY).await.unwrap_err();
    tokio::time::timeout(fleet::WAIT_TIMEOUT, node.stop()).await.expect("the node should stop");
    backend.set(Fault::None);
}
