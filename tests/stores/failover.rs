//! Checks that a backend leaves a server that hangs or was demoted, while the rest of its cluster works.

use std::time::Duration;

use annulus::sharding::{OwnedShard, Sharding};
use annulus::stores::backend::{Backend, Consistency};
use annulus::stores::consul::{ConsulBackend, ConsulOptions};
use annulus::stores::etcd::{EtcdBackend, EtcdOptions};
use annulus_testkit::cluster::fleet::{Fleet, until};
use annulus_testkit::faults::relay::{Relay, RelayMode};
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::Etcd;
use annulus_testkit::servers::postgres::Postgres;
use annulus_testkit::servers::redis::Redis;
use futures_util::future::try_join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::timeout;

/// The request timeout of the shortest lease.
const SHORTEST_TIMEOUT: Duration = Duration::from_millis(250);

/// Abandons one write to a hung server, and expects the next to succeed. A client never retries a write by itself.
async fn assert_fails_over(backend: &impl Backend) {
    timeout(SHORTEST_TIMEOUT, backend.write("abandoned", Vec::new(), None)).await.unwrap_err();
    assert!(backend.write("next", Vec::new(), None).await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_outlives_one_hung_member_of_three_in_etcd() {
    const LEASE: Duration = Duration::from_secs(8);
    let Some(members) = Etcd::start_cluster() else { return };
    let endpoints: Vec<_> = members.iter().map(Etcd::host).collect();
    let connect = || EtcdBackend::new(EtcdOptions { endpoints: endpoints.clone(), ..EtcdOptions::default() }).unwrap();
    let fleet = Fleet::start(1, |_, _| {}).await;
    let (started, mut runs) = tokio::sync::mpsc::unbounded_channel();
    let run = move |shard: OwnedShard| {
        let _ = started.send(shard.clone());
        std::future::ready(Ok::<_, String>(((), async move { _ = shard.stopping().await })))
    };
    let builder = Sharding::builder(&fleet.nodes[0].rings()[0], "jobs", 1).leases(connect(), LEASE);
    let _table = builder.start_with(run).await.unwrap();
    until("the shard starts", async || !runs.is_empty()).await;
    let shard = runs.recv().await.unwrap();

    members[0].pause();
    fleet.poll_for(LEASE, |_| assert!(shard.is_held(), "the lease lapsed despite a quorum")).await;
    assert_fails_over(&connect()).await;
    fleet.stop().await;
}

#[tokio::test]
async fn one_abandoned_request_ends_all_connections_to_a_hung_consul() {
    let Some(consul) = Consul::start() else { return };
    let server = Relay::start(consul.addr()).await;
    let balancer = Relay::start(server.host().parse().unwrap()).await;
    let backend = ConsulBackend::new(ConsulOptions { host: balancer.host(), ..ConsulOptions::default() }).unwrap();
    try_join_all((0..8).map(|_| backend.get("key", Consistency::Linearizable))).await.unwrap();
    assert!(server.connections() > 1);

    server.set(RelayMode::Stuck);
    balancer.redirect(consul.addr());
    assert_fails_over(&backend).await;
}

#[tokio::test]
async fn a_client_leaves_a_consul_server_that_is_at_its_rate_limit() {
    let Some(consul) = Consul::start() else { return };
    let limited = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let balancer = Relay::start(limited.local_addr().unwrap()).await;
    tokio::spawn(async move {
        let (mut client, _) = limited.accept().await.unwrap();
        while client.read(&mut [0; 4096]).await.is_ok_and(|length| length > 0) {
            client.write_all(b"HTTP/1.1 429 Too Many Requests\r\nContent-Length: 0\r\n\r\n").await.unwrap();
        }
    });
    let backend = ConsulBackend::new(ConsulOptions { host: balancer.host(), ..ConsulOptions::default() }).unwrap();

    let error = backend.get("key", Consistency::Stale).await.unwrap_err();
    assert!(error.to_string().contains("429"), "{error}");
    balancer.redirect(consul.addr());
    backend.get("key", Consistency::Stale).await.unwrap();
}

#[cfg(feature = "slow")]
mod slow {
    use backend_postgres::PostgresBackend;
    use backend_redis::RedisBackend;

    use super::*;

    #[tokio::test]
    async fn redis_clients_leave_a_demoted_primary() {
        let (Some(old), Some(new)) = (Redis::start().await, Redis::start().await) else { return };
        let balancer = Relay::start(old.addr()).await;
        let clients = [(); 4].map(|()| RedisBackend::new(&format!("redis://{}", balancer.host())).unwrap());
        try_join_all(clients.iter().map(|client| client.get("key", Consistency::Leader))).await.unwrap();
        let [writer, reader, lister, deleter] = clients;

        // Replication is broken, so the old primary never receives the key.
        let replication = Relay::start(new.addr()).await;
        replication.set(RelayMode::Closed);
        old.demote(replication.host().parse().unwrap());
        balancer.redirect(new.addr());

        writer.write("key", Vec::new(), None).await.unwrap_err();
        assert!(writer.write("key", Vec::new(), None).await.unwrap().is_some());
        reader.get("key", Consistency::Leader).await.unwrap_err();
        assert!(reader.get("key", Consistency::Leader).await.unwrap().is_some());
        lister.list("", Consistency::Leader).await.unwrap_err();
        assert_eq!(lister.list("", Consistency::Leader).await.unwrap().len(), 1);
        deleter.delete("key").await.unwrap_err();
        deleter.delete("key").await.unwrap();
    }

    #[tokio::test]
    async fn postgres_clients_refuse_a_server_that_is_read_only_like_a_standby() {
        let Some(postgres) = Postgres::start().await else { return };
        PostgresBackend::new(&postgres.url()).unwrap().get("key", Consistency::Linearizable).await.unwrap();
        let url = format!("{}?options=-c%20default_transaction_read_only%3Don", postgres.url());
        let error = PostgresBackend::new(&url).unwrap().get("key", Consistency::Linearizable).await.unwrap_err();
        assert!(format!("{error:?}").contains("does not allow writes"), "{error:?}");
    }
}
