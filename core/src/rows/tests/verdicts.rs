//! The status, obstacles, readiness and the end of a leave.

use std::time::Duration;

use super::fixtures::{active, disk, layout, member, record, survey, unfounded};
use crate::rows::decisions::survey::Survey;
use crate::rows::decisions::upkeep::{Standing, Upkeep};
use crate::rows::model::message::{Failure, Progress, Wish};
use crate::rows::model::record::Record;
use crate::rows_status::{RowsHealth, RowsStatus};

fn status(survey: &Survey) -> RowsStatus {
    RowsStatus::of("ring", "profiles", survey)
}

/// Returns the state of a member that has compared its rows at this record.
fn settled(id: &str, record: &Record) -> Upkeep {
    let mut upkeep = Upkeep::new(Some(record));
    upkeep.has_rows = record.installed.names(disk(id));
    upkeep.repair.finish(upkeep.repair);
    upkeep.observe(disk(id), &survey(record));
    upkeep
}

#[test]
fn each_verdict_names_its_cause() {
    let fleet = || survey(&record("a1 b1 c1"));
    let mut founded_twice = fleet();
    founded_twice.failures.insert("d1".to_owned(), Failure::OtherFounding);
    let changing = survey(&record("a1 b1 c1").begin(layout("a1 a2 b1 b2 c1")));
    let replacing = Record { barred: [disk("a1"), disk("b1")].into(), ..record("a1 b1 c1") };
    for (survey, health, cause) in [
        (Survey::default(), RowsHealth::Unknown, "has not read the ring"),
        (unfounded("a1 b1").silent("c1"), RowsHealth::Unknown, "c1: timed out"),
        (unfounded("a1 b1 c1"), RowsHealth::Unfounded, "`annulus rows found ring profiles`"),
        (unfounded("a1 b1"), RowsHealth::Unfounded, "cannot succeed yet"),
        (survey(&Record::found(7, layout("a1 b1 c1"))).silent("d1"), RowsHealth::Founding, "d1: timed out"),
        (fleet(), RowsHealth::Healthy, "3 copies, among 3 members"),
        (changing.clone().with("a2", |one| one.has_rows = false), RowsHealth::Healthy, "among 3 members"),
        (fleet().silent("a1"), RowsHealth::Degraded, "a1: timed out"),
        (fleet().emptied("a1"), RowsHealth::Degraded, "a1: it has another disk"),
        (fleet().with("a1", |one| one.lacks_copies = true), RowsHealth::Degraded, "a1: it is catching up"),
        (fleet().with("a1", |one| one.unreadable = Some("row x".to_owned())), RowsHealth::Degraded, "read row x"),
        (fleet().with("a1", |one| one.store_failure = Some("full".to_owned())), RowsHealth::Degraded, "fails: full"),
        (fleet().silent("a1").emptied("b1"), RowsHealth::Failing, "`annulus rows accept-loss ring profiles"),
        (changing.silent("a2 b2"), RowsHealth::Failing, "by itself"),
        (survey(&replacing).emptied("a1 b1"), RowsHealth::Failing, "by itself"),
        (founded_twice, RowsHealth::Failing, "other founding: d1"),
    ] {
        let status = status(&survey);
        assert_eq!(status.health, health, "{}", status.summary);
        assert!(status.summary.contains(cause), "{}", status.summary);
    }
}

#[test]
fn a_member_may_stop_only_if_the_other_domains_of_both_layouts_are_whole() {
    let may_stop = |survey: Survey| {
        let members = status(&survey).members.into_iter().filter(|member| member.may_stop);
        members.map(|member| member.id).collect::<Vec<_>>().join(" ")
    };
    let fleet = record("a1 a2 b1 c1");
    assert_eq!(may_stop(survey(&fleet)), "a1 a2 b1 c1");
    assert_eq!(may_stop(survey(&fleet).silent("a1")), "a1 a2");
    assert_eq!(may_stop(survey(&fleet).with("b1", |one| one.has_rows = false)), "b1");
    assert_eq!(may_stop(survey(&fleet.begin(layout("a1 a2 b1 c1 c2"))).silent("c2")), "c1 c2");
}

#[test]
fn a_change_reports_its_progress() {
    let pulling = survey(&record("a1 b1 c1").begin(layout("a1 b1 c2"))).with("c2", |one| one.has_pulled = false);
    assert_eq!(status(&pulling).change.unwrap().rows_left, None);

    let counted = pulling.with("c2", |one| one.progress = Progress { copied: 30, total: Some(100) });
    let change = status(&counted).change.unwrap();
    assert!(change.description.contains("c2 joins") && change.description.contains("c1 leaves"));
    assert_eq!(change.rows_copied, 30);
    assert_eq!(change.rows_left, Some(70));
    assert_eq!(change.waits_for, ["c2"]);
    assert_eq!(change.obstacle, None);
}

#[test]
fn whatever_blocks_a_change_is_an_obstacle() {
    let calm = survey(&record("a1 b1 c1"));
    let changing = survey(&record("a1 b1 c1").begin(layout("a1 a2 b1 b2 c1")));
    let founding = survey(&Record::found(7, layout("a1 b1 c1")));
    let blocked = |survey: &Survey, ids| survey.clone().with(ids, |one| one.obstacle = Some("slow".to_owned()));
    let failing = |ids| calm.clone().with(ids, |one| one.store_failure = Some("full".to_owned()));

    assert_eq!(failing("a1").obstacle(), None);
    assert_eq!(failing("a1 b1").obstacle().unwrap(), "a1: its store fails: full; b1: its store fails: full");
    assert_eq!(blocked(&changing, "a2").obstacle(), None);
    assert_eq!(blocked(&changing, "a2 b2").obstacle().unwrap(), "a2: slow; b2: slow");
    assert_eq!(founding.obstacle(), None);
    assert_eq!(blocked(&founding, "d1").obstacle().unwrap(), "d1: slow");
    assert!(calm.silent("a1 b1").obstacle().unwrap().starts_with("the layout has no quorum"));
}

