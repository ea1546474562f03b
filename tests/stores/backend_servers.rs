//! Runs the conformance suite on real Redis, PostgreSQL, Consul and etcd servers.

use std::sync::Arc;

use annulus::Node;
use annulus::config::Config;
use annulus::kv::StoreName;
use annulus::stores::backend::{Backend, Consistency, Refusal, Versioned};
use annulus::stores::consul::{ConsulBackend, ConsulOptions};
use annulus::stores::etcd::{EtcdBackend, EtcdOptions};
use annulus::testing::check_backend;
use annulus_testkit::checks::store_suite;
use annulus_testkit::cluster::fleet::{self, until};
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::Etcd;
use annulus_testkit::servers::postgres::Postgres;
use annulus_testkit::servers::redis::Redis;

/// Runs the store contract on the stores of two nodes that use the backend.
async fn check_store<B: Backend>(connect: impl Fn() -> B) {
    let mut nodes = Vec::new();
    for number in 1..=2 {
        let mut config = fleet::config(number);
        config.kv.set_store("custom".parse::<StoreName>().unwrap());
        let builder = Node::builder(config).backend("custom", connect());
        nodes.push(builder.codec("suite/", Arc::new(store_suite::Map::codec())).start().await.unwrap());
    }
    store_suite::run_linearizable_with(nodes[0].store(), nodes[1].store(), false).await;
    for node in nodes {
        node.stop().await;
    }
}

/// Checks that a client reconnects after `restart`, and that values and the versions of deleted keys survive it.
async fn check_restart(backend: impl Backend, restart: impl Future<Output = ()>) {
    let kept = backend.write("kept", b"value".to_vec(), None).await.unwrap().unwrap();
    let deleted = backend.write("deleted", b"value".to_vec(), None).await.unwrap().unwrap();
    backend.delete("deleted").await.unwrap();
    restart.await;
    let read = || backend.get("kept", Consistency::Linearizable);
    until("the client reconnects", async || read().await.is_ok()).await;
    assert_eq!(read().await.unwrap(), Some(Versioned { value: b"value".to_vec(), version: kept }));
    assert!(backend.write("deleted", Vec::new(), None).await.unwrap().unwrap() > deleted);
}

#[tokio::test]
async fn consul_conforms() {
    let Some(consul) = Consul::start() else { return };
    let mut config = Config::default();
    config.kv.consul.host = consul.host();
    let connect = || ConsulBackend::new(ConsulOptions::from(&config.kv.consul)).unwrap();
    assert!(connect().capabilities().linearizable);
    check_backend(connect(), connect()).await.unwrap();
}

#[tokio::test]
async fn consul_reports_a_denied_write_as_an_error_and_not_as_a_conflict() {
    let Some(consul) = Consul::start_acl("d0c5f6ab-0000-4000-8000-000000000001") else { return };
    let backend = ConsulBackend::new(ConsulOptions { host: consul.host(), ..ConsulOptions::default() }).unwrap();
    let error = backend.write("key", Vec::new(), None).await.unwrap_err().to_string();
    assert!(error.contains("consul refused write") && error.contains("Permission denied"), "{error}");
}

#[cfg(feature = "slow")]
mod slow {
    use backend_postgres::PostgresBackend;
    use backend_redis::RedisBackend;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn redis_conforms_and_keeps_its_versions_across_a_crash() {
        let Some(mut redis) = Redis::start().await else { return };
        let url = redis.url();
        let connect = || RedisBackend::new(&url).unwrap();
        check_backend(connect(), connect()).await.unwrap();
        check_store(connect).await;
        check_restart(connect(), redis.restart()).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn postgres_conforms_and_keeps_its_versions_across_a_crash() {
        let Some(mut postgres) = Postgres::start().await else { return };
        let url = postgres.url();
        let connect = || PostgresBackend::new(&url).unwrap();
        check_backend(connect(), connect()).await.unwrap();
        check_store(connect).await;
        assert!(connect().write("a\0b", Vec::new(), None).await.unwrap_err().is::<Refusal>());
        check_restart(connect(), postgres.restart()).await;
    }

    #[tokio::test]
    async fn etcd_conforms() {
        let Some(etcd) = Etcd::start() else { return };
        let mut config = Config::default();
        config.kv.etcd.endpoints = vec![etcd.host()];
        let connect = || EtcdBackend::new(EtcdOptions::from(&config.kv.etcd)).unwrap();
        assert!(connect().capabilities().linearizable);
        check_backend(connect(), connect()).await.unwrap();
    }
}
