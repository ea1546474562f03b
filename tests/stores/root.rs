//! `kv.root` keeps all keys of a cluster apart from other clusters in the same store.

use std::sync::Arc;
use std::time::Duration;

use annulus::Node;
use annulus::config::{Config, ConfigError};
use annulus::kv::{StoreError, StoreKind, Value};
use annulus::sharding::{LeaseStore, Sharding};
use annulus::stores::backend::{Backend as _, Consistency};
use annulus::testing::{Cluster, MemoryBackend, RING};
use annulus_testkit::checks::store_suite::{self, Map};
use annulus_testkit::cluster::fleet::Fleet;
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::Etcd;

fn load(settings: &str) -> Result<Config, ConfigError> {
    let loader = settings.split(' ').fold(Config::loader().set("node.id=n1"), |loader, setting| loader.set(setting));
    loader.load().map(|loaded| loaded.config)
}

#[test]
fn a_root_that_overlaps_other_keys_or_cannot_be_stored_is_refused() {
    for root in ["prod", "/", "annulus/", "annulus/kv/a/", "/prod/", "a/../", "a//", "a\tb/", "${CLUSTER}/"] {
        let error = load(&format!("kv.store=consul kv.root={root}")).unwrap_err().to_string();
        assert!(error.contains("kv.root: "), "{root}: {error}");
    }
    load("kv.store=consul kv.root=annulus/prod/").unwrap();
    load("kv.store=etcd kv.etcd.endpoints=etcd:2379 kv.root=/prod/").unwrap();
}

#[test]
fn the_check_warns_of_incomplete_separation_but_a_running_node_does_not() {
    for (settings, expected) in [
        ("kv.store=consul kv.prefix=a/", &["kv.prefix"][..]),
        ("kv.store=multi kv.prefix=a/", &["kv.prefix"]),
        ("kv.store=consul kv.prefix=a/ kv.root=a/", &[]),
        ("kv.store=consul", &[]),
        ("kv.prefix=a/", &[]),
        ("kv.root=a/", &["kv.root"]),
        ("kv.root=a/ memberlist.cluster_label=a", &[]),
    ] {
        let config = load(settings).unwrap();
        let added = Node::check(&config).warnings.into_iter().filter(|warning| !config.warnings().contains(warning));
        assert_eq!(added.map(|warning| warning.key).collect::<Vec<_>>(), expected, "{settings}");
    }
}

/// Runs the store suite in three clusters that use the same keys in one store. The first cluster has no root.
async fn three_clusters(select_store: impl Fn(&mut Config) + Send + Sync + 'static) -> Fleet {
    let mut fleet = Fleet::empty(move |number, config| {
        select_store(config);
        ["", "a/", "ab/"][number - 1].clone_into(&mut config.kv.root);
    });
    for number in 1..=3 {
        let node = fleet.builder(number).start().await.unwrap();
        node.codecs().register("suite/", Arc::new(Map::codec()));
        assert_eq!(node.store().list_latest("suite/").await.unwrap(), [""; 0]);
        store_suite::run_linearizable_with(node.store(), node.store(), node.primary_store() == StoreKind::InMemory)
            .await;
        fleet.nodes.push(node);
    }
    let store = fleet.nodes[1].store();
    assert!(
        matches!(store.join("a/b", Value::new(Map::new())).await, Err(StoreError::NoCodec { key }) if key == "a/b")
    );
    // Consul would resolve `..`, so that key is refused there. Other stores treat it as an ordinary name.
    let _ = store.delete("../suite/count").await;
    store.delete("suite/count").await.unwrap();
    for (node, exists) in fleet.nodes.iter().zip([true, false, true]) {
        assert_eq!(node.store().get_latest("suite/count").await.unwrap().is_some(), exists, "{}", node.id());
    }
    fleet
}

/// Starts a singleton on one node, and lets it settle. Returns the message if the node refuses.
fn start_singleton(cluster: &Cluster, number: usize, leases: LeaseStore) -> Result<(), String> {
    let ring = cluster.node(number).ring(RING).unwrap();
    let start = async move { Sharding::singleton(&ring, "job", leases, |_| std::future::pending()).await };
    let started = cluster.run(cluster.spawn(number, start)).unwrap();
    cluster.advance(Duration::from_secs(10));
    started.map(drop).map_err(|error| error.to_string())
}

#[test]
fn rings_claims_leases_and_sessions_are_under_the_root_in_a_custom_store() {
    let store = MemoryBackend::default();
    let builder = Cluster::builder(2).backend("central", store.clone());
    let cluster = builder.configure(|_, config| config.kv.root = "a/".to_owned()).start();
    start_singleton(&cluster, 0, LeaseStore::node()).unwrap();
    start_singleton(&cluster, 1, store.clone().into()).unwrap();
    let keys = cluster.run(store.list("", Consistency::Linearizable)).unwrap();
    // The ring, the claims, the lease table and two sessions.
    assert!(keys.len() == 5 && keys.iter().all(|(key, _)| key.starts_with("a/collectors/ring")), "{keys:?}");
}

#[test]
fn gossip_ignores_the_root_and_a_node_with_another_root_refuses_leases() {
    let store = MemoryBackend::default();
    let cluster = Cluster::builder(2).configure(|number, config| config.kv.root = format!("{number}/")).start();
    cluster.complete();
    start_singleton(&cluster, 0, store.clone().into()).unwrap();
    let refusal = start_singleton(&cluster, 1, store.into()).unwrap_err();
    assert!(refusal.contains("kv.root"), "{refusal}");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn roots_separate_clusters_in_memory() {
        let fleet = three_clusters(|config| config.kv.store = StoreKind::InMemory).await;
        assert!(fleet.memory.bytes("suite/count").is_some() && fleet.memory.bytes("ab/suite/count").is_some());
        fleet.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn roots_separate_clusters_in_consul() {
        let Some(consul) = Consul::start() else { return };
        let host = consul.host();
        let fleet = three_clusters(move |config| {
            config.kv.store = StoreKind::Consul;
            config.kv.consul.host.clone_from(&host);
            config.kv.consul.watch_rate_limit = 0.0;
        });
        fleet.await.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn roots_separate_clusters_in_etcd() {
        let Some(etcd) = Etcd::start() else { return };
        let host = etcd.host();
        let fleet = three_clusters(move |config| {
            config.kv.store = StoreKind::Etcd;
            config.kv.etcd.endpoints = vec![host.clone()];
        });
        fleet.await.stop().await;
    }
}
