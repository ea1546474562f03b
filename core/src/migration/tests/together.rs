//! Nodes flip and roll back together, at any size and also out of a store that has failed.

mod fleet;

use std::time::Duration;

use self::fleet::{Fleet, OldStore, reading};
use super::super::gates::rollback_objection;
use super::super::*;
use super::world::secs;
use crate::kv::{LwwRegister, StoreName, Value};

/// One reload period and a second.
const FLIP_TIME: Duration = Duration::from_secs(2);

fn flip_and_roll_back(size: usize) {
    let most_comparisons = |fleet: &Fleet| fleet.nodes.iter().map(|node| node.comparisons).max();
    let mut fleet = Fleet::ready_to_flip(size);
    fleet.order(StoreName::MEMBERLIST);
    fleet.run(FLIP_TIME);
    assert_eq!(fleet.readers(Side::B), size);
    assert_eq!(most_comparisons(&fleet), Some(0));
    fleet.run(secs(23));
    assert_eq!(most_comparisons(&fleet), Some(1));
    assert!(fleet.nodes.iter().all(|node| node.core.rollback(fleet.now) == Rollback::Safe));

    fleet.order(StoreName::CONSUL);
    fleet.run(secs(4));
    assert_eq!(fleet.readers(Side::A), size);
    fleet.run(secs(21));
    assert!(fleet.nodes.iter().all(|node| node.comparisons == 1));

    fleet.run(secs(15));
    assert!(!fleet.stores[Side::A]["record"].downcast_ref::<Record>().unwrap().is_stopped(), "repair is still off");
}

#[test]
fn a_flip_and_a_rollback_cost_each_node_one_comparison() {
    flip_and_roll_back(12);
}

#[test]
fn all_nodes_leave_a_failed_store_however_late_their_files_arrive() {
    for failure in [OldStore::Dead, OldStore::Slow] {
        let mut fleet = Fleet::ready_to_flip(3);
        fleet.old_store = failure;
        for (number, delay) in [0, 8, 100].into_iter().enumerate() {
            fleet.run(secs(delay));
            fleet.nodes[number].file = reading(StoreName::MEMBERLIST);
            fleet.run(FLIP_TIME);
            assert_eq!(fleet.readers(Side::B), number + 1, "{failure:?}");
        }
    }
}

#[test]
fn a_store_that_responds_only_now_and_then_does_not_delay_the_flip() {
    let mut fleet = Fleet::ready_to_flip(3);
    // Each listing succeeds, and the store fails before all keys are read.
    for _ in 0..40 {
        fleet.old_store = OldStore::Slow;
        fleet.run(secs(5));
        fleet.old_store = OldStore::Works;
        fleet.run(Duration::from_millis(100));
    }
    fleet.old_store = OldStore::Slow;
    fleet.order(StoreName::MEMBERLIST);
    fleet.run(FLIP_TIME);
    assert_eq!(fleet.readers(Side::B), 3);
}

#[test]
fn the_expiry_of_a_report_does_not_outdate_a_comparison() {
    let mut fleet = Fleet::ready_to_flip(3);
    let earlier = fleet.stores[Side::A]["record"].downcast_ref::<Record>().unwrap().clone();
    fleet.order(StoreName::MEMBERLIST);
    fleet.run(FLIP_TIME);
    let mut later = fleet.stores[Side::A]["record"].downcast_ref::<Record>().unwrap().clone();
    later.nodes.pop_first();
    assert!(!later.has_changed_since(&earlier));
    assert!(earlier.has_changed_since(&later), "a new report outdates it");
}

#[test]
fn a_restart_just_before_the_flip_needs_a_new_comparison() {
    let mut fleet = Fleet::ready_to_flip(3);
    fleet.restart(2);
    fleet.run(Duration::from_millis(300));
    fleet.old_store = OldStore::Dead;
    fleet.order(StoreName::MEMBERLIST);
    fleet.run(secs(30));
    assert_eq!(fleet.readers(Side::B), 0, "the restart may have lost queued writes");

    fleet.old_store = OldStore::Works;
    fleet.run(secs(60));
    assert_eq!(fleet.readers(Side::B), 3);
}

