#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::clock::Now;
use crate::kv::{Codec, Mergeable, Value, laws};
use crate::ring::{Desc, Instance, InstanceState, Operation, RingError, RingOptions, Snapshot, key_hash};
use PartitionState::{Active, Deleted, Inactive, Pending};

fn ring(partitions: &[(i32, PartitionState, i64)]) -> PartitionRingDesc {
    let partition = |(number, state, state_timestamp): &(i32, PartitionState, i64)| {
        (*number, Partition { state: *state, state_timestamp: *state_timestamp, ..Partition::new(*number, 0) })
    };
    PartitionRingDesc { partitions: partitions.iter().map(partition).collect(), ..PartitionRingDesc::default() }
}

fn owned(mut ring: PartitionRingDesc, owners: &[(&str, i32)]) -> PartitionRingDesc {
    for (id, partition) in owners {
        ring.owners.insert((*id).into(), PartitionOwner { partition: *partition, ..PartitionOwner::default() });
    }
    ring
}

fn any_ring() -> impl Strategy<Value = PartitionRingDesc> {
    let partition = (0..5_i32, 0..3_i64, any::<bool>(), 0..3_i64, 0..2_u32);
    let owner = (0..3_i32, 0..4_i32, 0..3_i64);
    let partitions = proptest::collection::btree_map(0..3_i32, partition, 0..3);
    let owners = proptest::collection::btree_map("[ab]", owner, 0..3);
    (partitions, owners).prop_map(|(partitions, owners)| PartitionRingDesc {
        partitions: partitions
            .into_iter()
            .map(|(number, (state, date, locked, lock_date, token))| {
                let partition = Partition {
                    tokens: [token].into(),
                    state: PartitionState::from_number(state),
                    state_timestamp: date,
                    state_change_locked: locked,
                    state_change_locked_timestamp: lock_date,
                    ..Partition::default()
                };
                (number, partition)
            })
            .collect(),
        owners: owners
            .into_iter()
            .map(|(id, (partition, state, updated_timestamp))| {
                let state = OwnerState::from_number(state);
                (id.into(), PartitionOwner { partition, state, updated_timestamp, ..PartitionOwner::default() })
            })
            .collect(),
        ..PartitionRingDesc::default()
    })
}

proptest! {
    #[test]
    fn rings_merge_in_any_order(samples in proptest::collection::vec(any_ring(), 3)) {
        laws::check(&samples, Now::read()).unwrap();
    }

    #[test]
    fn partition_ring_round_trips_through_its_codec(ring in any_ring()) {
        let codec = PartitionRingCodec::default();
        let bytes = codec.encode(&Value::new(ring.clone())).unwrap();
        let read = codec.decode(&bytes).unwrap();
        prop_assert_eq!(read.downcast_ref::<PartitionRingDesc>(), Some(&ring));
    }

    #[test]
    fn no_bytes_make_the_codec_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let block = snap::raw::Encoder::new().compress_vec(&bytes).unwrap();
        let _ = PartitionRingCodec::default().decode(&block);
        let _ = PartitionRingCodec::default().decode(&bytes);
    }
}

#[test]
fn a_key_goes_to_the_next_partition_that_is_active() {
    let desc = ring(&[(0, Active, 1), (1, Inactive, 1), (2, Pending, 1), (3, Active, 1)]);
    let both = PartitionRing::new(&desc);
    let keys = || (0..2000_u32).map(|key| key_hash(key.to_le_bytes()));
    assert!(keys().all(|key| matches!(both.partition_for_key(key), Some(0 | 3))));
    let nobody = PartitionRing::new(&ring(&[(1, Inactive, 1), (2, Pending, 1)]));
    assert_eq!(nobody.partition_for_key(7), None);
    assert_eq!(PartitionRing::new(&PartitionRingDesc::default()).partition_for_key(7), None);

    // A ring derived from this one equals a ring built from scratch.
    let changed = ring(&[(0, Active, 1), (1, Active, 5), (2, Deleted, 5), (3, Inactive, 5), (4, Active, 5)]);
    let updated = both.updated(&changed);
    let rebuilt = PartitionRing::new(&changed);
    assert!(keys().all(|key| updated.partition_for_key(key) == rebuilt.partition_for_key(key)));
    assert_eq!(updated.ownership(), rebuilt.ownership());
    assert_eq!(updated.in_state(Active).collect::<Vec<_>>(), [0, 1, 4]);
    assert_eq!(updated.key_ranges(2), []);
    let shares: f64 = updated.ownership().iter().map(|(_, share)| share).sum();
    assert!((shares - 1.0).abs() < 1e-9);
}

