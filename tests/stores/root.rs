//! `kv.root` keeps all keys of a cluster apart from other clusters in the same store.

use std::sync::Arc;
use std::time::Duration;

use annulus::Node;
use annulus::config::{Config, ConfigError, StoreName};
use annulus::http::Method;
use annulus::kv::{StoreError, StoreKind, Value};
use annulus::sharding::{LeaseStore, Sharding};
use annulus::stores::backend::{Backend as _, Consistency};
use annulus::testing::{Cluster, MemoryBackend, RING};
use annulus_testkit::api_request;
use annulus_testkit::checks::store_suite::{self, Map};
use annulus_testkit::cluster::fleet::{Fleet, MIRROR, RuntimeFile};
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
        ("kv.store=consul kv.prefix=a/", &[][..]),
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

const LIMITS: &str = "/api/v1/kv/annulus/kv/limits";

fn cluster_in(store: &MemoryBackend, configure: impl Fn(&mut Config) + Send + Sync + 'static) -> Cluster {
    let configure = move |_, config: &mut Config| {
        config.rings[0].replication_factor = 1;
        configure(config);
    };
    Cluster::builder(1).backend("central", store.clone()).configure(configure).start()
}

fn request(cluster: &Cluster, method: Method, target: &str, body: &str) -> (u16, String) {
    cluster.run(api_request(cluster.node(0), method, target, body))
}

#[test]
fn a_cluster_with_its_own_prefix_uses_values_only_once_it_has_chosen_a_root() {
    let store = MemoryBackend::default();
    let production = cluster_in(&store, |_| {});
    assert_eq!(request(&production, Method::PUT, LIMITS, r#"{"rate": "high"}"#).0, 200);

    let staging = cluster_in(&store, |config| config.kv.prefix = "staging/".to_owned());
    staging.complete();
    assert!(staging.node(0).problems().is_empty(), "{:?}", staging.node(0).problems());
    for (method, target) in [
        (Method::PUT, LIMITS),
        (Method::DELETE, LIMITS),
        (Method::GET, LIMITS),
        (Method::GET, &format!("{LIMITS}?watch=true")),
    ] {
        let (status, text) = request(&staging, method, target, r#"{"rate": "low"}"#);
        assert!(status == 403 && text.contains("kv.root"), "{target}: {status} {text}");
    }
    let refused = staging.run(staging.node(0).store().get("annulus/kv/limits")).unwrap_err();
    assert!(matches!(refused, StoreError::Refused { .. }), "{refused}");

    for (root, expected) in [("staging/", "high"), ("", "low")] {
        let staging = cluster_in(&store, move |config| {
            config.kv.prefix = "decided/".to_owned();
            config.set_root(root);
        });
        assert_eq!(request(&staging, Method::PUT, LIMITS, r#"{"rate": "low"}"#).0, 200);
        let stored = production.run(store.get("annulus/kv/limits", Consistency::Linearizable)).unwrap().unwrap();
        assert!(String::from_utf8_lossy(&stored.value).contains(expected), "{root:?}");
    }
}

#[tokio::test]
async fn a_program_with_values_outside_its_prefix_does_not_start_without_a_root() {
    for (settings, values, is_refused) in [
        ("kv.prefix=a/", "limits/", true),
        ("kv.prefix=", "limits/", true),
        ("kv.prefix=a/", "a/limits/", false),
        ("kv.prefix=a/ kv.root=", "limits/", false),
        ("kv.prefix=a/ kv.root=a/", "limits/", false),
        ("kv.prefix=collectors/", "limits/", false),
    ] {
        let loader = Config::loader().custom_stores(["central"]).set("node.id=n1").set("kv.store=central");
        let config = settings.split(' ').fold(loader, |loader, setting| loader.set(setting)).load().unwrap().config;
        let builder = Node::builder(config).backend("central", MemoryBackend::default());
        match builder.codec(values, Arc::new(Map::codec())).start().await {
            Ok(node) => {
                assert!(!is_refused, "{settings}");
                node.stop().await;
            }
            Err(error) => assert!(is_refused && error.to_string().contains("kv.root"), "{settings}: {error}"),
        }
    }
}

#[test]
fn a_migration_with_its_own_prefix_copies_no_values_that_may_be_foreign() {
    for has_values in [false, true] {
        let store = MemoryBackend::default();
        if has_values {
            assert_eq!(request(&cluster_in(&store, |_| {}), Method::PUT, LIMITS, r#"{"rate": 1}"#).0, 200);
        }
        let runtime = RuntimeFile::new(MIRROR);
        let path = runtime.path();
        let staging = cluster_in(&store, move |config| {
            config.kv.set_multi("central".parse::<StoreName>().unwrap(), StoreKind::Memberlist);
            config.kv.prefix = "staging/".to_owned();
            config.runtime_config.file = vec![path.clone()];
        });
        staging.advance(Duration::from_secs(120));
        let status = staging.node(0).migration().unwrap();
        assert_eq!(status.backfill.verified, !has_values, "{status:?}");
        assert_eq!(status.gates.iter().any(|gate| gate.reason.contains("kv.root")), has_values, "{status:?}");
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

#[cfg(feature = "slow")]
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
