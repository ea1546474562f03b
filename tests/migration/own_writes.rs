//! A node's reads of a value that it is writing during a flip, in virtual time.

use std::time::Duration;

use annulus::config::StoreName;
use annulus::kv::LwwMap;
use annulus::stores::backend::{Backend, BackendFuture, Capabilities, Consistency, Versioned};
use annulus::testing::{Cluster, MemoryBackend};
use annulus_testkit::cluster::runtime_file::RuntimeFile;

const PREFIX: &str = "counts/";

/// Applies a write under [`PREFIX`] at once, and delays its response.
struct LateResponses {
    store: MemoryBackend,
    delay: Duration,
}

impl Backend for LateResponses {
    fn capabilities(&self) -> Capabilities {
        self.store.capabilities()
    }

    fn get<'a>(&'a self, key: &'a str, consistency: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        self.store.get(key, consistency)
    }

    fn list<'a>(&'a self, prefix: &'a str, consistency: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        self.store.list(prefix, consistency)
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        Box::pin(async move {
            let response = self.store.write(key, value, expected).await;
            if key.starts_with(PREFIX) {
                tokio::time::sleep(self.delay).await;
            }
            response
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        self.store.delete(key)
    }

    fn delete_if<'a>(&'a self, key: &'a str, version: u64) -> BackendFuture<'a, bool> {
        self.store.delete_if(key, version)
    }
}

#[test]
fn a_write_that_the_node_has_read_stays_visible_if_the_flip_precedes_its_acknowledgement() {
    for new in ["memberlist", "new"] {
        let new: StoreName = new.parse().unwrap();
        let runtime = RuntimeFile::new("multi_kv_config: { mirror_enabled: true }");
        let path = runtime.path();
        let cluster = Cluster::builder(1)
            .backend("old", LateResponses { store: MemoryBackend::default(), delay: Duration::from_secs(1) })
            .backend("new", MemoryBackend::default())
            .configure(move |_, config| {
                config.kv.set_multi("old".parse::<StoreName>().unwrap(), new);
                config.runtime_config.file = vec![path.clone()];
                config.runtime_config.period = Duration::from_millis(100);
            })
            .build_with(|_, node| node.values::<LwwMap<u32>>(PREFIX))
            .start();
        let node = cluster.node(0);
        let write = |number: u32| {
            let node = node.clone();
            cluster.spawn(0, async move {
                let insert = |map: &mut LwwMap<u32>| {
                    map.insert(node.now(), "own", number);
                    Ok::<(), String>(())
                };
                node.kv(PREFIX).update("a", insert).await.unwrap();
            })
        };
        let read = || cluster.run(node.kv::<LwwMap<u32>>(PREFIX).get("a")).unwrap().unwrap().get("own").copied();
        cluster.run(write(8)).unwrap();
        cluster.advance(Duration::from_secs(30));
        cluster.until("the gates are open", || node.preflight().unwrap().safe);

        let writing = write(9);
        cluster.advance(Duration::from_millis(10));
        assert_eq!(read(), Some(9));

        runtime.write(&format!("multi_kv_config: {{ mirror_enabled: true, primary: {new} }}"));
        cluster.until("the node has flipped", || node.primary_store() == new);
        assert!(!writing.is_finished());
        assert_eq!(read(), Some(9), "after the flip to {new}");
        cluster.run(writing).unwrap();
    }
}
