//! The next step for each kind of survey, the first layout, and accepted losses.

use std::collections::BTreeSet;

use super::fixtures::{disk, layout, record, survey, unfounded};
use crate::rows::decisions::plan::{Change, accept_loss, first_layout, next_change};
use crate::rows::decisions::survey::Survey;
use crate::rows::model::layout::DiskId;
use crate::rows::model::message::{Report, Wish};
use crate::rows::model::record::Record;
use crate::rows_status::ShardSizes;

fn begin(ids: &str) -> Option<Change> {
    Some(Change::Begin(layout(ids)))
}

fn fail_store(report: &mut Report) {
    report.store_failure = Some("no space".to_owned());
}

fn lose(survey: &Survey, ids: &str) -> Result<Record, String> {
    accept_loss(survey, survey.record.as_ref().unwrap(), &ids.split_whitespace().map(disk).collect())
}

#[test]
fn joins_and_leaves_in_all_zones_make_one_layout() {
    let calm = survey(&record("a1 a2 b1 c1"));
    assert_eq!(next_change(&calm), None);
    assert_eq!(next_change(&calm.joining("b2 c2").leaving("a1 b1")), begin("a2 b2 c1 c2"));
}

#[test]
fn a_silent_member_stays_until_it_is_dismissed() {
    let crashed = survey(&record("a1 a2 b1 c1")).silent("a2");
    assert_eq!(next_change(&crashed), None);
    assert_eq!(next_change(&crashed.clone().joining("b2")), begin("a1 a2 b1 b2 c1"));
    assert_eq!(next_change(&crashed.dismissed("a2")), begin("a1 b1 c1"));
    assert_eq!(next_change(&survey(&record("a1 a2 b1 c1")).dismissed("a2")), None, "it has returned");
}

#[test]
fn an_empty_disk_replaces_its_predecessor() {
    let mut wanted = layout("a1 b1 c1");
    wanted.members.get_mut("a1").unwrap().disk = DiskId(0x1a1);
    assert_eq!(next_change(&survey(&record("a1 b1 c1")).emptied("a1")), Some(Change::Begin(wanted)));
}

#[test]
fn nothing_changes_without_a_quorum() {
    let joining = survey(&record("a1 a2 b1 c1")).joining("c2");
    assert_eq!(next_change(&joining.clone().silent("a1 a2")), begin("a1 a2 b1 c1 c2"));
    assert_eq!(next_change(&joining.clone().silent("a1 b1")), None);
    assert_eq!(next_change(&joining.emptied("a1 b1")), None);
}

#[test]
fn no_layout_has_fewer_domains_than_replicas() {
    assert_eq!(next_change(&survey(&record("a1 b1 c1 c2")).leaving("c1 c2")), None);
    assert_eq!(next_change(&survey(&record("a1 b1 c1 d1")).leaving("c1")), begin("a1 b1 d1"));
    let two_zones_go = survey(&record("a1 b1 c1 d1")).silent("c1").dismissed("c1").leaving("d1");
    assert_eq!(next_change(&two_zones_go), begin("a1 b1 d1"), "d1 is only drained");
    assert_eq!(next_change(&two_zones_go.dismissed("d1")), begin("a1 b1 c1"), "d1 is about to stop");
}

#[test]
fn a_drained_member_takes_over_from_a_forgotten_one_but_a_leaving_member_does_not() {
    let drained = survey(&record("a1 b1 c1 c2")).silent("c1").dismissed("c1").leaving("c2");
    assert_eq!(next_change(&drained), begin("a1 b1 c2"));
    assert_eq!(next_change(&drained.dismissed("c2")), None);
}

#[test]
fn a_stop_of_the_whole_fleet_moves_nothing() {
    let stopping = survey(&record("a1 a2 b1 c1")).silent("a2").dismissed("a2").leaving("b1 c1");
    assert_eq!(next_change(&stopping), begin("a1 b1 c1"));
    assert_eq!(next_change(&stopping.leaving("a1")), None);
}

#[test]
fn an_instance_with_a_failing_store_does_not_join() {
    assert_eq!(next_change(&survey(&record("a1 b1 c1")).joining("a2").with("a2", fail_store)), None);
}

#[test]
fn settings_change_once_all_instances_have_them_and_they_fit() {
    let with_factor =
        |factor, ids| survey(&record("a1 b1 c1 d1")).with(ids, move |one| one.replication.factor = factor);
    let mut wanted = layout("a1 b1 c1 d1");
    wanted.replication.factor = 4;
    assert_eq!(next_change(&with_factor(4, "a1 b1 c1 d1")), Some(Change::Begin(wanted)));
    assert_eq!(next_change(&with_factor(4, "a1 b1 c1")), None);
    assert_eq!(next_change(&with_factor(5, "a1 b1 c1 d1")), None);
    assert_eq!(next_change(&with_factor(2, "a1 b1 c1 d1")), None);
}

#[test]
fn a_withdrawn_offer_gets_a_step_of_its_own() {
    let calm = survey(&record("a1 b1 c1"));
    assert_eq!(next_change(&calm.clone().leaving("a2")), None);
    assert_eq!(next_change(&calm.with("a2", |one| one.wish = Wish::Leave { has_offered: true })), Some(Change::Skip));
}

