#![allow(clippy::unwrap_used)]

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::ring::{Desc, Instance, InstanceState, RingOptions};

fn ring<const N: usize>(entries: [(&str, &[u32]); N]) -> Desc {
    let instance = |tokens: &[u32]| Instance { tokens: tokens.into(), ..Instance::default() };
    Desc {
        instances: entries.map(|(id, tokens)| (id.into(), instance(tokens))).into_iter().collect(),
        ..Desc::default()
    }
}

fn build(ring: &Desc, replication_factor: usize) -> Snapshot {
    Snapshot::build(ring, &RingOptions { replication_factor, ..RingOptions::default() }, Duration::ZERO)
}

fn range(start: u32, end: u32) -> KeyRange {
    KeyRange { start, end }
}

#[test]
fn key_belongs_to_the_next_token_with_wraparound() {
    let snapshot = build(&ring([("a", &[100, 200]), ("b", &[300])]), 1);
    assert_eq!(snapshot.owned("a", Operation::Write), [range(0, 199), range(300, u32::MAX)]);
    assert_eq!(snapshot.owned("b", Operation::Write), [range(200, 299)]);
    assert!(snapshot.owned("c", Operation::Write).is_empty());
    assert_eq!(range(0, u32::MAX).keys(), 1 << 32);
    // With two replicas, each of the two instances owns the whole key space as a single range.
    assert_eq!(build(&ring([("a", &[100, 200]), ("b", &[300])]), 2).owned("b", Operation::Write), [range(0, u32::MAX)]);
}

#[test]
fn new_instance_gains_the_range_its_successor_loses() {
    let before = build(&ring([("a", &[100]), ("b", &[300])]), 1);
    let after = build(&ring([("a", &[100]), ("b", &[300]), ("c", &[150, 200])]), 1);
    let moved = RangeMove { range: range(100, 199), from: vec!["b".into()], to: vec!["c".into()] };
    assert_eq!(after.moved_since(&before, Operation::Write), std::slice::from_ref(&moved));
    assert_eq!(after.moved_for("c", &before, Operation::Write), std::slice::from_ref(&moved));
    assert_eq!([moved.shift("a"), moved.shift("b"), moved.shift("c")], [None, Some(Shift::Lost), Some(Shift::Gained)]);
    assert!(after.moved_for("a", &before, Operation::Write).is_empty());
    // The reverse change gives the opposite moves.
    let back = before.moved_for("c", &after, Operation::Write);
    assert_eq!(back, [RangeMove { range: range(100, 199), from: vec!["c".into()], to: vec!["b".into()] }]);
}

#[test]
fn primary_replica_changes_are_reported_as_distinct_shifts() {
    let before = build(&ring([("a", &[100]), ("b", &[300])]), 2);
    let after = build(&ring([("a", &[100]), ("b", &[50, 300])]), 2);
    let moves = after.moved_since(&before, Operation::Write);
    // For keys from 300 up and below 50, b moves from second replica to first.
    assert_eq!(moves.iter().map(|one| one.range).collect::<Vec<_>>(), [range(0, 49), range(300, u32::MAX)]);
    assert!(moves.iter().all(|one| one.shift("b") == Some(Shift::BecamePrimary)));
    assert!(moves.iter().all(|one| one.shift("a") == Some(Shift::NoLongerPrimary)));
}

#[test]
fn leaving_instance_extends_writes_to_the_next_replica() {
    let all = ring([("a", &[100]), ("b", &[200]), ("c", &[300])]);
    let mut leaving = all.clone();
    leaving.instances.get_mut("b").unwrap().state = InstanceState::Leaving;
    let (before, after) = (build(&all, 1), build(&leaving, 1));
    let moves = after.moved_since(&before, Operation::Write);
    let extended = RangeMove { range: range(100, 199), from: vec!["b".into()], to: vec!["b".into(), "c".into()] };
    assert_eq!(moves, [extended]);
    assert!(after.moved_since(&before, Operation::WriteNoExtend).is_empty());
}

mod slow {
    use super::*;

    #[test]
    fn range_moves_account_for_all_ownership_changes() {
        let mut rng = SmallRng::seed_from_u64(11);
        for round in 0..200 {
            let mut random = || {
                let mut desc = Desc::default();
                for index in 0..7 {
                    let mut one = Instance {
                        tokens: [(); 4].map(|()| rng.random_range(0..400)).as_slice().into(),
                        zone: ["a", "b", "c"][rng.random_range(0..3)].into(),
                        state: InstanceState::from_number(rng.random_range(0..4)),
                        ..Instance::default()
                    };
                    one.normalize();
                    desc.instances.insert(format!("i{}", index + rng.random_range(0..2)).into(), one);
                }
                desc
            };
            let (old, new) = (random(), random());
            let options = RingOptions {
                replication_factor: 1 + round % 4,
                zone_awareness: round % 2 == 0,
                ..RingOptions::default()
            };
            let (before, after) = [old, new].map(|desc| Snapshot::build(&desc, &options, Duration::ZERO)).into();
            for op in Operation::ALL {
                let all = after.moved_since(&before, op);
                assert!(all.is_sorted_by(|one, next| one.range.end < next.range.start));
                for key in (0..400).chain([u32::MAX]) {
                    let ids = |ring: &Snapshot| ring.ids(&ring.topology().replicas(key, op));
                    let (from, to) = (ids(&before), ids(&after));
                    let moved = all.iter().find(|one| one.range.contains(key));
                    assert_eq!(moved.map(|one| (one.from.clone(), one.to.clone())), (from != to).then_some((from, to)));
                }
                for id in (0..8).map(|index| format!("i{index}")) {
                    let own = after.moved_for(&id, &before, op);
                    let expected: Vec<&RangeMove> = all.iter().filter(|one| one.shift(&id).is_some()).collect();
                    assert_eq!(own.iter().collect::<Vec<_>>(), expected);
                    let sum = |which: Shift| -> i64 {
                        own.iter().filter(|one| one.shift(&id) == Some(which)).map(|one| one.range.keys() as i64).sum()
                    };
                    let keys = |ring: &Snapshot| ring.owned(&id, op).iter().map(|one| one.keys() as i64).sum::<i64>();
                    assert_eq!(keys(&after) - keys(&before), sum(Shift::Gained) - sum(Shift::Lost));
                }
            }
        }
    }
}