#[test]
fn rows_expire_by_the_earliest_clock_of_a_quorum() {
    let skewed = survey(&record("a1 b1 c1")).with("a1", |one| one.clock = Duration::MAX);
    assert_eq!(skewed.cutoff(), Duration::from_secs(100));
    assert_eq!(skewed.silent("b1 c1").cutoff(), Duration::ZERO);
}

#[test]
fn a_disk_is_free_once_a_quorum_has_saved_a_record_without_it() {
    let pending = record("a1 a2 b1 c1").begin(layout("a1 b1 c1"));
    let installed = survey(&pending.install());
    assert!(installed.is_free(disk("a2"), false));
    assert!(!installed.is_free(disk("a2"), true));
    assert!(!installed.silent("a1 b1").is_free(disk("a2"), false));
    assert!(!survey(&pending).is_free(disk("a2"), false));
    assert!(!survey(&Record::found(7, layout("a1 b1 c1"))).is_free(disk("a2"), false));
}

#[test]
fn a_new_member_is_ready_once_it_has_pulled_and_a_quorum_has_saved_the_installation() {
    let own = disk("a2");
    let before = record("a1 b1 c1");
    let pending = before.begin(layout("a2 b1 c1"));
    let installed = pending.install();
    for has_pulled in [true, false] {
        let mut upkeep = settled("a2", &before);
        assert_eq!(upkeep.why_not_ready(own, &before), Some("it waits to join the layout"));
        upkeep.advance(own, Some(&before), &pending);
        upkeep.pulled = has_pulled.then_some(pending.stamp.step);
        upkeep.observe(own, &survey(&pending));
        assert_eq!(upkeep.why_not_ready(own, &pending), Some("it is copying its rows"));

        upkeep.advance(own, Some(&pending), &installed);
        assert_eq!(upkeep.repair.is_due(), !has_pulled);
        upkeep.observe(own, &survey(&installed).silent("b1 c1"));
        assert!(upkeep.why_not_ready(own, &installed).is_some());
        upkeep.observe(own, &survey(&installed));
        assert_eq!(upkeep.why_not_ready(own, &installed).is_none(), has_pulled);
    }
}

#[test]
fn a_pull_counts_only_for_its_own_step_and_not_during_a_founding() {
    let has_rows_after = |pending: &Record, after: &Record| {
        let mut upkeep = settled("a2", pending);
        upkeep.pulled = Some(pending.stamp.step);
        upkeep.advance(disk("a2"), Some(pending), after);
        upkeep.has_rows
    };
    let pending = record("a1 b1 c1").begin(layout("a2 b1 c1"));
    let founding = Record { is_open: false, ..pending.clone() };
    assert!(has_rows_after(&pending, &pending.install().next()));
    assert!(!has_rows_after(&pending, &pending.next().begin(layout("a2 b1 c1")).install()));
    assert!(!has_rows_after(&founding, &founding.install()));
}

#[test]
fn a_write_that_is_missed_during_a_change_is_repaired_again_after_it() {
    let before = record("a1 a2 b1 c1");
    let pending = before.begin(layout("a1 b1 c1"));
    for has_missed in [true, false] {
        let mut upkeep = settled("a1", &before);
        upkeep.advance(disk("a1"), Some(&before), &pending);
        upkeep.pulled = Some(pending.stamp.step);
        if has_missed {
            upkeep.repair.demand();
            upkeep.repair.finish(upkeep.repair);
        }
        upkeep.advance(disk("a1"), Some(&pending), &pending.install());
        assert!(upkeep.has_rows);
        assert_eq!(upkeep.repair.is_due(), has_missed);
    }
}

#[test]
fn a_demand_during_a_repair_outlasts_it() {
    let mut repair = Upkeep::new(None).repair;
    let before = repair;
    repair.demand();
    repair.finish(before);
    assert!(repair.is_due());
    repair.finish(repair);
    assert!(!repair.is_due());
}

#[test]
fn an_offer_to_join_binds_until_the_next_step_even_across_a_restart() {
    let before = record("a1 b1 c1");
    let wish = |upkeep: &mut Upkeep, record: &Record, standing| upkeep.wish("a2", disk("a2"), Some(record), standing);
    let mut upkeep = Upkeep::new(None);
    assert_eq!(wish(&mut upkeep, &before, Standing::Inactive), Wish::Keep);
    assert_eq!(wish(&mut upkeep, &before, Standing::Drained), Wish::Leave { has_offered: false });
    assert_eq!(wish(&mut upkeep, &before, active("a2")), Wish::Join(member("a2")));
    upkeep.is_leaving = true;
    assert_eq!(wish(&mut upkeep, &before, active("a2")), Wish::Leave { has_offered: true });
    assert_eq!(wish(&mut upkeep, &before.next(), active("a2")), Wish::Leave { has_offered: false });
    assert!(Upkeep::new(Some(&before)).has_offered(disk("a2"), &before));
}
