//! Shard tables on real Consul and etcd servers, and beside a dskit member.

use std::convert::identity;

use annulus::config::{Config, StoreKind};
use annulus::sharding::{LeaseStore, ShardingBuilder};
use annulus_testkit::cluster::fleet::{Fleet, until};
use annulus_testkit::cluster::with_dskit;
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::Etcd;

use super::counters::{SECOND, Service};

/// Drains and resumes a node under load.
async fn moves_shards(nodes: &[annulus::Node], customise: fn(ShardingBuilder) -> ShardingBuilder) {
    let service = Service::default();
    for (number, node) in (1..).zip(nodes) {
        service.clone().start(number, node.rings().remove(0), customise).await;
    }
    until("both nodes run shards", async || service.has_settled(&[1, 2])).await;
    tokio::spawn(service.clone().send_requests());
    tokio::time::sleep(SECOND / 2).await;
    service.table(1).drain().await.unwrap();
    service.table(1).resume();
    until("the shards are back", async || service.has_settled(&[1, 2])).await;
    service.finish().await;
}

async fn works_with_and_without_leases(configure: impl Fn(usize, &mut Config) + Send + Sync + 'static) {
    let fleet = Fleet::start(2, configure).await;
    moves_shards(&fleet.nodes, identity).await;
    moves_shards(&fleet.nodes, |builder| builder.leases(LeaseStore::node(), SECOND * 10)).await;
    fleet.stop().await;
}

#[tokio::test]
async fn shards_move_on_consul() {
    let Some(consul) = Consul::start() else { return };
    let host = consul.host();
    works_with_and_without_leases(move |_, config| {
        config.kv.store = StoreKind::Consul;
        config.kv.consul.host = host.clone();
    })
    .await;
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test]
    async fn a_dskit_instance_in_the_ring_gets_no_shards_and_is_undisturbed() {
        let first = with_dskit::node(1, &[], |_| {}).await;
        let seed = with_dskit::gossip(&first);
        let Some(peer) = with_dskit::dskit("go", &[&format!("-memberlist.join={seed}")]).await else { return };
        let nodes = [first, with_dskit::node(2, &[seed], |_| {}).await];
        with_dskit::wait_for_ring(&[&nodes[0], &nodes[1]], &[&peer], &["go", "node-1", "node-2"]).await;
        moves_shards(&nodes, identity).await;
        with_dskit::wait_for_ring(&[&nodes[0], &nodes[1]], &[&peer], &["go", "node-1", "node-2"]).await;
    }

    #[tokio::test]
    async fn shards_move_on_etcd() {
        let Some(etcd) = Etcd::start() else { return };
        let host = etcd.host();
        works_with_and_without_leases(move |_, config| {
            config.kv.store = StoreKind::Etcd;
            config.kv.etcd.endpoints = vec![host.clone()];
        })
        .await;
    }
}