#[test]
fn shard_has_active_partitions_and_lookback_adds_recently_active_ones() {
    let now = Duration::from_secs(100_000);
    let states = |number: i32| match number {
        3 => (number, Inactive, 99_990),
        4 => (number, Inactive, 50_000),
        5 => (number, Pending, 99_990),
        6 => (number, Active, 99_990),
        _ => (number, Active, 100),
    };
    let ring = PartitionRing::new(&ring(&(0..10).map(states).collect::<Vec<_>>()));
    let all = ring.shuffle_shard("tenant", 0);
    assert_eq!(all.partitions(), [0, 1, 2, 6, 7, 8, 9]);
    let back = |secs| ring.shuffle_shard_with_lookback("tenant", 0, Duration::from_secs(secs), now).partitions();
    assert_eq!(back(60), [0, 1, 2, 3, 6, 7, 8, 9]);
    assert_eq!(back(90_000), [0, 1, 2, 3, 4, 6, 7, 8, 9]);
    assert_eq!(back(u64::MAX), [0, 1, 2, 3, 4, 6, 7, 8, 9]);
    for tenant in 0..50 {
        let tenant = format!("tenant-{tenant}");
        let shard = ring.shuffle_shard(&tenant, 3);
        assert_eq!(shard.len(), 3);
        let of_key = shard.partition_for_key(key_hash("series")).unwrap();
        assert!(shard.partitions().contains(&of_key));
        let wide = ring.shuffle_shard_with_lookback(&tenant, 3, Duration::from_secs(60), now).partitions();
        assert!(shard.partitions().iter().all(|one| wide.contains(one)));
    }
}

#[test]
fn batch_calls_each_partition_once() {
    let ring = PartitionRing::new(&ring(&[(0, Active, 1), (1, Active, 1), (2, Inactive, 1)]));
    let keys: Vec<u32> = (0..100_u32).map(|key| key_hash(key.to_le_bytes())).collect();
    let mut asked = Vec::new();
    let batch = ring.batch(&keys, |partition, places| {
        assert!(places.iter().all(|place| ring.partition_for_key(keys[*place]) == Some(partition)));
        asked.push((partition, places.len()));
        std::future::ready(Ok::<(), ()>(()))
    });
    let (written, _) = futures_util::FutureExt::now_or_never(batch).unwrap();
    assert_eq!(written, Ok(()));
    assert_eq!((asked.len(), asked.iter().map(|(_, keys)| keys).sum::<usize>()), (2, 100));
    let nobody = PartitionRing::new(&PartitionRingDesc::default());
    let (refused, _) =
        futures_util::FutureExt::now_or_never(nobody.batch(&[1], |_, _| std::future::ready(Ok::<(), ()>(())))).unwrap();
    assert_eq!(refused, Err(RingError::NoActivePartition.into()));
}

fn instances(ids: &[(&str, &str, InstanceState, bool)]) -> Arc<Snapshot> {
    let entry = |(place, (id, zone, state, read_only)): (usize, &(&str, &str, InstanceState, bool))| {
        let instance = Instance {
            addr: (*id).into(),
            zone: (*zone).into(),
            state: *state,
            read_only: *read_only,
            timestamp: 100,
            tokens: [place as u32].into(),
            ..Instance::default()
        };
        (Arc::from(*id), instance)
    };
    let desc = Desc { instances: ids.iter().enumerate().map(entry).collect(), ..Desc::default() };
    Arc::new(Snapshot::build(&desc, &RingOptions::default(), Duration::from_secs(100)))
}

