//! The runtime file's mirror and seal wait for the gates `deletes` and `disks`.

use super::super::data_loss::DiskObjections;
use super::super::*;
use super::fixtures::{flipped, mirroring};
use super::rules::Harness;
use super::world::{mirror, secs};

fn held_text(bench: &Harness) -> Option<String> {
    let mut problems = bench.core.problems(bench.now).into_iter();
    problems.find(|problem| problem.code == MigrationFault::FlipBlocked).map(|problem| problem.text)
}

fn override_gate(bench: &mut Harness, gate: &str) -> Vec<String> {
    bench.core.override_gates(bench.now, [(gate.to_owned(), "checked".to_owned())].into()).unwrap()
}

fn without_disks() -> Input {
    let seal = Objection::Violated { reason: "no member has a working disk".to_owned() };
    Input::Disks(DiskObjections { flip: None, seal: Some(seal) })
}

#[test]
fn the_mirror_waits_for_a_store_that_cannot_delete_until_the_gate_is_overridden() {
    let mut bench = Harness::new();
    bench.input(Input::LacksAtomicDelete(Side::B));
    bench.runtime(mirror(true));
    bench.wait(secs(60));
    assert!(!bench.view().mirror_enabled);
    assert!(held_text(&bench).is_some_and(|text| text.contains("delete_if") && text.contains("'deletes=REASON'")));

    assert_eq!(override_gate(&mut bench, "disks"), ["deletes"]);
    assert_eq!(override_gate(&mut bench, "deletes"), [""; 0]);
    bench.runtime(mirror(true));
    assert!(bench.view().mirror_enabled);
    assert_eq!(held_text(&bench), None);
}

#[test]
fn the_seal_waits_until_a_member_has_a_disk() {
    let (mut bench, _) = flipped();
    bench.input(without_disks());
    bench.runtime(mirror(false));
    bench.wait(secs(60));
    assert!(bench.view().mirror_enabled);
    assert!(held_text(&bench).is_some_and(|text| text.contains("'disks=REASON'")));

    bench.input(Input::Disks(DiskObjections::default()));
    assert!(!bench.view().mirror_enabled);
    assert_eq!(held_text(&bench), None);
}

#[test]
fn the_mirror_can_be_turned_off_without_disks_before_the_flip() {
    let (mut bench, _) = mirroring();
    bench.input(without_disks());
    bench.runtime(mirror(false));
    assert!(!bench.view().mirror_enabled);
}
