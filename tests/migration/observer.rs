//! An observer beside dskit peers that migrate from a real Consul to gossip. A proxy records its requests to Consul.

use std::time::Duration;

use annulus::Node;
use annulus::kv::{StoreKind, StoreName};
use annulus::node::Preflight;
use annulus_testkit::cluster::fleet::{self, FLIPPED, MIRROR, RING_KEY, RuntimeFile, two_stores, until_with_state};
use annulus_testkit::cluster::with_dskit::{self, LABEL, heartbeats, wait_for_ring};
use annulus_testkit::faults::proxy::FaultProxy;
use annulus_testkit::peers::dskit::{DskitPeer, gossip_like_grafana};
use annulus_testkit::servers::consul::Consul;

const NOT_MIRRORING: &str = "multi_kv_config: { mirror_enabled: false, primary: consul }\n";
const SEALED: &str = "multi_kv_config: { mirror_enabled: false, primary: memberlist }\n";

/// Returns the gates that block a flip, apart from the two that are always unknown beside dskit.
fn blockers(observer: &Node) -> Vec<String> {
    let verdict = Preflight::verdict(&[&observer.preflight().unwrap()], &["mirroring", "others"]);
    verdict.blockers.into_iter().map(|blocker| format!("{} is {}", blocker.gate, blocker.state)).collect()
}

async fn peer(id: &str, consul: &Consul, runtime: &RuntimeFile, seed: &Node) -> Option<DskitPeer> {
    let host = format!("-consul.hostname={}", consul.host());
    let file = format!("-runtime-config.file={}", runtime.path());
    let seed = format!("-memberlist.join={}", with_dskit::gossip(seed));
    let stores = ["-ring.store=multi", "-multi.primary=consul", "-multi.secondary=memberlist"];
    let options = [&*host, &*file, &*seed, "-runtime-config.reload-period=200ms"];
    with_dskit::dskit(id, &[&stores[..], &options[..]].concat()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_observer_follows_a_dskit_migration_without_writing() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let own = RuntimeFile::new(MIRROR);
    let theirs = RuntimeFile::new(NOT_MIRRORING);
    let mut config = fleet::config(1);
    gossip_like_grafana(&mut config, LABEL);
    two_stores(&mut config, StoreKind::Consul, StoreKind::Memberlist);
    config.node.observer = true;
    config.rings[0].join = false;
    config.rings[0].replication_factor = 1;
    config.rings[0].heartbeat_timeout = Duration::from_secs(8);
    config.kv.consul.host = proxy.host();
    config.runtime_config.file = vec![own.path()];
    let observer = Node::builder(config).start().await.unwrap();
    let Some(one) = peer("dskit-1", &consul, &theirs, &observer).await else { return };
    let two = peer("dskit-2", &consul, &theirs, &observer).await.unwrap();
    wait_for_ring(&[&observer], &[&one, &two], &["dskit-1", "dskit-2"]).await;
    let state = || observer.preflight();

    // The observer expects mirroring, but the fleet does not mirror. Any other node would fill gossip itself.
    let is_stalled = async || blockers(&observer).iter().any(|blocker| blocker == "heartbeats is closed");
    until_with_state("the flip is unsafe", state, is_stalled).await;
    for peer in [&one, &two] {
        let store = &peer.call("/memberlist").await["Store"];
        assert!(store.as_object().is_none_or(serde_json::Map::is_empty), "{store}");
    }

    theirs.write(MIRROR);
    until_with_state("the flip is safe", state, async || blockers(&observer).is_empty()).await;

    for text in [FLIPPED, SEALED] {
        for file in [&own, &theirs] {
            file.write(text);
        }
        let is_applied = async || {
            let status = observer.migration().unwrap();
            (status.primary, status.mirror_enabled) == (StoreName::MEMBERLIST, text == FLIPPED)
        };
        until_with_state("the observer follows the file", state, is_applied).await;
        heartbeats(&observer, 2).await;
    }

    // An instance leaves, which only gossip records.
    two.leave().await;
    wait_for_ring(&[&observer], &[&one], &["dskit-1"]).await;
    assert!(observer.leave().await.unfinished.is_empty());
    let store = &one.call("/memberlist").await["Store"];
    assert!(store.as_object().unwrap().keys().eq([RING_KEY]), "{store}");
    let requests = proxy.requests();
    // The store uses transactions only to read.
    let is_read = |request: &String| request.starts_with("GET ") || request.starts_with("PUT /v1/txn");
    assert!(!requests.is_empty() && requests.iter().all(is_read), "{requests:#?}");
}