#[test]
fn partition_replicas_are_its_healthy_owners() {
    use InstanceState::{Joining, Leaving};
    let up = InstanceState::Active;
    let pending = Joining;
    let instances = instances(&[("a-0", "a", up, false), ("b-0", "b", up, false), ("a-1", "a", pending, false)]);
    let desc = owned(
        ring(&[(0, Active, 1), (1, Active, 1), (2, Pending, 1)]),
        &[("a-0", 0), ("b-0", 0), ("a-1", 1), ("x", 0)],
    );
    let ring = PartitionRing::new(&desc);
    let set = ring.replicas(0, &instances, Operation::Read).unwrap();
    assert_eq!(set.ids().collect::<Vec<_>>(), ["a-0", "b-0"]);
    assert_eq!((set.max_errors(), set.max_unavailable_zones()), (0, 1));
    let missing = ring.replicas(1, &instances, Operation::Read).unwrap_err();
    assert_eq!(missing, RingError::NoReplica { unhealthy: vec!["a-1".into()] });
    // The PENDING partition holds no data and is skipped, so the error names only partition 1.
    assert_eq!(ring.all_replicas(&instances, Operation::Read).unwrap_err().0, 1);
    assert_eq!(ring.all_replicas(&instances, Operation::Reporting).unwrap().len(), 2);

    // If instances own several partitions, one instance per zone is enough.
    let instances = self::instances(&[
        ("a-0", "a", up, false),
        ("a-10", "a", up, false),
        ("a-9", "a", up, false),
        ("a-11", "a", up, true),
        ("b-0", "b", up, true),
        ("b-1", "b", Leaving, true),
    ]);
    let owners = ["a-0/7", "a-10/7", "a-9/7", "a-11/7", "b-0/7", "b-1/7"].map(|id| (id, 7));
    let ring = PartitionRing::new(&owned(self::ring(&[(7, Active, 1)]), &owners));
    let set = ring.replicas(7, &instances, Operation::Read).unwrap();
    assert_eq!(set.ids().collect::<Vec<_>>(), ["a-10", "b-1"]);
}

#[test]
fn only_allowed_state_transitions_apply_and_none_while_locked() {
    let mut desc = ring(&[(0, Pending, 10), (1, Active, 10), (2, Deleted, 10)]);
    assert_eq!(desc.change_state(0, Active, 10), Ok(true));
    assert_eq!(desc.partitions[&0].state_timestamp, 11, "the timestamp increases regardless of the clock");
    assert_eq!(desc.change_state(0, Active, 20), Ok(false));
    assert_eq!(
        desc.change_state(1, Pending, 20),
        Err(PartitionError::NotAllowed { partition: 1, from: Active, to: Pending })
    );
    assert_eq!(desc.change_state(2, Active, 20), Err(PartitionError::Missing { partition: 2 }));
    assert_eq!(desc.lock_state(1, true, 20), Ok(true));
    assert_eq!(desc.change_state(1, Inactive, 30), Err(PartitionError::Locked { partition: 1 }));
    assert_eq!(desc.lock_state(1, false, 20), Ok(true));
    assert_eq!(desc.change_state(1, Inactive, 30), Ok(true));
    assert_eq!("inactive".parse(), Ok(Inactive));
    assert!("DELETED".parse::<PartitionState>().is_err());
}

