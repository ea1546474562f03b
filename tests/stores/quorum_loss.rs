//! Checks that a node that only reads a ring keeps serving lookups when its store loses the leader or resets streams.

use std::time::Duration;

use annulus::config::StoreKind;
use annulus::{Config, Node, Operation, key_hash};
use annulus_testkit::PortLease;
use annulus_testkit::cluster::fleet::{Fleet, RING, RING_KEY, config, is_complete, until, until_with_state};
use annulus_testkit::faults::proxy::{Fault, FaultProxy};
use annulus_testkit::faults::relay::Relay;
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::{Etcd, VERSIONS};
use serde_json::json;

const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(8);

/// Starts one instance and a node that only reads the ring. `store` receives the node number: 1 or 2.
async fn instance_and_reader(store: impl Fn(usize, &mut Config) + Send + Sync + 'static) -> (Fleet, Node) {
    let mut fleet = Fleet::empty(move |number, config| {
        config.rings[0].replication_factor = 1;
        config.rings[0].heartbeat_timeout = HEARTBEAT_TIMEOUT;
        config.rings[0].join = number == 1;
        store(number, config);
    });
    fleet.add(1).await;
    let reader = fleet.add(2).await;
    until("the reader sees the instance", async || is_complete(&reader, 1)).await;
    (fleet, reader)
}

fn outage(node: &Node) -> Option<String> {
    node.problems().iter().find(|problem| problem.code == "store_lost").map(|problem| problem.text.clone())
}

/// Asserts that lookups work for longer than the heartbeat timeout, and that the reader reports the cause.
async fn assert_survives_outage(fleet: &Fleet, reader: &Node) {
    let lookup = |_: &Node| drop(reader.ring(RING).unwrap().get(key_hash("any"), Operation::Write).unwrap());
    fleet.poll_for(HEARTBEAT_TIMEOUT + Duration::from_secs(1), lookup).await;
    let has_cause = async || outage(reader).is_some_and(|text| text.contains("no leader"));
    until_with_state("the reader reports the missing leader", || outage(reader), has_cause).await;
}

/// Returns a fault that repeats Consul's current response for the ring, as a server without a leader does.
async fn leaderless(consul: &Consul, last_contact_ms: u64) -> Fault {
    let client = annulus_testkit::http_client().build().unwrap();
    let response = client.get(format!("http://{}/v1/kv/{RING_KEY}", consul.host())).send().await.unwrap();
    let index = response.headers()["x-consul-index"].to_str().unwrap();
    let headers = format!(
        "X-Consul-Index: {index}\r\nX-Consul-KnownLeader: false\r\nX-Consul-LastContact: {last_contact_ms}\r\n"
    );
    Fault::Answer { method: "GET", status: "200 OK", headers, body: response.text().await.unwrap() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consul_without_a_leader_is_unreachable_until_it_has_one_again() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let hosts = [consul.host(), proxy.host()];
    let (fleet, reader) = instance_and_reader(move |number, config| {
        config.kv.store = StoreKind::Consul;
        config.kv.consul.host.clone_from(&hosts[number - 1]);
    })
    .await;

    proxy.set(leaderless(&consul, 60_000).await);
    assert_survives_outage(&fleet, &reader).await;

    proxy.set(Fault::None);
    until("the outage ends", async || outage(&reader).is_none() && is_complete(&reader, 1)).await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consul_reads_succeed_during_a_short_election_and_fail_during_a_long_one() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let mut config = config(1);
    config.kv.store = StoreKind::Consul;
    config.kv.consul.host = proxy.host();
    config.rings[0].heartbeat_timeout = Duration::from_secs(60);
    let node = Node::builder(config).start().await.unwrap();
    until("the instance is registered", async || is_complete(&node, 1)).await;
    let store = node.store();

    proxy.set(leaderless(&consul, 2_000).await);
    assert!(store.get(RING_KEY).await.unwrap().is_some());

    proxy.set(leaderless(&consul, 60_000).await);
    for error in [store.get(RING_KEY).await.unwrap_err(), store.list(RING_KEY).await.unwrap_err()] {
        assert!(error.to_string().contains("no leader"), "{error}");
    }
    node.stop().await;
}

async fn etcd_without_a_quorum_is_unreachable(version: &str) {
    let Some(etcd) = Etcd::start_version(version) else { return };
    let host = etcd.host();
    let (fleet, reader) = instance_and_reader(move |_, config| {
        config.kv.store = StoreKind::Etcd;
        config.kv.etcd.endpoints = vec![host.clone()];
    })
    .await;

    // A second member that never starts leaves the server without a quorum.
    let absent = PortLease::new(1);
    etcd.call("/v3/cluster/member/add", &json!({ "peerURLs": [format!("http://127.0.0.1:{}", absent.ports()[0])] }));
    assert_survives_outage(&fleet, &reader).await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_lookup_fails_while_etcd_streams_are_reset_repeatedly() {
    let Some(etcd) = Etcd::start() else { return };
    // Count the requests for a stream, in which the tag of `start_revision` follows the key.
    let relay = Relay::holding(etcd.addr(), &format!("{RING_KEY}\x18"), usize::MAX).await;
    let hosts = [etcd.host(), relay.host()];
    let (fleet, reader) = instance_and_reader(move |number, config| {
        config.kv.store = StoreKind::Etcd;
        config.kv.etcd.endpoints = vec![hosts[number - 1].clone()];
        // Shorter than the watch's longest backoff.
        config.rings[0].heartbeat_timeout = Duration::from_secs(4);
    })
    .await;

    for _ in 0..28 {
        // A round trip lets the stream open. A reset before that would be an ordinary failed request.
        reader.store().get(RING_KEY).await.unwrap();
        let streams = relay.occurrences();
        relay.cut();
        until("the reader opens another stream", async || {
            reader.ring(RING).unwrap().get(key_hash("any"), Operation::Write).unwrap();
            relay.occurrences() > streams
        })
        .await;
    }
    until("the ring is fresh", async || outage(&reader).is_none() && is_complete(&reader, 1)).await;
    fleet.stop().await;
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn etcd_of_each_version_is_unreachable_without_a_quorum() {
        tokio::join!(
            etcd_without_a_quorum_is_unreachable(VERSIONS[0]),
            etcd_without_a_quorum_is_unreachable(VERSIONS[1])
        );
    }
}
