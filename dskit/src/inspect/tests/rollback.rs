//! Reports on a rollback, and on instances that are not ACTIVE.

use super::model::{World, secs};
use super::{STAGES, gates, reasons, warnings};
use crate::inspect::{ConfigFile, Metrics, MultiClient, Program, Report, Safety, Stage};
use annulus_core::kv::StoreKind;
use annulus_core::migration::GateState::{Closed, Unknown};
use annulus_core::ring::InstanceState;

fn rollback(world: &mut World) -> Report {
    world.inspect_during(|_, _| {}).rollback_report(&[])
}

/// Returns five flipped processes, of which the first `returned` read Consul again.
fn rolling_back(program: Program, returned: usize) -> World {
    let mut world = World::new(0, 5, secs(5)).migrated_to(Stage::Flipped);
    world.program = program;
    world.members[..returned].iter_mut().for_each(|member| member.stages = [Stage::Dual; 2]);
    world.run(secs(15));
    world
}

#[test]
fn rollback_gets_its_own_yaml_until_the_last_process_has_returned() {
    for (program, file) in [(Program::Tempo, ConfigFile::Static), (Program::Mimir, ConfigFile::Runtime)] {
        for returned in [0, 1, 4] {
            let report = rollback(&mut rolling_back(program, returned));
            assert_eq!(report.summary, "It is safe to return reads to consul.", "{returned}: {}", reasons(&report));
            assert!(report.rolling_back && report.step.is_none() && !report.remedy);
            let [change] = &report.changes[..] else { panic!("{:?}", report.changes) };
            assert!(change.file == file && change.yaml.contains("primary: consul"), "{change:?}");
            assert_eq!(change.notes.concat().contains("can stay JOINING"), file == ConfigFile::Static);
            let remaining = warnings(&report, "stage");
            assert!(remaining.contains("i4") && remaining.contains("i0") == (returned == 0), "{remaining}");
        }
        let report = rollback(&mut rolling_back(program, 5));
        assert!(report.summary.starts_with("The rollback is complete") && report.changes.is_empty(), "{report:?}");
    }
}

#[test]
fn ordinary_report_points_to_the_option_and_only_its_rollback_warns() {
    let report = rolling_back(Program::Tempo, 2).inspect();
    let notes = report.changes[0].notes.concat();
    assert!(notes.contains("--rollback") && !notes.contains("JOINING"), "{notes}");
    assert!(report.rollback.unwrap().changes[0].notes.concat().contains("can stay JOINING"));
}

#[test]
fn rollback_needs_the_old_store_and_every_process_but_no_forward_gate() {
    let inspect = |returned: usize, fault: fn(&mut World)| {
        let mut world = rolling_back(Program::Mimir, returned);
        fault(&mut world);
        rollback(&mut world)
    };
    let unlabelled = inspect(2, |world| world.members[3].verifies = false);
    assert_eq!(unlabelled.verdict, Safety::Safe, "{}", reasons(&unlabelled));
    let other_file = inspect(2, |world| world.members[3].hash = "b");
    assert!(other_file.verdict == Safety::Safe && warnings(&other_file, "agreement").contains("i3"));

    let outage = inspect(2, |world| world.consul_fails = true);
    assert!(outage.verdict == Safety::Unknown && !outage.remedy && !outage.changes.is_empty(), "{outage:?}");
    for returned in [2, 5] {
        assert_eq!(gates(&inspect(returned, |world| world.members[4].is_given = false), Unknown), ["others"]);
        let unreported = inspect(returned, |world| {
            world.members[4].on_scrape = |all| Ok(Metrics { clients: Vec::new(), ..all });
        });
        assert_eq!(gates(&unreported, Unknown), ["stage"]);
    }
}

#[test]
fn rollback_is_not_complete_while_the_client_of_an_unknown_ring_reads_memberlist() {
    let mut world = rolling_back(Program::Loki, 5);
    world.members[1].on_scrape = |mut metrics| {
        let client = metrics.clients[0].clone();
        metrics.clients.push(MultiClient {
            name: "ui".to_owned(),
            ring: None,
            primary: StoreKind::Memberlist,
            ..client
        });
        Ok(metrics)
    };
    let report = rollback(&mut world);
    assert_eq!((report.verdict, report.blame), (Safety::Unknown, vec!["i1".to_owned()]));
}

#[test]
fn rollback_after_the_seal_resumes_mirroring_first() {
    let mut world = World::at(Stage::Flipped);
    world.members[2].stages = [Stage::Sealed; 2];
    let report = rollback(&mut world);
    assert_eq!((gates(&report, Closed), &report.blame[..]), (vec!["stage"], &["i2".to_owned()][..]));
    assert!(report.remedy && report.changes[0].yaml.ends_with("primary: memberlist\n  mirror_enabled: true\n"));

    let report = rollback(&mut World::at(Stage::Finished));
    assert!(report.verdict == Safety::Unsafe && !report.remedy && report.changes.is_empty(), "{report:?}");
}

#[test]
fn every_report_names_the_instances_that_are_not_active() {
    for stage in STAGES {
        let mut world = World::at(stage);
        assert_eq!(warnings(&world.inspect(), "health"), "");
        world.members[0].state = InstanceState::Leaving;
        world.members[2].state = InstanceState::Pending;
        world.run(secs(15));
        let inspection = world.inspect_during(|_, _| {});
        assert_eq!(inspection.report(&[]).verdict, Safety::Safe, "{stage}");
        for report in [inspection.report(&[]), inspection.rollback_report(&[])] {
            let text = warnings(&report, "health");
            assert!(text.contains("LEAVING, not ACTIVE: i0.") && text.contains("PENDING, not ACTIVE: i2."), "{text}");
        }
    }
}
