//! The shards of a crashed instance run again right after the verdict on its member, if the table has no leases.

use std::time::Duration;

use annulus::Node;
use annulus::sharding::Sharding;
use annulus::testing::{Cluster, RING};
use annulus_testkit::cluster::fleet::{self, Fleet, until};
use futures_util::future::join_all;

use super::counters::{SECOND, Service};
use super::journal::{Table, actors};

const SHARDS: u32 = 256;

/// Returns the number of shards that accept requests. `keys` has one key for each shard.
fn serving(tables: &[Table], keys: &[u32]) -> usize {
    keys.iter().filter(|key| tables.iter().any(|table| table.local(**key).is_ok())).count()
}

/// Returns the virtual time from the last node's verdict until all shards accept requests.
fn failover_time(nodes: usize) -> Duration {
    let mut cluster = Cluster::new(nodes);
    let start = |number| {
        let ring = cluster.node(number).ring(RING).unwrap();
        cluster.spawn(number, actors(Sharding::builder(&ring, "journal", SHARDS)).start())
    };
    let started = cluster.run(join_all((0..nodes).map(start).collect::<Vec<_>>()));
    let mut tables: Vec<Table> = started.into_iter().map(|table| table.unwrap().unwrap()).collect();
    let keys: Vec<_> = (0..SHARDS).map(|shard| (0..).find(|key| tables[0].shard_of(*key) == shard).unwrap()).collect();
    cluster.advance(15 * SECOND);
    assert_eq!(serving(&tables, &keys), keys.len());

    let victim = cluster.node(nodes - 1).id().to_owned();
    tables.pop();
    cluster.kill(nodes - 1);
    assert!(serving(&tables, &keys) < keys.len());
    let time_at_which = |condition: &dyn Fn() -> bool| {
        let deadline = cluster.elapsed() + 60 * SECOND;
        while !condition() && cluster.elapsed() < deadline {
            cluster.advance(SECOND / 100);
        }
        assert!(condition());
        cluster.elapsed()
    };
    let lists_victim = |node: &Node| node.members().list.iter().any(|one| one.name.as_str() == victim && one.is_live());
    let verdict = time_at_which(&|| !cluster.nodes().any(lists_victim));
    time_at_which(&|| serving(&tables, &keys) == keys.len()) - verdict
}

#[test]
fn shards_run_within_a_second_of_the_verdict() {
    let time = failover_time(4);
    assert!(time < SECOND, "{time:?}");
}

#[tokio::test]
async fn shards_fail_over_on_real_sockets_without_waiting_for_a_suspicion() {
    let mut fleet = Fleet::start(3, |_, config| {
        config.memberlist.suspicion_mult = Some(10_000);
        config.rings[0].heartbeat_timeout = 3600 * SECOND;
    })
    .await;
    let service = Service::default();
    let ring = |number: usize| fleet.nodes[number - 1].ring(fleet::RING).unwrap();
    join_all((1..=3).map(|number| service.clone().start(number, ring(number), |table| table))).await;
    until("three nodes run the shards", async || service.has_settled(&[1, 2, 3])).await;

    fleet.take("node-3").stop().await;
    until("two nodes run the shards", async || service.has_settled(&[1, 2])).await;
    fleet.stop().await;
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn shards_of_a_large_fleet_run_within_a_second_of_the_verdict() {
        let time = failover_time(30);
        assert!(time < SECOND, "{time:?}");
    }
}
