//! The advice for a fleet that is between stages.

use super::model::{World, secs};
use super::{STAGES, reasons};
use crate::inspect::{ConfigFile, Program, Report, Stage, Step};

fn yaml(report: &Report) -> String {
    report.changes.iter().map(|change| change.yaml.as_str()).collect()
}

/// Returns five processes at `stage`, except for `i0`, which is at `other`.
fn with_one_at(stage: Stage, other: Stage) -> World {
    let mut world = World::new(0, 5, secs(5)).migrated_to(stage);
    world.members[0].stages = [other; 2];
    world
}

#[test]
fn process_that_ran_ahead_is_blamed_and_returned() {
    for (stage, other, file, expected) in [
        (Stage::Solo, Stage::Finished, ConfigFile::Static, "store: consul"),
        (Stage::Wired, Stage::Flipped, ConfigFile::Runtime, "primary: consul\n  mirror_enabled: false"),
        (Stage::Dual, Stage::Sealed, ConfigFile::Runtime, "primary: consul\n  mirror_enabled: true"),
        (Stage::Dual, Stage::Finished, ConfigFile::Static, "primary: consul"),
    ] {
        let report = with_one_at(stage, other).inspect();
        assert!(report.gates.iter().filter(|gate| gate.name == "stage").all(|gate| gate.blame == ["i0"]));
        assert_eq!((report.step, report.remedy, &report.rollback), (stage.next_step(), true, &None));
        let [change] = &report.changes[..] else { panic!("{:?}", report.changes) };
        assert!(change.file == file && change.yaml.contains(expected), "{other} among {stage}: {change:?}");
    }
}

#[test]
fn fleet_that_does_not_mirror_is_never_advised_to_read_memberlist() {
    for program in [Program::Cortex, Program::Mimir] {
        for (stage, other) in [Stage::Solo, Stage::Wired].into_iter().flat_map(|low| STAGES.map(|high| (low, high))) {
            // With only three URLs, the two processes that ran ahead are the majority of those queried.
            for given in [3, 5] {
                let mut world = with_one_at(stage, other);
                world.program = program;
                world.members[1].stages = [other; 2];
                world.members[given..].iter_mut().for_each(|member| member.is_given = false);
                let report = world.inspect();
                let yaml = yaml(&report);
                let reads_gossip = yaml.contains("primary: memberlist") || yaml.contains("store: memberlist");
                assert!(!reads_gossip, "{other} among {stage}, {given} URLs: {yaml}");
            }
        }
    }
}

#[test]
fn flip_that_has_begun_is_completed_only_if_the_gates_are_open() {
    let mut world = with_one_at(Stage::Dual, Stage::Flipped);
    let report = world.inspect();
    assert!(report.remedy && yaml(&report).contains("primary: memberlist"), "{}", reasons(&report));
    assert!(report.changes[0].notes.concat().contains("rollback"));

    world.gossip_delay = secs(40);
    world.run(secs(60));
    let report = world.inspect();
    assert!(report.remedy && yaml(&report).contains("primary: consul"), "{}", reasons(&report));
    assert_eq!(report.step, Some(Step::Flip));
}

#[test]
fn last_mirroring_process_is_not_sealed_while_readers_are_unknown() {
    let mut world = with_one_at(Stage::Sealed, Stage::Flipped);
    world.run(secs(15));
    assert!(yaml(&world.inspect()).contains("mirror_enabled: false"));
    world.missing_role = Some("querier");
    assert!(world.inspect().changes.is_empty());
}

#[test]
fn runtime_file_is_not_advised_if_it_would_flip_another_ring() {
    let mut world = World::new(0, 5, secs(5)).migrated_to(Stage::Wired);
    world.members.iter_mut().for_each(|member| member.stages[0] = Stage::Dual);
    world.run(secs(15));
    world.members[1..].iter_mut().for_each(|member| member.stages[0] = Stage::Flipped);
    assert!(!yaml(&world.inspect()).contains("primary: memberlist"));
}
