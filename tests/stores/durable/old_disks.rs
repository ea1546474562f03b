//! Disks that return after their nodes were off for a long time.

use super::confirming::remove_absent;
use super::*;

const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);

/// Returns a fleet whose node 2 stopped before the removals, which the others have had for `time`.
fn after_missed_removals(time: Duration) -> Fleet {
    let mut fleet = Fleet::new(3);
    fleet.fill();
    fleet.kill(&[2]);
    fleet.remove();
    fleet.advance(time);
    fleet
}

#[test]
fn a_disk_that_returns_within_the_window_brings_nothing_back() {
    let mut fleet = after_missed_removals(3 * MINUTE);
    fleet.start(&[2]);
    fleet.assert_entries(&["kept"]);
    assert_eq!(fleet.findings("disk_"), "");
}

#[test]
fn an_outdated_disk_is_set_aside_if_the_cluster_has_its_changes() {
    let mut fleet = after_missed_removals(2 * WINDOW);
    fleet.start(&[2]);
    fleet.assert_entries(&["kept"]);

    let aside = fleet.files_set_aside(2).remove(0);
    fleet.assert_finding("disk_replaced", aside.file_name().unwrap().to_str().unwrap());
    assert_eq!(fleet.findings("disk_outdated"), "");
    assert_eq!(keys_in(&aside), ["app/one", "app/two"]);
}

#[test]
fn the_disk_of_a_node_that_left_just_after_a_write_is_set_aside_too() {
    let mut fleet = Fleet::new(3);
    fleet.fill();
    fleet.add(2, "one", "last");
    fleet.confirm(2, "one", 1).unwrap();
    fleet.cluster.leave(2);
    fleet.remove();
    fleet.advance(2 * WINDOW);

    fleet.start(&[2]);
    fleet.assert_entries(&["kept", "last"]);
}

#[test]
fn an_outdated_disk_with_the_only_copy_of_a_change_is_merged_and_named() {
    let mut fleet = Fleet::new(3);
    fleet.fill();
    fleet.kill(&[0]);
    fleet.add(1, "zero", "only copy");
    fleet.confirm(1, "zero", 2).unwrap();
    fleet.kill(&[1, 2]);
    fleet.start(&[0]);
    fleet.remove();
    fleet.advance(2 * WINDOW);

    fleet.start(&[1]);
    assert!(fleet.run(fleet.kv(0).get("zero")).unwrap().is_some());
    fleet.assert_finding("disk_outdated", "node node-1");
}

#[test]
fn a_node_that_went_on_alone_with_an_old_disk_is_named_when_the_others_return() {
    let mut fleet = after_missed_removals(2 * WINDOW);
    fleet.kill(&[0, 1]);
    fleet.start(&[2]);
    fleet.assert_finding("catch_up_stalled", "Start node-0, node-1");
    assert!(fleet.run(fleet.kv(2).get("one")).is_err());

    fleet.run(fleet.node(2).skip_catch_up());
    fleet.advance(SECOND);
    fleet.assert_entries(FILLED);
    // The doubt outlasts a restart.
    fleet.cluster.leave(2);
    fleet.start(&[2]);
    fleet.start(&[0]);
    fleet.assert_finding("disk_outdated", "node node-2");
}

#[test]
fn a_fleet_that_was_off_for_a_month_starts_by_itself_in_any_order() {
    for missed_for in [2 * SECOND, 2 * WINDOW] {
        for order in [[0, 1, 2], [2, 1, 0]] {
            let mut fleet = after_missed_removals(missed_for);
            fleet.kill(&[0, 1]);
            fleet.advance(MONTH);
            order.into_iter().for_each(|node| fleet.start(&[node]));

            fleet.assert_entries(&["kept"]);
            assert_eq!(fleet.findings("disk_outdated"), "", "{missed_for:?} {order:?}");
        }
    }
}

#[test]
fn a_single_node_starts_by_itself_after_a_month() {
    let mut fleet = Fleet::new(1);
    fleet.fill();
    fleet.remove();
    fleet.advance(2 * WINDOW);
    fleet.kill(&[0]);
    fleet.advance(MONTH);
    fleet.start(&[0]);
    fleet.assert_entries(&["kept"]);
    assert_eq!(fleet.findings("disk_"), "");
}

