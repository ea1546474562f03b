//! Tests partition rings shared by Annulus and dskit: ownership, placement of keys and tenants, and restarts.
//!
//! Takes about 15 s: dskit checks its partitions once a second, and waits a second after a compare-and-swap conflict.

use annulus::ring::Operation;
use annulus::ring::partition::{PartitionError, PartitionState};
use annulus_core::ring::partition::PartitionRingDesc;
use annulus_testkit::cluster::fleet::{until, until_with_state};
use annulus_testkit::cluster::mixed_partitions::{
    KEY, PartitionView, dskit, node, partitions, wait_for_partitions, wait_for_same_routing,
};

fn seen<const N: usize>(all: [(i32, &str, &str); N]) -> PartitionView {
    all.into_iter().map(|(number, state, owner)| (number, (state.to_owned(), vec![owner.to_owned()]))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn annulus_and_dskit_share_one_partition_ring() {
    let Some(third) = dskit(3).await else { return };
    let Some(fourth) = dskit(4).await else { return };
    let one = node(1, &[third.gossip()], true).await;
    let two = node(2, &[third.gossip()], true).await;
    fourth.join(&one).await.unwrap();
    let all = [(1, "ACTIVE", "node-1"), (2, "ACTIVE", "node-2"), (3, "ACTIVE", "theirs-3"), (4, "ACTIVE", "theirs-4")];
    wait_for_partitions(&[&one, &two], &[&third, &fourth], &seen(all)).await;
    wait_for_same_routing(&one, &third).await;
    wait_for_same_routing(&two, &fourth).await;

    // The instance ring determines which owners serve reads of a partition.
    let reader = partitions(&one);
    let theirs_owner =
        || reader.replicas(4, Operation::Read).map(|set| set.ids().map(str::to_owned).collect::<Vec<_>>());
    until_with_state("partition 4 is read from its owner", theirs_owner, async || {
        theirs_owner() == Ok(vec!["theirs-4".into()])
    })
    .await;

    // Each implementation changes a partition of the other.
    assert!(partitions(&two).change_state(3, PartitionState::Inactive).await.unwrap());
    fourth.call("/partition-state?partition=1&to=PartitionInactive").await;
    let refused = partitions(&one).change_state(2, PartitionState::Pending).await.unwrap_err();
    let expected =
        PartitionError::NotAllowed { partition: 2, from: PartitionState::Active, to: PartitionState::Pending };
    assert_eq!(refused.to_string(), expected.to_string());
    let all =
        [(1, "INACTIVE", "node-1"), (2, "ACTIVE", "node-2"), (3, "INACTIVE", "theirs-3"), (4, "ACTIVE", "theirs-4")];
    wait_for_partitions(&[&one, &two], &[&third, &fourth], &seen(all)).await;
    wait_for_same_routing(&two, &third).await;

    // Owners that leave stay registered so that they can return.
    let seeds = [one.gossip_addr().unwrap()];
    assert!(two.leave().await.unfinished.is_empty());
    fourth.leave().await;
    let two = node(2, &seeds, true).await;
    let fourth = dskit(4).await.unwrap();
    fourth.join(&one).await.unwrap();
    wait_for_partitions(&[&one, &two], &[&third, &fourth], &seen(all)).await;
    wait_for_same_routing(&two, &fourth).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_a_partition_ring_stores_and_relays_partitions() {
    let Some(first) = dskit(1).await else { return };
    let stranger = node(7, &[first.gossip()], false).await;
    let kept = async || {
        let entry = stranger.store().get(KEY).await.ok()??;
        entry.value.downcast_ref::<PartitionRingDesc>().map(|ring| ring.live().count())
    };
    until("the node has dskit's partition", async || kept().await == Some(1)).await;
    // `stranger` owns no partition, yet it relays the partition ring to a node that has no other seed.
    let other = node(8, &[stranger.gossip_addr().unwrap()], true).await;
    let both = seen([(1, "ACTIVE", "theirs-1"), (8, "ACTIVE", "node-8")]);
    wait_for_partitions(&[&other], &[&first], &both).await;
}
