//! Checks problems and lookups while a store serves reads but refuses writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use annulus::Operation;
use annulus::kv::StoreName;
use annulus::sharding::Sharding;
use annulus::stores::backend::{Backend, BackendFuture, Capabilities, Consistency, Notifications, Refusal, Versioned};
use annulus::testing::{Cluster, MemoryBackend, RING};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Default)]
struct Fillable {
    data: MemoryBackend,
    is_full: Arc<AtomicBool>,
    /// Whether the server reports that it is full to clients that do not write.
    reports: bool,
}

impl Backend for Fillable {
    fn capabilities(&self) -> Capabilities {
        self.data.capabilities()
    }

    fn get<'a>(&'a self, key: &'a str, consistency: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        self.data.get(key, consistency)
    }

    fn list<'a>(&'a self, prefix: &'a str, consistency: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        self.data.list(prefix, consistency)
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        Box::pin(async move {
            if self.is_full.load(Ordering::Relaxed) {
                return Err(Refusal("the store is full".to_owned()).into());
            }
            self.data.write(key, value, expected).await
        })
    }

    fn refuses_writes(&self) -> BackendFuture<'_, Option<String>> {
        let is_reported = self.reports && self.is_full.load(Ordering::Relaxed);
        Box::pin(async move { Ok(is_reported.then(|| "the disk is full".to_owned())) })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        self.data.delete(key)
    }

    fn delete_if<'a>(&'a self, key: &'a str, version: u64) -> BackendFuture<'a, bool> {
        self.data.delete_if(key, version)
    }

    fn watch<'a>(&'a self, prefix: &'a str) -> BackendFuture<'a, Option<Notifications>> {
        self.data.watch(prefix)
    }
}

/// Starts two nodes with their ring in `names`, and a shard table with its leases in `store`.
fn start(store: &Fillable, names: &'static [&'static str]) -> Cluster {
    let builder = Cluster::builder(2).backend("full", store.clone()).backend("other", MemoryBackend::default());
    let builder = builder.configure(move |_, config| {
        if let [primary, secondary] = names {
            config.kv.set_multi(primary.parse::<StoreName>().unwrap(), secondary.parse::<StoreName>().unwrap());
            config.kv.multi.mirror_enabled = true;
        }
    });
    let cluster = builder.start();
    for number in 0..2 {
        let table = Sharding::builder(&cluster.node(number).ring(RING).unwrap(), "table", 4);
        let table = table.leases(store.clone(), 10 * SECOND).start(|shard| async move { _ = shard.stopping().await });
        cluster.run(cluster.spawn(number, table)).unwrap().unwrap();
    }
    cluster.advance(30 * SECOND);
    cluster
}

/// Returns the age of each of the first node's problems in milliseconds, by code and subject.
fn ages(cluster: &Cluster) -> BTreeMap<(String, String), u64> {
    let problems = cluster.run(async { cluster.node(0).problems() });
    problems.into_iter().map(|problem| ((problem.code.into_owned(), problem.subject), problem.for_ms)).collect()
}

/// Starts a reader, which is node 0, and three instances.
fn with_reader(store: &Fillable, is_migrating: bool) -> Cluster {
    let builder = Cluster::builder(4).backend("full", store.clone()).configure(move |number, config| {
        config.rings[0].join = number > 0;
        config.kv.root = "team/".into();
        if is_migrating {
            let [old, new] = ["full", "memberlist"].map(|name| name.parse::<StoreName>().unwrap());
            config.kv.set_multi(old, new);
        }
    });
    let cluster = builder.start();
    cluster.advance(100 * SECOND);
    cluster
}

fn can_look_up(cluster: &Cluster) -> bool {
    cluster.node(0).ring(RING).unwrap().get(7, Operation::Write).is_ok()
}

fn problem_texts(cluster: &Cluster) -> String {
    cluster.run(async { cluster.node(0).problems() }).iter().map(ToString::to_string).collect()
}

#[test]
fn a_reader_suspects_the_store_when_all_heartbeats_stop_together() {
    let store = Fillable::default();
    let mut cluster = with_reader(&store, false);
    store.is_full.store(true, Ordering::Relaxed);
    for _ in 0..200 {
        cluster.advance(SECOND);
        assert!(!problem_texts(&cluster).contains("forget"), "{}", problem_texts(&cluster));
    }
    assert!(problem_texts(&cluster).contains("the store may be at fault"), "{}", problem_texts(&cluster));

    store.is_full.store(false, Ordering::Relaxed);
    cluster.until("the problem is cleared", || problem_texts(&cluster).is_empty());
    cluster.kill(3);
    cluster.until("a single death is not blamed on the store", || problem_texts(&cluster).contains("forget"));
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn problems_keep_their_age_until_the_store_accepts_writes() {
        let cases: [(&'static [&'static str], &str); 3] = [
            (&["full"], "primary_refuses_writes"),
            (&["full", "other"], "primary_refuses_writes"),
            (&["other", "full"], "mirror_behind"),
        ];
        for (names, code) in cases {
            let store = Fillable::default();
            let cluster = start(&store, names);
            let reported = || [code, "sharding_degraded"].map(|code| ages(&cluster).keys().any(|(one, _)| one == code));
            assert_eq!(reported(), [false; 2], "{names:?}");

            store.is_full.store(true, Ordering::Relaxed);
            for _ in 0..180 {
                let before = ages(&cluster);
                cluster.advance(SECOND);
                let after = ages(&cluster);
                for (problem, age) in before {
                    let has_aged = after.get(&problem).is_some_and(|later| *later >= age + 1000);
                    assert!(has_aged, "{names:?}: {problem:?} was cleared after {age} ms: {after:?}");
                }
            }
            assert_eq!(reported(), [true; 2], "{names:?}");

            store.is_full.store(false, Ordering::Relaxed);
            cluster.until("the problems are cleared", || reported() == [false; 2]);
        }
    }

    #[test]
    fn a_reader_keeps_its_ring_while_the_store_reports_that_it_is_full() {
        for is_migrating in [false, true] {
            let store = Fillable { reports: true, ..Fillable::default() };
            let mut cluster = with_reader(&store, is_migrating);
            for is_full in [true, false, true, false] {
                store.is_full.store(is_full, Ordering::Relaxed);
                for second in 0..200 {
                    cluster.advance(SECOND);
                    let text = problem_texts(&cluster);
                    assert!(can_look_up(&cluster) && !text.contains("dead"), "after {second} s: {text}");
                    assert!(second < 30 || text.contains("the disk is full") == is_full, "after {second} s: {text}");
                }
            }
            // Real deaths are still detected, and a later refusal does not undo them.
            (1..4).for_each(|number| cluster.kill(number));
            for is_full in [false, true] {
                store.is_full.store(is_full, Ordering::Relaxed);
                cluster.advance(100 * SECOND);
                assert!(!can_look_up(&cluster), "{}", problem_texts(&cluster));
            }
        }
    }
}
