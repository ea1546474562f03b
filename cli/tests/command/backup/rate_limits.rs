//! Exports, imports and recursive deletes finish beside a store that rejects part of their requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use annulus::Config;
use annulus::config::StoreKind;
use annulus::kv::LwwMap;
use annulus::stores::backend::{Backend, BackendFuture, Batch, Capabilities, Consistency, Versioned};
use annulus::testing::MemoryBackend;
use annulus_testkit::servers::consul::Consul;

use super::application::{Application, with_types};
use super::{name, single};

/// Rejects the first read, bulk read, listing, write or delete after each call of `overload`, and counts the reads.
#[derive(Clone, Default)]
struct Overloaded {
    store: MemoryBackend,
    /// The kinds of request that were rejected already.
    rejected: Arc<std::sync::Mutex<Vec<&'static str>>>,
    reads: Arc<AtomicUsize>,
    /// Whether the next write of a value fails after it was applied.
    loses_response: Arc<AtomicBool>,
}

impl Overloaded {
    /// Returns the number of reads of values since the last call.
    fn overload(&self) -> usize {
        self.rejected.lock().unwrap().clear();
        self.reads.swap(0, Ordering::Relaxed)
    }

    fn admit<'a, T: 'a>(&self, kind: &'static str, request: BackendFuture<'a, T>) -> BackendFuture<'a, T> {
        let mut rejected = self.rejected.lock().unwrap();
        if rejected.contains(&kind) {
            return request;
        }
        rejected.push(kind);
        Box::pin(async { Err("too many requests".into()) })
    }
}

impl Backend for Overloaded {
    fn capabilities(&self) -> Capabilities {
        self.store.capabilities()
    }

    fn get<'a>(&'a self, key: &'a str, consistency: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        self.reads.fetch_add(key.starts_with("map/").into(), Ordering::Relaxed);
        self.admit("get", self.store.get(key, consistency))
    }

    fn get_many<'a>(&'a self, keys: &'a [&'a str], consistency: Consistency) -> BackendFuture<'a, Batch> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.admit("get_many", self.store.get_many(keys, consistency))
    }

    fn list<'a>(&'a self, prefix: &'a str, consistency: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        self.admit("list", self.store.list(prefix, consistency))
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        let write = async move {
            let version = self.store.write(key, value, expected).await?;
            let is_lost = key.starts_with("map/") && self.loses_response.swap(false, Ordering::Relaxed);
            if is_lost { Err("connection reset".into()) } else { Ok(version) }
        };
        self.admit("write", Box::pin(write))
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        self.admit("delete", self.store.delete(key))
    }
}

async fn backup_of(keys: usize) -> String {
    let app = single(with_types).await;
    for key in 0..keys {
        app.update(&format!("map/{key}"), |map: &mut LwwMap<f64>| map.insert(app.node.now(), "x", 1.0)).await;
    }
    app.export()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_read_in_batches_and_repeat_rejected_requests() {
    let backup = backup_of(200).await;
    let server = Overloaded::default();
    let configure = |config: &mut Config| config.kv = Config::builder("a").store(name("old")).build().unwrap().kv;
    let app = Application::start("a", configure, |builder| with_types(builder).backend("old", server.clone())).await;

    server.overload();
    app.import(&backup, "--dry-run", 0, &["200 keys would be added"]);
    assert!(server.overload() < 10);
    app.import(&backup, "", 0, &["200 keys added"]);
    server.overload();
    assert_eq!(app.export(), backup);
    assert!(server.overload() < 10);
    app.run("kv delete --recurse map/", 0, &["200 keys deleted"]);
    assert_eq!(server.store.list("map/", Consistency::Leader).await.unwrap(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_a_failed_attempt_has_written_is_not_counted_as_unchanged() {
    let server = Overloaded::default();
    let configure = |config: &mut Config| config.kv = Config::builder("a").store(name("old")).build().unwrap().kv;
    let app = Application::start("a", configure, |builder| with_types(builder).backend("old", server.clone())).await;

    for (flags, outcome) in [("", "1 key added"), ("--overwrite", "1 replaced"), ("--merge", "1 merged")] {
        // Each backup has a later timestamp than the one before.
        let backup = backup_of(1).await;
        server.loses_response.store(true, Ordering::Relaxed);
        app.import(&backup, flags, 0, &[outcome, "0 unchanged"]);
        assert!(!server.loses_response.load(Ordering::Relaxed));
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn commands_finish_beside_a_consul_that_allows_fifty_requests_a_second() {
        let backup = backup_of(200).await;
        for store in [StoreKind::Consul, StoreKind::Multi] {
            let Some(consul) = Consul::start_with(&["limits { rpc_rate = 50, rpc_max_burst = 50 }".to_owned()]) else {
                return;
            };
            let configure = |config: &mut Config| {
                config.kv.store = store;
                config.kv.consul.host = consul.host();
                if store == StoreKind::Multi {
                    config.kv.multi.primary = StoreKind::Consul;
                    config.kv.multi.secondary = StoreKind::Memberlist;
                }
            };
            let app = Application::start("a", configure, with_types).await;

            app.import(&backup, "", 0, &["200 keys added"]);
            assert_eq!(app.export(), backup);
            app.run("kv delete --recurse map/", 0, &["200 keys deleted"]);
            app.run("kv export", 0, &["exported 0 keys"]);
        }
    }
}
