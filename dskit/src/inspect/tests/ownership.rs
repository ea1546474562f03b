//! Saved ownership and key movement.

use std::sync::Arc;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::model::World;
use crate::inspect::{Inspection, MovementStatus, Ownership, OwnershipError, Replication, RingSpec, RingValue, Stage};
use annulus_core::clock::Now;
use annulus_core::ring::partition::{Partition, PartitionRingDesc, PartitionState};
use annulus_core::ring::{Desc, Instance, InstanceState};

const QUARTER: u32 = 1 << 30;

fn ring(instances: &[(&str, &[u32])]) -> Result<RingValue, String> {
    let instance = |(id, tokens): &(&str, &[u32])| {
        (Arc::<str>::from(*id), Instance { tokens: (*tokens).into(), ..Instance::default() })
    };
    Ok(RingValue::Instances(Desc { instances: instances.iter().map(instance).collect(), ..Desc::default() }))
}

/// Returns the ownership of these rings after a round trip through its encoding.
fn saved(factor: Option<usize>, rings: &[(&str, Result<RingValue, String>)]) -> Ownership {
    let mut inspection = Inspection::new();
    let now = Now::read();
    for (key, value) in rings {
        let replication = factor.map(|factor| Replication { factor, zone_aware: false });
        inspection.add_ring(RingSpec { key: (*key).to_owned(), replication, ..RingSpec::default() }, None);
        inspection.record_ring(now, key, Err("no address".to_owned()), value.clone());
    }
    let ownership = inspection.ownership(now);
    assert_eq!(Ownership::decode(&ownership.encode()).as_ref(), Ok(&ownership));
    ownership
}

#[test]
fn removed_instance_moves_its_keys_and_those_that_it_replicated() {
    let all: [(&str, &[u32]); 4] = [("a", &[0]), ("b", &[QUARTER]), ("c", &[2 * QUARTER]), ("d", &[3 * QUARTER])];
    let before = saved(Some(2), &[("r", ring(&all))]);
    let after = saved(Some(2), &[("r", ring(&all[1..]))]);
    let moved = after.movement_since(&before).rings.remove(0);
    assert_eq!((moved.keys_moved, moved.owner_changed, moved.replicas_changed), (Some(1 << 30), Some(0.25), Some(0.5)));
    assert_eq!((moved.added.len(), moved.removed), (0, vec!["a".to_owned()]));

    let compare = |factor| saved(factor, &[("r", ring(&all))]).movement_since(&before).rings.remove(0);
    assert_eq!((compare(Some(3)).owner_changed, compare(Some(3)).replicas_changed), (Some(0.0), Some(1.0)));
    assert_eq!((compare(None).replicas_changed, compare(Some(usize::MAX)).replicas_changed), (None, None));
}

#[test]
fn moved_keys_match_a_count_over_all_keys() {
    let mut rng = SmallRng::seed_from_u64(1);
    for _ in 0..50 {
        // Each of the tokens 0 to 39 belongs to one of three instances or to none.
        let [before, after] = [(); 2].map(|()| [(); 40].map(|()| rng.random_range(0..6_usize)));
        let state = |owners: &[usize; 40]| {
            let tokens =
                [0, 1, 2].map(|owner| (0..40_u32).filter(|token| owners[*token as usize] == owner).collect::<Vec<_>>());
            saved(None, &[("r", ring(&[("a", &tokens[0][..]), ("b", &tokens[1][..]), ("c", &tokens[2][..])]))])
        };
        let owner =
            |owners: &[usize; 40], key: usize| owners[key + 1..].iter().chain(owners).copied().find(|one| *one < 3);
        let differs = |key: usize| u64::from(owner(&before, key) != owner(&after, key));
        let expected = (0..39).map(differs).sum::<u64>() + differs(39) * ((1 << 32) - 39);
        assert_eq!(state(&after).movement_since(&state(&before)).rings[0].keys_moved, Some(expected));
    }
}

#[test]
fn migration_and_changes_of_state_move_no_keys() {
    let mut world = World::at(Stage::Solo);
    world.stores[0].consul.instances.get_mut("i0").unwrap().state = InstanceState::Leaving;
    let mut inspection = world.begin();
    world.sample(&mut inspection);
    let before = inspection.ownership(world.now);
    let mut world = world.migrated_to(Stage::Finished);
    world.stores[0].consul = Desc::default();
    let movement = world.inspect_during(|_, _| {}).ownership(world.now).movement_since(&before);
    let shares: Vec<_> = movement.rings.iter().map(|ring| (ring.owner_changed, ring.replicas_changed)).collect();
    assert_eq!(shares, [(Some(0.0), Some(0.0)); 2]);
}

#[test]
fn rings_on_one_side_and_unread_rings_have_no_figures() {
    let one = || ring(&[("a", &[1])]);
    let before = saved(None, &[("gone", one()), ("unread", one())]);
    let after = saved(None, &[("new", one()), ("unread", Err("timed out".to_owned()))]);
    assert_eq!(after.unread(), ["unread"]);
    let rings = after.movement_since(&before).rings;
    let found: Vec<_> = rings.iter().map(|ring| (ring.status, ring.owner_changed)).collect();
    assert_eq!(
        found,
        [MovementStatus::Removed, MovementStatus::Added, MovementStatus::NotCompared].map(|status| (status, None))
    );
}

#[test]
fn ring_that_is_absent_both_times_is_not_compared() {
    let absent = saved(None, &[("ring", Ok(RingValue::Absent))]);
    let moved = absent.movement_since(&absent).rings.remove(0);
    assert_eq!((moved.status, moved.owner_changed), (MovementStatus::NotCompared, None));
}

#[test]
fn inactive_partition_loses_its_keys() {
    let state = |second: PartitionState| {
        let mut ring = PartitionRingDesc::default();
        ring.partitions
            .insert(0, Partition { tokens: [0].into(), state: PartitionState::Active, ..Partition::default() });
        ring.partitions.insert(1, Partition { tokens: [QUARTER].into(), state: second, ..Partition::default() });
        saved(Some(3), &[("p", Ok(RingValue::Partitions(ring)))])
    };
    let moved = state(PartitionState::Inactive).movement_since(&state(PartitionState::Active)).rings.remove(0);
    assert_eq!((moved.owner_changed, moved.replicas_changed), (Some(0.25), None));
}

#[test]
fn invalid_file_is_rejected_with_the_cause() {
    let file = String::from_utf8(saved(None, &[("r", ring(&[("a", &[1])]))]).encode()).unwrap();
    let error = |text: &str| Ownership::decode(text.as_bytes()).unwrap_err();
    for other in ["ring: {}", "{}", r#"{"format": 1}"#] {
        assert_eq!(error(other), OwnershipError::OtherFormat);
    }
    assert_eq!(error(&file.replace("\"version\":1", "\"version\":2")), OwnershipError::OtherVersion(2));
    assert!(
        error(&file.replace("AAAAAQ==", "AAAA")).to_string().contains("the tokens of \"a\" in ring \"r\" are damaged")
    );
    assert!(error(&file[..file.len() / 2]).to_string().contains("EOF"));
    let large = vec![0; Ownership::MAX_BYTES as usize + 1];
    assert_eq!(Ownership::decode(&large), Err(OwnershipError::TooLarge));
}
