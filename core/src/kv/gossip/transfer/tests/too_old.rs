//! Nodes beside a member without pages, which is always `n0`.

use super::fleet::{Fleet, PREFIX, TICK};
use super::{KEYS, SECOND, caught_up, export_beside, sources};

/// Returns a fleet of `count` members with all keys, of which the first has no pages.
fn with_too_old(count: usize) -> Fleet {
    let mut fleet = sources(1, count);
    fleet.pass(10 * SECOND);
    fleet.set_pages(0, false);
    fleet
}

/// Adds a member, and checks that it still waits after every timeout.
#[track_caller]
fn add_waiting(fleet: &mut Fleet) -> usize {
    let member = fleet.add();
    fleet.pass(120 * SECOND);
    assert_waits(fleet, member);
    member
}

#[track_caller]
fn assert_waits(fleet: &Fleet, member: usize) {
    let status = fleet.status(member);
    assert!(status.blocks_readiness, "{status:?}");
    assert!(status.progress.unwrap().contains("waiting for n0"));
    assert_names_remedy(status.stalled);
}

#[track_caller]
fn assert_names_remedy(text: Option<String>) {
    let text = text.unwrap();
    for part in ["n0 runs a release of Annulus that is too old", "to 0.1.6 first", "stop all nodes", "its metadata"] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn a_node_waits_until_the_member_announces_pages_and_then_gets_its_keys() {
    let mut fleet = with_too_old(1);
    let members = [add_waiting(&mut fleet), add_waiting(&mut fleet)];
    fleet.set_pages(0, true);
    for member in members {
        fleet.catch_up(member);
        assert_eq!(fleet.keys(member).len(), KEYS);
        assert_eq!(fleet.status(member), caught_up());
    }
}

#[test]
fn a_node_pulls_from_a_source_but_waits_until_the_member_has_stopped() {
    let mut fleet = with_too_old(2);
    let member = add_waiting(&mut fleet);
    assert_eq!(fleet.keys(member).len(), KEYS);

    fleet.set_live(0, false);
    fleet.pass(SECOND);
    assert_eq!(fleet.status(member), caught_up());
}

#[test]
fn an_empty_source_does_not_hide_the_keys_of_a_member_that_gains_pages() {
    let mut fleet = with_too_old(2);
    (0..2).for_each(|source| fleet.set_live(source, false));
    for _ in 0..2 {
        fleet.add();
    }
    fleet.pass(SECOND);
    fleet.set_live(0, true);
    let member = add_waiting(&mut fleet);

    fleet.set_pages(0, true);
    fleet.catch_up(member);
    assert_eq!(fleet.keys(member).len(), KEYS);
}

#[test]
fn every_waiting_node_reports_missing_keys_if_the_member_stops_with_the_only_copy() {
    let mut fleet = with_too_old(1);
    let members = [add_waiting(&mut fleet), add_waiting(&mut fleet), add_waiting(&mut fleet)];
    fleet.set_live(0, false);
    fleet.pass(30 * SECOND);
    for member in members {
        let status = fleet.status(member);
        assert_eq!(status.progress, None);
        assert!(status.incomplete.is_some_and(|text| text.contains("n0 was too old")), "n{member}");
    }
}

#[test]
fn a_node_that_started_alone_waits_when_it_meets_the_member_until_the_wait_is_skipped() {
    let mut fleet = with_too_old(1);
    fleet.set_live(0, false);
    let member = fleet.add();
    fleet.catch_up(member);
    fleet.set_live(0, true);
    fleet.pass(TICK);
    assert_waits(&fleet, member);

    let waiting = &mut fleet.members[member];
    waiting.transfers.skip(fleet.now, &waiting.store);
    fleet.pass(60 * SECOND);
    assert_eq!(fleet.status(member), caught_up());
}

#[test]
fn a_node_that_has_caught_up_stays_ready_and_names_the_member_while_it_is_alive() {
    let mut fleet = with_too_old(2);
    fleet.pass(SECOND);
    assert_eq!(fleet.status(1).progress, None);
    assert_names_remedy(fleet.status(1).incomplete);

    fleet.set_live(0, false);
    fleet.pass(TICK);
    assert_eq!(fleet.status(1), caught_up());
}

#[test]
fn an_export_is_refused_while_the_member_is_alive() {
    for count in [2, 3] {
        let mut fleet = with_too_old(count);
        assert_names_remedy(export_beside(&mut fleet, 1, |_, _| ()));
        fleet.set_pages(0, true);
        assert_eq!(export_beside(&mut fleet, 0, |_, _| ()), None);
    }
}

#[test]
fn a_leave_is_clean_only_if_another_member_takes_the_keys() {
    for count in [2, 3] {
        let mut fleet = with_too_old(count);
        fleet.fill(1, &format!("{PREFIX}last"), 1, 1);
        let leaving = &mut fleet.members[1];
        leaving.transfers.leave(fleet.now, &leaving.store);
        fleet.pass(60 * SECOND);
        match count {
            2 => assert_names_remedy(fleet.status(1).delays_leave),
            _ => assert_eq!(fleet.status(1).delays_leave, None),
        }
    }
}
