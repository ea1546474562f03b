#![allow(clippy::unwrap_used)]

use proptest::prelude::*;

use super::*;

const NOBODY: &BTreeSet<u32> = &BTreeSet::new();

fn node(number: u32, storage: Storage) -> Participant {
    Participant { name: format!("n{number}"), node: number, storage, stays: true, kept_running: false }
}

fn disks(numbers: impl IntoIterator<Item = u32>) -> Vec<Participant> {
    numbers.into_iter().map(|number| node(number, Storage::Disk(number.into()))).collect()
}

fn roster_of(participants: &[Participant]) -> Roster {
    Roster::founding(1).successor(participants, 1, 1).unwrap()
}

#[test]
fn a_disk_counts_under_any_name_and_a_name_does_not_count_without_its_disk() {
    let roster = roster_of(&disks(1..=3));
    assert!(roster.tally(&[node(7, Storage::Disk(1)), node(8, Storage::FailedDisk(2))], NOBODY).is_enough());

    let tally = roster.tally(&[node(1, Storage::Disk(1)), node(2, Storage::Disk(9))], NOBODY);
    assert!(!tally.is_enough() && !tally.is_hopeless());
    assert!(tally.describe("app/").ends_with("missing: n3; back without the earlier disk: n2"));
    assert!(roster.tally(&[node(2, Storage::Memory), node(3, Storage::Disk(9))], NOBODY).is_hopeless());
}

#[test]
fn half_is_enough_only_if_it_kept_running_and_another_disk_was_replaced() {
    let roster = roster_of(&disks(1..=2));
    for kept_running in [false, true] {
        let first = Participant { kept_running, ..node(1, Storage::Disk(1)) };
        let second = Participant { kept_running: true, ..node(2, Storage::Disk(9)) };
        assert!(!roster.tally(&[first.clone(), node(3, Storage::Disk(9))], NOBODY).is_enough());
        assert_eq!(roster.tally(&[first, second], NOBODY).is_enough(), kept_running);
    }
}

#[test]
fn names_count_only_if_no_disk_stays() {
    let mut participants = [node(1, Storage::Disk(1)), node(2, Storage::FailedDisk(2)), node(3, Storage::Memory)];
    for expected in 0..3 {
        let roster = roster_of(&participants);
        assert_eq!(roster.members, [Member::of(&participants[expected])]);
        participants[expected].stays = false;
    }
    assert_eq!(Roster::founding(1).successor(&participants, 1, 1), None);
}

#[test]
fn a_member_without_a_known_disk_stops_counting_when_it_has_left() {
    let participants = [node(1, Storage::Disk(1)), node(2, Storage::UnknownDisk)];
    let roster = roster_of(&participants);
    assert!(roster.tally(&participants[..1], &[2].into()).is_enough());
    assert!(!roster.tally(&participants[1..], &[1].into()).is_enough());
}

#[test]
fn the_oldest_founding_wins_and_a_slow_clock_still_makes_a_later_version() {
    let first = roster_of(&disks(1..=3));
    let second = first.successor(&disks(1..=2), 0, -5).unwrap();
    let stranger = Roster::founding(2).successor(&disks([4]), 9, 100).unwrap();
    assert!(stranger.version < first.version && first.version < second.version);
    assert!(second.continues(&first) && !stranger.continues(&first) && !first.accepting_loss(0).continues(&first));
}

#[test]
fn a_huge_fleet_with_long_names_has_a_valid_roster_that_omits_nobody() {
    let mut participants = disks(0..300);
    participants[0].name = format!("x{}", "é".repeat(100));
    let roster = roster_of(&participants);
    assert!(roster.is_valid() && !participants.iter().any(|participant| roster.omits(participant)));
}

proptest! {
    /// Each disk is on one of two sides, or was replaced on the first.
    #[test]
    fn two_sides_are_never_both_enough(places in proptest::collection::vec(0..3_usize, 1..9)) {
        let all = disks(0..places.len() as u32);
        let mut sides = [Vec::new(), Vec::new()];
        for (participant, place) in all.iter().zip(places) {
            let storage = if place == 2 { Storage::Disk(99) } else { participant.storage };
            sides[place % 2].push(Participant { storage, kept_running: true, ..participant.clone() });
        }
        prop_assert!(!sides.iter().all(|side| roster_of(&all).tally(side, NOBODY).is_enough()));
    }
}