#[test]
fn a_prefix_without_a_roster_does_not_wait_for_a_node_that_left_just_before_the_stop() {
    let mut fleet = Fleet::new(3);
    // A tombstone without a key reaches the disks, but founds no roster.
    remove_absent(&fleet, 0, "one", "entry");
    fleet.advance(2 * SECOND);
    fleet.cluster.leave(2);
    fleet.advance(SECOND);
    fleet.kill(&[0, 1]);
    fleet.advance(MONTH);

    fleet.start(&[0, 1]);
    assert_eq!(fleet.findings("catch_up_"), "");
    fleet.assert_entries(&[]);
}

#[test]
fn an_empty_node_waits_while_another_does_and_one_command_ends_both_waits() {
    let mut fleet = Fleet::new(3);
    fleet.fill();
    fleet.kill(ALL);
    fleet.advance(MONTH);
    std::fs::remove_file(fleet.file(1)).unwrap();
    fleet.start(&[0, 1]);
    assert!(fleet.run(fleet.kv(1).get("one")).is_err());

    fleet.run(fleet.node(0).skip_catch_up());
    fleet.advance(5 * SECOND);
    fleet.assert_entries(FILLED);
}

#[test]
fn a_member_without_the_window_makes_an_offline_disk_outdated() {
    let mut fleet = Fleet::new(3);
    fleet.fill();
    fleet.kill(&[1, 2]);
    fleet.configure.replace(|_, config| config.memberlist.removal_window = Duration::ZERO);
    fleet.start(&[1]);
    fleet.remove();
    fleet.advance(2 * MINUTE);
    fleet.kill(&[1]);

    fleet.configure.replace(|_, _| ());
    fleet.start(&[1, 2]);
    fleet.assert_entries(&["kept"]);
    assert_eq!(fleet.files_set_aside(2).len(), 1);
}

#[test]
fn an_earlier_power_cut_makes_no_later_restart_look_outdated() {
    let mut fleet = Fleet::with(3, |number, config| config.memberlist.durable = number < 2);
    fleet.fill();
    fleet.kill(ALL);
    fleet.start(ALL);
    fleet.remove();
    fleet.advance(4 * WINDOW);

    fleet.kill(ALL);
    for node in [2, 1, 0] {
        fleet.start(&[node]);
    }
    fleet.kill(&[1, 2]);
    fleet.start(&[2, 1]);
    fleet.assert_entries(&["kept"]);
    assert_eq!(fleet.findings("disk_"), "");
}

/// Returns a fleet that was off for a month, and whose node 2 lacks the removals. Nodes 0 and 1 have loaded their disks,
/// passed their values to a new node with these settings, and left.
fn after_the_loaders_left(configure: Configure) -> Fleet {
    let mut fleet = after_missed_removals(MINUTE);
    fleet.kill(&[0, 1]);
    fleet.advance(MONTH);
    fleet.start(&[0, 1]);

    fleet.configure.replace(configure);
    fleet.cluster.add();
    fleet.advance(5 * SECOND);
    fleet.configure.replace(|_, _| ());
    fleet.cluster.leave(0);
    fleet.cluster.leave(1);
    fleet
}

#[test]
fn a_new_node_keeps_old_removals_after_the_nodes_that_loaded_them_have_left() {
    let with_disk: Configure = |_, _| ();
    let without_disk: Configure = |_, config| config.memberlist.durable = false;
    for configure in [with_disk, without_disk] {
        let mut fleet = after_the_loaders_left(configure);
        fleet.advance(5 * SECOND);
        fleet.start(&[0, 1]);
        fleet.start(&[2]);
        fleet.assert_entries(&["kept"]);
        assert_eq!(fleet.findings("disk_"), "");
    }
}

#[test]
fn a_new_node_drops_old_removals_when_the_hold_has_ended() {
    let mut fleet = after_the_loaders_left(|_, _| ());
    fleet.advance(WINDOW);
    fleet.start(&[0, 1]);
    fleet.start(&[2]);
    fleet.assert_entries(&["kept"]);
    assert_eq!(fleet.files_set_aside(2).len(), 1);
}
