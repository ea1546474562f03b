//! The proof that a disk has gone back in time, and the cases in which notes no longer hold.

use super::fixtures::{disk, layout, record, report};
use crate::rows::decisions::notes::{Notes, Unswept};
use crate::rows::decisions::saved::Saved;
use crate::rows::model::log::{Mark, Start};
use crate::rows::model::message::Report;
use crate::rows::model::record::Record;

fn saved(record: &Record) -> Saved {
    Saved { record: Some(record.clone()), ..Saved::new("a1".to_owned(), disk("a1")) }
}

/// Returns the notes of a1, which has compared its rows with b1, and has swept.
fn at_rest(record: &Record) -> Notes {
    let mut notes = Notes::default();
    notes.resume(&saved(record), false);
    let log = Some(Mark { start: Start { ordinal: 0, id: 1 }, number: 5 });
    notes.begin_comparison(&Report { log, ..report(disk("b1")) });
    notes.finish_comparison(disk("b1"));
    notes.unswept = Unswept::default();
    notes
}

#[test]
fn only_a_mark_that_the_history_lacks_proves_that_a_disk_has_gone_back() {
    let mut notes = Notes::default();
    notes.begin_run(11, 0);
    let mut snapshot = notes.clone();
    let first = notes.own_mark(70).unwrap();
    notes.begin_run(12, 70);
    let second = notes.own_mark(70).unwrap();
    assert!(!notes.has_gone_back(first, 70) && !notes.has_gone_back(second, 70));
    assert!(snapshot.has_gone_back(second, 70));

    // The snapshot was taken at 50, and has since been written beyond both marks.
    snapshot.begin_run(13, 50);
    assert!(snapshot.has_gone_back(first, 99) && snapshot.has_gone_back(second, 99));
    assert!(!snapshot.has_gone_back(Mark { number: 50, ..first }, 99));
    assert!(snapshot.has_gone_back(snapshot.own_mark(100).unwrap(), 99));

    (0..64).for_each(|id| snapshot.begin_run(id, 99));
    assert!(!snapshot.has_gone_back(first, 99) && !snapshot.has_gone_back(second, 99));
}

#[test]
fn notes_hold_only_for_their_own_step_and_disk() {
    let record = record("a1 b1 c1");
    let resumed = |saved: Saved| {
        let mut notes = at_rest(&record);
        notes.resume(&saved, false);
        notes
    };
    assert_eq!(resumed(saved(&record)), at_rest(&record));
    for other in [saved(&record.next()), Saved { disk: disk("a2"), ..saved(&record) }] {
        let notes = resumed(other);
        assert!(!notes.covers(disk("b1")) && notes.unswept == Unswept::Moved(None));
    }
}

#[test]
fn an_overtaken_member_trusts_no_log() {
    let pending = record("a1 b1 c1").begin(layout("a1 b1 c2"));
    for pulled in [None, Some(pending.stamp.step)] {
        let mut notes = at_rest(&pending);
        notes.advance(disk("a1"), Some(&pending), &pending.install(), pulled);
        assert_eq!(notes.covers(disk("b1")), pulled.is_some());
    }
}

#[test]
fn a_step_leaves_only_the_tenants_that_it_has_moved_to_sweep() {
    let unswept_after = |next, end: fn(&Record) -> Record| {
        let pending = record("a1 a2 b1 b2 c1 c2").begin(next);
        let mut notes = at_rest(&pending);
        notes.advance(disk("a1"), Some(&pending), &end(&pending), None);
        notes.unswept
    };
    let mut resized = layout("a1 a2 b1 b2 c1 c2");
    resized.shard_sizes.tenants.insert("shop".to_owned(), 3);
    let mut refilled = layout("a1 a2 b1 b2 c1 c2");
    refilled.members.get_mut("b1").unwrap().disk = disk("b9");
    for end in [Record::install, Record::next] {
        assert_eq!(unswept_after(resized.clone(), end), Unswept::Moved(Some(["shop".to_owned()].into())));
        assert_eq!(unswept_after(refilled.clone(), end), Unswept::default());
        assert_eq!(unswept_after(layout("a1 b1 b2 c1 c2"), end), Unswept::Moved(None));
    }
}