#[test]
fn partition_activates_with_enough_owners_and_is_deleted_when_inactive_and_unowned() {
    let keeper = |instance: &str, partition| {
        let config = PartitionConfig::new(instance, partition);
        let delete_inactive_partition_after = Duration::from_secs(100);
        PartitionLifecycler::new(PartitionConfig {
            min_partition_owners_count: 2,
            delete_inactive_partition_after,
            ..config
        })
    };
    let first = keeper("a-0", 0);
    let second = keeper("b-0", 0);
    let other = keeper("a-1", 1);
    let mut ring = first.reconcile(None, 1000).unwrap();
    assert_eq!((ring.partitions[&0].state, ring.partitions[&0].tokens.len()), (Pending, 512));
    assert_eq!(first.reconcile(Some(&ring), 1100), None, "it waits for the second owner");
    ring = second.reconcile(Some(&ring), 1100).unwrap();
    assert_eq!(first.reconcile(Some(&ring), 1109), None);
    ring = first.reconcile(Some(&ring), 1110).unwrap();
    assert_eq!(ring.partitions[&0].state, Active);

    ring = other.reconcile(Some(&ring), 1110).unwrap();
    ring.change_state(0, Inactive, 1200).unwrap();
    assert_eq!(other.reconcile(Some(&ring), 1400), None, "the partition still has an owner");
    for instance in ["a-0", "b-0"] {
        ring = PartitionConfig::new(instance, 0).leave(Some(&ring), 1200);
    }
    assert_eq!(ring.remove_tombstones(None), 2);
    assert_eq!(other.reconcile(Some(&ring), 1300), None);
    let without = other.reconcile(Some(&ring), 1301).unwrap();
    assert!(!without.partitions.contains_key(&0));

    // Remove the partition as a compare-and-swap would, then recreate it in the same second.
    let now = Now { unix: Duration::from_secs(1301), ..Now::read() };
    let delta = without.delta(Some(&ring), now).unwrap();
    ring.join(&delta, now);
    assert_eq!(ring.partitions[&0].state, Deleted);
    let again = first.reconcile(Some(&ring), 1301).unwrap();
    let delta = again.delta(Some(&ring), now).unwrap();
    ring.join(&delta, now);
    assert_eq!((ring.partitions[&0].state, ring.live_owners().count()), (Pending, 2));
    assert_eq!(ring.remove_tombstones(None), 0, "no tombstones remain after recreation");
}

#[test]
fn owner_that_leaves_from_a_stale_view_is_removed_from_its_peers_rings() {
    let config = PartitionConfig { several: true, partitions: vec![0, 1], ..PartitionConfig::new("a", 0) };
    let current = PartitionLifecycler::new(config.clone()).reconcile(None, 1000).unwrap();
    let now = Now { unix: Duration::from_secs(1000), ..Now::read() };
    for view in [None, Some(ring(&[(0, Active, 900)])), Some(config.leave(None, 900)), Some(current.clone())] {
        let delta = config.leave(view.as_ref(), 1000).delta(view.as_ref(), now).unwrap();
        let mut annulus = current.clone();
        annulus.join(&delta, now);
        let mut dskit = current.clone();
        merge_partitions_dskit(&mut dskit, &delta, false, 1000);
        assert_eq!([annulus.live_owners().count(), dskit.live_owners().count()], [0, 0], "{view:?}");
    }
}

#[test]
fn multi_partition_instance_has_one_owner_entry_per_partition() {
    let config = PartitionConfig { partitions: vec![3, 4], several: true, ..PartitionConfig::new("a", 0) };
    let ring = PartitionLifecycler::new(config).reconcile(None, 1000).unwrap();
    let owners = |ring: &PartitionRingDesc| {
        ring.live_owners().map(|(id, owner)| (id.to_string(), owner.partition)).collect::<Vec<_>>()
    };
    assert_eq!(owners(&ring), [("a/3".to_owned(), 3), ("a/4".to_owned(), 4)]);
    // With new settings, the instance releases partitions that it should no longer own and leaves other owners alone.
    let ring = owned(ring, &[("a/x", 9), ("ab/4", 4)]);
    let now = PartitionLifecycler::new(PartitionConfig::new("a", 5)).reconcile(Some(&ring), 1000).unwrap();
    assert_eq!(owners(&now), [("a".to_owned(), 5), ("a/x".to_owned(), 9), ("ab/4".to_owned(), 4)]);
}
