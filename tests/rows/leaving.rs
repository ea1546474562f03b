//! Leaves, stops, drains and forgotten instances.

use annulus::ring::InstanceState::Leaving;
use annulus::rows::RowsHealth;
use annulus::testing::Cluster;
use annulus_testkit::rows::{DiskState, TestRow};

use super::fleet::{CLEAN, Fleet, SECOND, TENANT, assert_contains, both_stores, central, in_zones};

const THREE: [&str; 3] = ["node-0", "node-1", "node-2"];

#[test]
fn a_clean_leave_has_moved_the_rows_and_the_last_instance_of_a_zone_stays_leaving() {
    for builder in both_stores(4) {
        let mut fleet = Fleet::filled(in_zones(builder));
        assert_eq!(fleet.cluster.leave(3), CLEAN);
        assert!(Fleet::data().iter().all(|row| fleet.copies(row) == 3));
        assert_eq!(fleet.members(1), THREE);
        fleet.cluster.until("the entry is gone", || fleet.state(1, "node-3").is_none());

        let began = fleet.cluster.elapsed();
        let report = fleet.cluster.leave(0);
        assert_contains(report.join("\n"), "keep this instance's disk, because no other instance can take its place");
        assert!(fleet.cluster.elapsed() - began < 5 * SECOND);
        fleet.cluster.advance(5 * SECOND);
        assert_eq!(fleet.state(1, "node-0"), Some(Leaving));
        assert_eq!(fleet.all(1), Fleet::data());

        fleet.cluster.restart(0);
        fleet.settle();
    }
}

#[test]
fn instances_that_leave_wait_for_replacements_that_start_at_the_same_moment() {
    let mut fleet = Fleet::filled(central(3));
    (0..3).for_each(|number| fleet.cluster.begin_leave(number));
    fleet.cluster.advance(SECOND);
    (0..3).for_each(|_| _ = fleet.cluster.add());
    (0..3).for_each(|number| assert_eq!(fleet.cluster.leave(number), CLEAN));
    assert_eq!(fleet.all(4), Fleet::data());
}

#[test]
fn if_too_many_instances_leave_at_once_only_the_needed_one_gives_up_and_requests_succeed() {
    for joiners in [0, 1] {
        let mut fleet = Fleet::filled(central(5));
        (0..3).for_each(|number| fleet.cluster.begin_leave(number));
        fleet.cluster.advance(SECOND / 4);
        (0..joiners).for_each(|_| _ = fleet.cluster.add());
        let unclean = (0..3).filter(|number| !fleet.cluster.leave(*number).is_empty()).count();
        assert_eq!(unclean, 1 - joiners);
        assert_eq!(fleet.all(4), Fleet::data());
    }
}

#[test]
fn a_stop_moves_no_rows_unless_the_instance_unregisters() {
    let builder = central(4).configure(|_, config| config.rings[0].unregister_on_shutdown = false);
    let mut fleet = Fleet::filled(builder);
    let step = fleet.status(0).step;
    assert_eq!(fleet.cluster.leave(3), CLEAN);
    fleet.cluster.advance(10 * SECOND);
    assert_eq!(fleet.state(0, "node-3"), Some(Leaving));
    fleet.cluster.restart(3);
    fleet.settle();
    assert_eq!(fleet.status(0).step, step);

    fleet.ring(3).set_unregister_on_shutdown(true);
    assert_eq!(fleet.cluster.leave(3), CLEAN);
    assert_eq!(fleet.members(0), THREE);
}

#[test]
fn only_hand_over_timeout_limits_a_slow_leave() {
    for (limit, is_clean) in [(5 * SECOND, false), (3600 * SECOND, true)] {
        let mut fleet = Fleet::filled(in_zones(central(4)).configure(move |_, config| {
            config.rings[0].hand_over_timeout = limit;
            config.memberlist.leave_timeout = 2 * SECOND;
        }));
        fleet.disk(0).set_latency(1, 2 * SECOND);
        for number in 0..10 {
            (0..4).for_each(|disk| fleet.disk(disk).insert(&format!("tenant-{number}"), TestRow::many(5)));
        }
        let began = fleet.cluster.elapsed();
        let report = fleet.cluster.leave(3);
        assert!(fleet.cluster.elapsed() - began >= 5 * SECOND);
        assert_eq!(report.is_empty(), is_clean, "{report:?}");
        assert!(report.iter().all(|line| line.contains("within hand_over_timeout")), "{report:?}");
        fleet.cluster.advance(SECOND);
        assert_eq!(fleet.state(0, "node-3"), (!is_clean).then_some(Leaving));
    }
}