#[test]
fn a_mirror_that_was_just_turned_off_needs_a_new_comparison() {
    let mut fleet = Fleet::ready_to_flip(3);
    let off = RuntimeMulti { primary: None, mirror_enabled: Some(false) };
    fleet.nodes[2].file = off;
    while fleet.nodes[2].core.view().mirror_enabled {
        fleet.run(Duration::from_millis(50));
    }
    let value = register(&fleet);
    fleet.stores.put(Side::A, "data/unmirrored", &value);
    fleet.run(Duration::from_millis(200));

    fleet.order(StoreName::MEMBERLIST);
    fleet.nodes[2].file = off;
    fleet.run(secs(5));
    assert_eq!(fleet.readers(Side::B), 0);
}

#[test]
fn a_node_without_the_mirror_blocks_a_flip_between_two_servers_until_it_mirrors() {
    let off = RuntimeMulti { primary: None, mirror_enabled: Some(false) };
    for restarts in [false, true] {
        let mut fleet = Fleet::ready_to_flip_to(StoreName::ETCD, 3);
        fleet.nodes[2].file = off;
        if restarts {
            fleet.restart(2);
        }
        fleet.run(secs(2));
        assert!(!fleet.nodes[2].core.view().mirror_enabled);

        // A comparison may then find no difference, although the node's next write is not mirrored.
        fleet.has_clients = false;
        fleet.stores.sides[1] = fleet.stores[Side::A].clone();
        fleet.order(StoreName::ETCD);
        fleet.nodes[2].file = off;
        fleet.run(secs(20));
        assert_eq!(fleet.readers(Side::B), 0, "restarts: {restarts}");

        fleet.order(StoreName::ETCD);
        fleet.run(secs(90));
        assert_eq!(fleet.readers(Side::B), 3, "restarts: {restarts}");
    }
}

#[test]
fn a_comparison_for_which_a_flip_waits_is_not_postponed() {
    let mut fleet = Fleet::ready_to_flip(20);
    fleet.restart(0);
    fleet.run(Duration::from_millis(300));
    fleet.order(StoreName::MEMBERLIST);
    // The postponement alone would take four seconds.
    fleet.run(secs(4));
    assert!(fleet.nodes[1..].iter().all(|node| node.core.view().primary == Side::B && node.comparisons == 1));
}

fn register(fleet: &Fleet) -> Value {
    let mut register = LwwRegister::default();
    register.set(fleet.now, 1_u64);
    Value::new(register)
}

#[test]
fn a_difference_that_was_found_before_the_store_died_blocks_the_flip() {
    let mut fleet = Fleet::ready_to_flip(3);
    let value = register(&fleet);
    fleet.stores.put(Side::B, "data/foreign", &value);
    fleet.run(secs(45));
    fleet.old_store = OldStore::Dead;
    fleet.order(StoreName::MEMBERLIST);
    fleet.run(secs(30));
    assert_eq!(fleet.readers(Side::B), 0);
}

#[test]
fn a_key_that_only_the_old_store_has_blocks_both_kinds_of_rollback() {
    let objection = |fleet: &Fleet| rollback_objection(&fleet.nodes[0].core.status(fleet.now));
    let mut fleet = Fleet::ready_to_flip(3);
    fleet.order(StoreName::MEMBERLIST);
    fleet.run(FLIP_TIME);
    assert_eq!(objection(&fleet), None, "a guided rollback may follow the flip at once");

    // The node had queued the key's delete.
    let value = register(&fleet);
    fleet.stores.put(Side::A, "data/deleted", &value);
    fleet.restart(0);
    fleet.run(secs(1));
    assert!(matches!(objection(&fleet), Some(Objection::NotCompared { .. })), "{:?}", objection(&fleet));
    fleet.order(StoreName::CONSUL);
    fleet.run(secs(30));
    assert!(matches!(objection(&fleet), Some(Objection::ValuesDiffer { .. })), "{:?}", objection(&fleet));
    assert_eq!(fleet.readers(Side::A), 0);
}

mod slow {
    #[test]
    fn a_flip_and_a_rollback_cost_each_of_300_nodes_one_comparison() {
        super::flip_and_roll_back(300);
    }
}