#[test]
fn an_installation_waits_for_members_that_are_pulling_but_not_for_one_stalled_domain() {
    let pulled = survey(&record("a1 b1 c1").begin(layout("a1 a2 b1 b2 c1")));
    let stall = |one: &mut Report| {
        one.has_pulled = false;
        one.obstacle = Some("slow".to_owned());
    };
    assert_eq!(next_change(&pulled), Some(Change::Install));
    assert_eq!(next_change(&pulled.clone().with("a2", |one| one.has_pulled = false)), None);
    assert_eq!(next_change(&pulled.clone().with("a2", stall)), Some(Change::Install));
    assert_eq!(next_change(&pulled.clone().silent("a2")), Some(Change::Install));
    assert_eq!(next_change(&pulled.with("a2 b2", stall)), None);
}

#[test]
fn an_installation_waits_until_a_restarted_member_has_compared_its_rows() {
    let pulled = survey(&record("a1 b1 c1").begin(layout("a1 a2 b1 c1")));
    let restarted = pulled.clone().with("b1", |one| one.has_rows = false);
    assert_eq!(next_change(&restarted), None);
    assert_eq!(next_change(&restarted.with("b1", |one| one.obstacle = Some("slow".to_owned()))), Some(Change::Install));
    assert_eq!(next_change(&pulled.with("a2", |one| one.has_rows = false)), Some(Change::Install), "a2 only joins");
}

#[test]
fn a_pending_layout_that_fails_in_two_domains_is_abandoned() {
    let pulled = survey(&record("a1 b1 c1").begin(layout("a1 a2 b1 b2 c1")));
    assert_eq!(next_change(&pulled.clone().silent("a2 b2")), Some(Change::Abandon));
    assert_eq!(next_change(&pulled.silent("c1").with("a2", fail_store)), Some(Change::Abandon));
}

#[test]
fn a_founding_ends_when_every_instance_has_delivered_its_rows() {
    let founding = survey(&Record::found(7, layout("a1 a2 b1 c1")));
    assert_eq!(next_change(&founding), Some(Change::Open));
    assert_eq!(next_change(&founding.clone().leaving("a2")), Some(Change::Open), "it leaves afterwards");
    assert_eq!(next_change(&founding.clone().with("a2", |one| one.has_rows = false)), None);
    assert_eq!(next_change(&founding.clone().leaving("d1").with("d1", |one| one.has_swept = false)), None);
    assert_eq!(next_change(&founding.silent("d1")), None);
}

#[test]
fn the_first_layout_needs_every_instance_and_enough_domains() {
    let first = |survey: Survey| first_layout(&survey, ShardSizes::default());
    let all = || unfounded("a1 b1 c1");
    assert_eq!(first(all().leaving("d1")), Ok(layout("a1 b1 c1")));
    for (survey, cause) in [
        (Survey { ring: None, ..all() }, "has not read the ring"),
        (all().silent("d1"), "d1: timed out"),
        (all().with("a1", fail_store), "the store of a1 fails: no space"),
        (all().with("a1", |one| one.wish = Wish::Keep), "a1 is not ACTIVE"),
        (all().with("a1", |one| one.replication.has_zones = false), "the instances differ"),
        (all().with("a1 b1 c1", |one| one.replication.factor = 2), "must be at least 3"),
        (unfounded("a1 a2 b1"), "need 3 zones, but the ring has 2 zones"),
    ] {
        let refusal = first(survey).unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
    }
}

#[test]
fn a_loss_is_refused_unless_it_is_necessary_and_complete() {
    let fleet = || survey(&record("a1 a2 b1 c1"));
    let changing = survey(&record("a1 b1 c1").begin(layout("a1 b1 c1 c2")));
    for (survey, lost, cause) in [
        (fleet().emptied("a1 b1"), "a1 d1", "no member has the disk 00000000000000d1"),
        (fleet().emptied("a1 b1"), "a1 b1 c1", "the disk 00000000000000c1 responds"),
        (fleet().silent("a1 a2"), "a1 a2", "the other members have every row"),
        (fleet().emptied("a1 b1").silent("a2"), "a1 b1", "a2 with the disk 00000000000000a2"),
        (changing.clone().emptied("a1 b1").silent("c2"), "a1 b1", "c2 with the disk 00000000000000c2"),
        (fleet().silent("a1 b1"), "a1 b1", "too few instances can replace"),
    ] {
        let refusal = lose(&survey, lost).unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
    }
    assert_eq!(lose(&changing.emptied("a1 b1").silent("c2"), "a1 b1 c2").unwrap().pending, None);
}

#[test]
fn after_an_accepted_loss_the_remaining_members_replace_the_lost_ones() {
    let before = record("a1 b1 c1");
    let after = lose(&survey(&before).silent("a1 b1").joining("a2 b2"), "a1 b1").unwrap();
    assert_eq!(after.barred, BTreeSet::from([disk("a1"), disk("b1")]));
    assert!(after.awaits_replacements());
    assert!(after.stamp > before.next().next().stamp, "it outranks the steps of the lost members");

    let replacing = survey(&after).silent("a1 b1").joining("a2 b2");
    assert_eq!(next_change(&replacing), begin("a2 b2 c1"));
    assert_eq!(next_change(&replacing.silent("c1")), None);
    assert!(!after.begin(layout("a2 b2 c1")).install().awaits_replacements());
}

#[test]
fn the_loss_of_all_disks_installs_their_replacements_like_a_founding() {
    let after = lose(&survey(&record("a1 b1 c1")).silent("a1 b1 c1").joining("a2 b2 c2"), "a1 b1 c1").unwrap();
    assert_eq!(after.installed, layout("a2 b2 c2"));
    assert!(!after.is_open);
    assert_eq!(next_change(&survey(&after).silent("a1 b1 c1")), Some(Change::Open));
}