#[test]
fn a_leave_waits_for_the_running_calls_of_its_store_while_its_handles_still_work() {
    for does_return in [true, false] {
        let builder = central(3).configure(|_, config| config.rings[0].unregister_on_shutdown = false);
        let mut fleet = Fleet::filled(builder);
        let disk = fleet.disk(2);
        disk.set_state(DiskState::Hanging);
        fleet.put(0, &[TestRow::new("alice", 1)]).unwrap();
        fleet.cluster.begin_leave(2);
        fleet.cluster.advance(10 * SECOND);
        assert_eq!(fleet.get(2, "alice"), Ok(Some(TestRow::new("alice", 1))));
        if does_return {
            disk.set_state(DiskState::Working);
            assert_eq!(fleet.cluster.leave(2), CLEAN);
            assert_eq!(disk.rows(TENANT).len(), 41);
        } else {
            assert_contains(fleet.cluster.leave(2).join("\n"), "a call of the store has not returned");
        }
    }
}

#[test]
fn a_stop_of_all_ends_promptly_and_keeps_every_row_on_the_disks_that_are_needed() {
    for builder in both_stores(4) {
        let mut fleet = Fleet::filled(builder);
        let began = fleet.cluster.elapsed();
        (0..4).for_each(|number| fleet.cluster.begin_leave(number));
        for number in 0..4 {
            assert_contains(fleet.cluster.leave(number).join("\n"), "keep this instance's disk");
        }
        assert!(fleet.cluster.elapsed() - began < 60 * SECOND);

        (0..4).for_each(|number| fleet.cluster.restart(number));
        fleet.settle();
        assert_eq!(fleet.all(0), Fleet::data());
        fleet.wait_for_copies(&Fleet::data());
    }
}

#[test]
fn a_read_only_instance_is_drained_and_stays_ready_as_a_gateway() {
    let fleet = Fleet::filled(Cluster::builder(4));
    assert!(fleet.status(3).is_disk_needed);
    fleet.cluster.run(fleet.ring(3).set_read_only(true)).unwrap();
    fleet.wait_for(3, |status| !status.is_disk_needed);
    assert_eq!(fleet.members(3), THREE);
    fleet.cluster.until("the disk is empty", || fleet.disk(3).row_count() == 0);
    fleet.settle();
    assert_eq!(fleet.all(3), Fleet::data());

    fleet.cluster.run(fleet.ring(3).set_read_only(false)).unwrap();
    fleet.settle();
    assert_ne!(fleet.disk(3).row_count(), 0);
}

#[test]
fn forgetting_a_dead_instance_restores_its_copies() {
    for builder in both_stores(4) {
        let mut fleet = Fleet::filled(builder);
        fleet.cluster.kill(3);
        fleet.cluster.advance(20 * SECOND);
        assert_eq!(fleet.status(0).health, RowsHealth::Degraded);

        assert!(fleet.cluster.run(fleet.ring(0).forget("node-3")).unwrap());
        fleet.wait_for_copies(&Fleet::data());
        fleet.settle();
        assert_eq!(fleet.members(1), THREE);
    }
}

#[test]
fn a_member_that_the_ring_lacks_stays_until_it_is_forgotten() {
    let mut fleet = Fleet::filled(Cluster::builder(4));
    (0..4).for_each(|number| fleet.cluster.kill(number));
    (0..3).for_each(|number| fleet.cluster.restart(number));
    fleet.cluster.advance(20 * SECOND);
    assert_eq!(fleet.state(0, "node-3"), None);
    assert_eq!(fleet.members(0).len(), 4);

    assert!(!fleet.cluster.run(fleet.ring(0).forget("node-4")).unwrap());
    assert!(fleet.cluster.run(fleet.ring(0).forget("node-3")).unwrap());
    fleet.wait_for_copies(&Fleet::data());
    fleet.settle();
    assert_eq!(fleet.members(1), THREE);
}
