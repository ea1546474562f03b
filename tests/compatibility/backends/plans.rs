//! Checks that the claims of a table that balances by load keep their loads, their plan and their pause.
//!
//! Every node computes the targets from the plan, so all releases must get the same ones, also when the fleet changes.

use std::path::Path;
use std::time::Duration;

use annulus::Node;
use annulus::sharding::{OwnedShard, ShardState, ShardStatus, Sharding, ShardingBuilder, ShardingStatus};
use annulus::testing::{Cluster, ClusterBuilder, MemoryBackend, RING};
use annulus_testkit::checks::releases::{recording, released};
use serde_json::json;

use super::{STORES, assert_encoded_again, dump, read_json, reopen_at, write_json};

const SHARDS: u32 = 24;
const NEWCOMER: &str = "newcomer";

const PAUSED_AT: Duration = Duration::from_secs(900);
const RECORDED_AT: Duration = Duration::from_secs(1260);

fn table(node: &Node) -> ShardingBuilder {
    Sharding::builder(&node.ring(RING).unwrap(), "balanced", SHARDS).balance_by_load()
}

/// Charges a cost that falls with the shard's number.
async fn run_shard(shard: OwnedShard) {
    while tokio::time::timeout(Duration::from_secs(1), shard.stopping()).await.is_err() {
        shard.charge(1000 / u64::from(shard.id() + 1));
    }
}

fn participants(nodes: usize, backend: &MemoryBackend) -> ClusterBuilder {
    let builder = Cluster::builder(nodes).backend(STORES[0], backend.clone());
    builder.configure(|_, config| config.rings[0].num_tokens = 8).service(|node, _| async move {
        table(&node).start(run_shard).await.unwrap();
    })
}

fn status(cluster: &Cluster) -> ShardingStatus {
    let tables = cluster.node(0).shard_tables();
    let Some(table) = tables.first() else { return ShardingStatus::default() };
    table.status()
}

fn targets(status: &ShardingStatus) -> Vec<String> {
    status.shards.iter().filter_map(|shard| shard.target.clone()).collect()
}

/// Returns the status of a node that only reads the recorded claims.
fn status_of_router(fixture: &Path) -> ShardingStatus {
    let backend = MemoryBackend::default();
    let builder = Cluster::builder(0).backend(STORES[0], backend.clone()).configure(|_, config| {
        config.node.id = "gateway".to_owned();
        config.rings[0].join = false;
    });
    let cluster = reopen_at(RECORDED_AT, builder, fixture, &[backend]);
    cluster.run(table(cluster.node(0)).start_router()).unwrap();
    cluster.until("the claims are read", || !targets(&status(&cluster)).is_empty());
    assert_encoded_again(cluster.node(0), fixture, STORES[0]);
    status(&cluster)
}

/// Returns the targets that a participant computes when it joins the recorded ones.
fn targets_of_newcomer(fixture: &Path) -> Vec<String> {
    let backend = MemoryBackend::default();
    let builder = participants(0, &backend).seed(2).configure(|_, config| {
        config.node.id = NEWCOMER.to_owned();
        config.node.address = "192.0.2.1:80".to_owned();
    });
    let cluster = reopen_at(RECORDED_AT, builder, fixture, &[backend]);
    cluster.until("the newcomer is a target", || targets(&status(&cluster)).iter().any(|id| id == NEWCOMER));
    targets(&status(&cluster))
}

/// Records three participants that have moved shards for load, and then paused balancing.
fn record(fixture: &Path) {
    let backend = MemoryBackend::default();
    let cluster = participants(3, &backend).start();
    cluster.advance(PAUSED_AT);
    cluster.run(cluster.node(0).shard_tables()[0].set_balancing_paused(true)).unwrap();
    cluster.advance(RECORDED_AT.checked_sub(cluster.elapsed()).unwrap());
    cluster.run(dump(&backend, fixture, STORES[0]));
    drop(cluster);

    // A participant's own loads are newer than those in its claim, so a router reports them.
    write_json(fixture, "reported", &json!(status_of_router(fixture).shards));
    write_json(fixture, "after-join", &json!(targets_of_newcomer(fixture)));
}

#[test]
fn released_plans_place_shards_and_stay_paused() {
    if let Some(fixture) = recording("plans") {
        record(&fixture);
    }
    for fixture in released("plans") {
        let status = status_of_router(&fixture);
        assert!(status.shards.iter().any(|shard| shard.moved_for_load), "the plan is not in force");
        assert_eq!(status.count(ShardState::Running), SHARDS as usize, "a target differs from the owner");
        assert_eq!(status.shards, read_json::<Vec<ShardStatus>>(&fixture, "reported"));
        assert!(status.balancing.unwrap().paused);
        assert_eq!(targets_of_newcomer(&fixture), read_json::<Vec<String>>(&fixture, "after-join"));
    }
}
