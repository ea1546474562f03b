//! The cases of votes and saved records that the model of the agreement does not reach.

use super::fixtures::{disk, layout, record};
use crate::rows::decisions::saved::{Saved, choose};
use crate::rows::model::layout::DiskId;
use crate::rows::model::message::{Ballot, Proposal};
use crate::rows::model::record::Record;

const BALLOT: Ballot = Ballot { round: 1, proposer: 1 };
const NEW_DISK: DiskId = DiskId(1);

fn saved(record: &Record) -> Saved {
    let mut saved = Saved::new("a1".to_owned(), disk("a1"));
    saved.learn(record, NEW_DISK);
    saved
}

fn after_loss(record: &Record) -> Record {
    let mut next = Record { barred: [disk("a1")].into(), ..record.next() };
    next.stamp.step.losses += 1;
    next
}

#[test]
fn a_voter_refuses_a_record_that_no_instance_could_learn() {
    let record = record("a1 b1 c1");
    let is_accepted = |next| {
        let mut saved = saved(&record);
        saved.vote(Some(record.stamp), BALLOT, Some(next));
        assert_eq!(saved.promised == BALLOT, saved.accepted.is_some());
        saved.accepted.is_some()
    };
    let mut shared_disk = layout("a1 b1 c1");
    shared_disk.members.get_mut("b1").unwrap().disk = disk("a1");
    assert!(is_accepted(record.begin(layout("a1 b1 c2"))));
    assert!(!is_accepted(record.clone()));
    assert!(!is_accepted(Record::found(8, layout("a1 b1 c1")).next()));
    assert!(!is_accepted(record.begin(layout("a1 b1"))));
    assert!(!is_accepted(record.begin(shared_disk)));
}

#[test]
fn only_a_later_record_of_the_same_founding_is_learned() {
    let first = record("a1 b1 c1");
    let mut saved = saved(&first.next());
    saved.vote(saved.stamp(), BALLOT, None);
    let before = saved.clone();
    for other in [first.clone(), first.next(), Record::found(8, layout("a1 b1 c1")).next().next()] {
        saved.learn(&other, NEW_DISK);
        assert_eq!(saved, before);
    }
}

#[test]
fn a_barred_disk_takes_a_new_id_even_if_it_has_made_more_steps() {
    let first = record("a1 b1 c1");
    let mut saved = saved(&first.next().next());
    assert_eq!(saved.disk, disk("a1"));
    saved.learn(&after_loss(&first), NEW_DISK);
    assert_eq!(saved.disk, NEW_DISK);
}

#[test]
fn an_accepted_loss_overrides_an_ordinary_proposal() {
    let first = record("a1 b1 c1");
    let accepted = |next| [Proposal { ballot: BALLOT, next }].into_iter();
    assert_eq!(choose(after_loss(&first), accepted(first.next())), after_loss(&first));
    assert_eq!(choose(first.next(), accepted(after_loss(&first))), after_loss(&first));
}

#[test]
fn only_members_stay_dismissed() {
    let first = record("a1 a2 b1 c1");
    let mut saved = saved(&first);
    saved.dismiss([disk("a2"), disk("d1")]);
    assert_eq!(saved.dismissed, [disk("a2")].into());
    saved.learn(&first.begin(layout("a1 b1 c1")).install(), NEW_DISK);
    assert!(saved.dismissed.is_empty());
}
