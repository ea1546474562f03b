//! The leader of a Consul cluster is killed while a fleet flips, and then its quorum is lost.

use std::time::Duration;

use annulus::kv::StoreKind;

use crate::sized;
use annulus_testkit::checks::workload::Workload;
use annulus_testkit::cluster::fleet::{
    FLIPPED, Fleet, RuntimeFile, all_identities, assert_same_identities, two_stores, until_with_state,
};
use annulus_testkit::servers::consul_cluster::ConsulCluster;

const MIRROR: &str = "multi_kv_config: { mirror_enabled: true, primary: consul }\n";

async fn gates_open(fleet: &Fleet) {
    let preflights = || Vec::from_iter(fleet.nodes.iter().filter_map(|node| node.preflight()));
    until_with_state("all gates are open", preflights, async || preflights().iter().all(|one| one.safe)).await;
}

/// Takes some twenty seconds in a test run: three servers elect their leader three times.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flips_lose_no_writes_when_consul_loses_its_leader_or_quorum() {
    let Some(mut consul) = ConsulCluster::start().await else { return };
    let file = RuntimeFile::new(MIRROR);
    let host = consul.host(0);
    let path = file.path();
    let fleet = Fleet::start(3, move |_, config| {
        two_stores(config, StoreKind::Consul, StoreKind::Memberlist);
        config.kv.consul.host.clone_from(&host);
        config.runtime_config.file = vec![path.clone()];
        config.rings[0].heartbeat_timeout = Duration::from_secs(10);
    })
    .await;
    fleet.mirrored().await;
    let before = all_identities(&fleet);
    let workload = Workload::with_pause(&fleet.nodes, Some(Duration::from_millis(100)));
    let kills = sized(1, 11);
    for _ in 0..kills {
        let leader = consul.leader().await;
        gates_open(&fleet).await;
        file.write(FLIPPED);
        consul.kill(leader);
        fleet.primary(StoreKind::Memberlist).await;
        workload.wait_for_progress().await;
        consul.launch(leader);
        consul.leader().await;
        fleet.mirrored().await;
        file.write(MIRROR);
        fleet.primary(StoreKind::Consul).await;
        workload.wait_for_lookups().await;
    }
    // With two of three servers down, Consul cannot write. The fleet must still flip to gossip.
    consul.leader().await;
    gates_open(&fleet).await;
    consul.kill(1);
    consul.kill(2);
    file.write(FLIPPED);
    fleet.primary(StoreKind::Memberlist).await;
    workload.wait_for_progress().await;
    consul.launch(1);
    consul.launch(2);
    consul.leader().await;
    fleet.mirrored().await;
    let writes = workload.writes_done();
    let report = workload.stop().await;
    report.assert_lookups();
    report.assert_nothing_lost(&fleet.nodes).await;
    fleet.complete().await;
    assert_same_identities(&fleet, &before);
    println!(
        "SOAK leader: {kills} leaders killed during flips, quorum lost once; {writes} writes acknowledged, 0 lost, {} refused \
         while there was no leader",
        report.failed_writes().len()
    );
    fleet.stop().await;
}
