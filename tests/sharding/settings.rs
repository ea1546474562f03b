//! Settings that are refused when a table starts.

use std::time::Duration;

use annulus::sharding::{LeaseStore, OwnedShard, Sharding, ShardingBuilder, ShardingError};
use annulus::testing::{Cluster, MemoryBackend, RING};
use annulus_testkit::cluster::guided;

use super::counters::SECOND;

fn builder(cluster: &Cluster, number: usize, name: &str, shards: u32) -> ShardingBuilder {
    Sharding::builder(&cluster.node(number).ring(RING).unwrap(), name, shards)
}

fn start(cluster: &Cluster, builder: ShardingBuilder) -> Result<Sharding, ShardingError> {
    cluster.run(builder.start(|shard: OwnedShard| async move { drop(shard.stopping().await) }))
}

#[test]
fn invalid_settings_are_refused_with_the_reason() {
    let cluster = Cluster::builder(2).configure(|number, config| config.rings[0].join = number == 0).start();
    let valid = || builder(&cluster, 0, "jobs", 8);
    for (builder, reason) in [
        (builder(&cluster, 0, "a/b", 8), "name must be"),
        (builder(&cluster, 0, "jobs", 0), "shards must be between 1 and 16384"),
        (builder(&cluster, 1, "jobs", 8), "use start_router"),
        (builder(&cluster, 0, "jobs", 4097).balance_by_load(), "balance_by_load allows at most 4096"),
        (valid().weight(0), "weight must be"),
        (valid().handoff_timeout(Duration::MAX), "handoff_timeout must"),
        (valid().leases(MemoryBackend::default(), Duration::ZERO), "between 1s and 1h"),
        (valid().leases(LeaseStore::named(["zookeeper"]), SECOND), "no such store is registered"),
        (valid().leases(LeaseStore::node(), SECOND), "gossip is local to one node"),
    ] {
        let error = start(&cluster, builder).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
    assert!(cluster.node(0).shard_tables().is_empty());

    let migrating = guided::fleet(1, 1);
    let leases = builder(&migrating, 0, "jobs", 8).leases(LeaseStore::node(), SECOND);
    assert!(start(&migrating, leases).unwrap_err().to_string().contains("switch their primary"));
}

#[test]
fn a_table_starts_once_per_node_and_must_match_the_other_instances() {
    let cluster = Cluster::new(2);
    let first = start(&cluster, builder(&cluster, 0, "jobs", 8)).unwrap();
    cluster.run(first.settled()).unwrap();
    assert!(matches!(start(&cluster, builder(&cluster, 0, "jobs", 8)), Err(ShardingError::AlreadyStarted(_))));

    let error = start(&cluster, builder(&cluster, 1, "jobs", 16)).unwrap_err().to_string();
    assert!(error.contains("node-0 runs this table with 8 shards"), "{error}");
    let leases = builder(&cluster, 1, "jobs", 8).leases(MemoryBackend::default(), SECOND);
    assert!(start(&cluster, leases).unwrap_err().to_string().contains("without leases"));

    let second = start(&cluster, builder(&cluster, 1, "jobs", 8).weight(3)).unwrap();
    cluster.run(second.settled()).unwrap();
    let shards: Vec<_> = second.status().instances.iter().map(|one| one.shards).collect();
    assert!(shards[0] <= 3 && shards[0] + shards[1] == 8, "{shards:?}");
}
