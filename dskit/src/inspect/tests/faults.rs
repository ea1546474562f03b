//! Each fault, with the gate that reports it and the instances that it blames.

use super::model::{World, secs};
use super::{gates, reasons};
use crate::inspect::{Inspection, LabelRound, Metrics, Report, RuntimeFile, Safety, Stage, Step};
use annulus_core::kv::StoreKind;
use annulus_core::migration::GateState::{Closed, Unknown};
use annulus_core::migration::{Peer, PeerKind};
use annulus_core::ring::Desc;

#[track_caller]
fn assert_unsafe(report: &Report, closed: &[&str], blame: &[&str]) {
    assert_eq!((report.verdict, &gates(report, Closed)[..]), (Safety::Unsafe, closed), "{}", reasons(report));
    assert_eq!(report.blame, blame, "{}", reasons(report));
}

#[track_caller]
fn assert_unknown(report: &Report, gate: &str, reason: &str) {
    assert_eq!(report.verdict, Safety::Unknown, "{}", reasons(report));
    assert!(gates(report, Unknown).contains(&gate) && reasons(report).contains(reason), "{}", reasons(report));
}

#[test]
fn unwired_process_is_blamed_with_or_without_its_url() {
    for stage in [Stage::Wired, Stage::Dual] {
        let mut world = World::at(stage);
        world.members[1].stages = [Stage::Solo; 2];
        let report = world.inspect();
        assert_unsafe(&report, &["stage", "members"], &["i1"]);
        assert_eq!((report.stage, report.moving_to, report.step), (Some(Stage::Solo), Some(stage), stage.next_step()));
        assert!(report.remedy && report.changes[0].yaml.contains("store: multi"));
        world.members[1].is_given = false;
        assert_unsafe(&world.inspect(), &["members"], &["i1"]);
    }
}

#[test]
fn reader_is_checked_like_an_instance() {
    let mut world = World::at(Stage::Dual);
    world.join(Stage::Dual).registers = false;
    assert_eq!(world.inspect().verdict, Safety::Safe);
    world.members[3].is_given = false;
    assert_unknown(&world.inspect(), "others", "1 gossip member was not queried");
    world.members[3].is_given = true;
    world.members[3].is_isolated = true;
    assert_unsafe(&world.inspect(), &["members", "islands"], &["http://10.0.0.3:8080"]);
    world.members[3].stages = [Stage::Solo; 2];
    assert_unsafe(&world.inspect(), &["stage"], &["http://10.0.0.3:8080"]);
}

#[test]
fn heartbeats_that_others_copy_do_not_hide_a_process_that_does_not_mirror() {
    let mut world = World::at(Stage::Dual);
    world.members[2].stages = [Stage::Wired; 2];
    assert_unsafe(&world.inspect(), &["stage"], &["i2"]);
    world.members[2].is_given = false;
    let report = world.inspect();
    assert_eq!((report.verdict, gates(&report, Unknown)), (Safety::Unknown, vec!["others"]));
    assert_eq!(report.blame, ["i2"]);
}

#[test]
fn ring_that_was_left_behind_blocks_and_gets_its_own_step() {
    let mut world = World::at(Stage::Dual);
    world.program = crate::inspect::Program::Cortex;
    world.members.iter_mut().for_each(|member| member.stages[0] = Stage::Flipped);
    let report = world.inspect();
    assert_unsafe(&report, &["stage"], &["i0", "i1", "i2"]);
    assert_eq!((report.step, report.remedy), (Some(Step::Seal), true));
    assert_eq!(report.changes[0].rings, ["collectors/distributor"]);
    assert!(report.changes[0].yaml.contains("primary: memberlist"));

    world.members[0].is_given = false;
    let report = world.inspect();
    assert!(!report.remedy && report.changes.is_empty(), "the ring's own flip is not known to be safe");
}

#[test]
fn mirror_errors_block_only_if_they_continue() {
    let mut world = World::at(Stage::Dual);
    world.members[0].failure_rate = 1.0;
    assert_unsafe(&world.inspect(), &["mirroring"], &["i0"]);
    world.members[0].failure_rate = 0.0;
    assert_eq!(world.inspect().verdict, Safety::Safe, "earlier errors do not count");

    let mut with_errors = |writes, errors| {
        let before = world.members[0].metrics();
        let mut inspection = world.inspect_during(|_, _| {});
        let mut metrics = before;
        metrics.clients[0].writes += writes;
        metrics.clients[0].errors += errors;
        inspection.record_metrics(&world.members[0].url(), Ok(metrics));
        inspection.report(&[])
    };
    assert_unknown(&with_errors(3, 2), "mirroring", "recent mirror writes of i0");
    let report = with_errors(3, 1);
    assert_eq!(report.verdict, Safety::Safe);
    assert!(report.gates.iter().any(|gate| gate.name == "mirroring" && gate.warning.is_some()));
}

#[test]
fn mirror_writes_that_fail_by_chance_do_not_block_a_large_fleet() {
    let mut world = World::new(0, 60, secs(5)).migrated_to(Stage::Dual);
    world.members.iter_mut().for_each(|member| member.failure_rate = 0.2);
    let mut inspection = world.begin();
    world.observe(&mut inspection, |_, _| {});
    world.scrape(&mut inspection);
    assert_unknown(&inspection.report(&[]), "mirroring", "recent mirror writes");
    let report = world.inspect();
    assert_eq!(report.verdict, Safety::Safe, "{}", reasons(&report));
    world.members[7].failure_rate = 1.0;
    assert_unsafe(&world.inspect(), &["mirroring"], &["i7"]);
}

#[test]
fn scrapes_end_if_a_process_with_failed_mirror_writes_stops_writing() {
    let mut world = World::at(Stage::Dual);
    world.members[0].failure_rate = 1.0;
    let inspection = world.inspect_during(|world, round| world.members[0].is_frozen = round >= 4);
    assert!(gates(&inspection.report(&[]), Unknown).contains(&"mirroring"));
}

#[test]
fn copy_that_stops_or_lags_closes_the_heartbeats_gate() {
    for stage in [Stage::Dual, Stage::Flipped] {
        let mut world = World::at(stage);
        world.members.iter_mut().for_each(|member| member.failure_rate = 1.0);
        world.run(secs(2));
        assert_unsafe(&world.inspect(), &["mirroring", "heartbeats"], &["i0", "i1", "i2"]);
    }
    let mut world = World::at(Stage::Dual);
    world.gossip_delay = secs(40);
    world.run(secs(60));
    assert_unsafe(&world.inspect(), &["heartbeats"], &["i0", "i1", "i2"]);
}

#[test]
fn stopped_instance_is_blamed_before_and_after_its_timeout() {
    for stage in super::STAGES {
        let mut world = World::at(stage);
        world.members[1].is_frozen = true;
        world.run(secs(2));
        let report = world.inspect();
        assert_unsafe(&report, &["health"], &["i1"]);
        assert!(reasons(&report).contains("wrote no heartbeat"));
        world.run(secs(60));
        let report = world.inspect();
        assert_unsafe(&report, &["health"], &["i1"]);
        assert!(reasons(&report).contains("timed out") && report.observed_ms == 11_000);
    }
}

#[test]
fn instance_of_another_cluster_is_found_although_mirror_writes_remove_it() {
    for stage in [Stage::Wired, Stage::Dual] {
        let mut world = World::at(stage);
        world.join(Stage::Finished).is_given = false;
        world.run(secs(10));
        let report = world.inspect();
        assert!(gates(&report, Closed).contains(&"foreign"), "{}", reasons(&report));
        assert_eq!(report.blame, ["i3"]);
    }
    // After the flip, it is an ordinary instance whose process was not queried.
    let mut world = World::at(Stage::Flipped);
    world.join(Stage::Finished).is_given = false;
    assert_unknown(&world.inspect(), "others", "i3");
}

#[test]
fn instance_that_still_uses_the_old_store_blocks_its_shutdown() {
    let mut world = World::at(Stage::Finished);
    world.join(Stage::Solo).is_given = false;
    world.run(secs(10));
    assert_unsafe(&world.inspect(), &["foreign"], &["i3"]);
}

#[test]
fn runtime_files_must_agree_load_and_survive_a_restart() {
    let mut world = World::at(Stage::Flipped);
    world.members[1].hash = "b";
    assert_unsafe(&world.inspect(), &["agreement"], &["i1"]);
    world.members[1].hash = "a";
    let reloading = world.inspect_during(|world, _| world.members[1].hash = "b");
    assert_unknown(&reloading.report(&[]), "agreement", "i1");
    world.members[1].hash = "a";
    world.members[2].reloads = false;
    assert_unsafe(&world.inspect(), &["runtime"], &["i2"]);
    world.members[2].reloads = true;
    world.members[2].runtime = Some(RuntimeFile { primary: None, mirror_enabled: Some(true) });
    let report = world.inspect();
    assert_unsafe(&report, &["runtime"], &["i2"]);
    assert!(reasons(&report).contains("is flipped, but would be dual after a restart"));

    let mut world = World::at(Stage::Solo);
    world.members[0].runtime = Some(RuntimeFile { primary: Some(StoreKind::Memberlist), mirror_enabled: None });
    assert_unsafe(&world.inspect(), &["runtime"], &["i0"]);
}

#[test]
fn step_taken_during_the_observation_is_unknown() {
    let mut world = World::at(Stage::Dual);
    let flip =
        |world: &mut World, _: usize| world.members.iter_mut().for_each(|member| member.stages = [Stage::Flipped; 2]);
    assert_unknown(&world.inspect_during(flip).report(&[]), "stage", "changed during the observation");
}

#[test]
fn label_rollout_is_guided_round_by_round() {
    let settings = |label: &str, disabled: bool| {
        format!("memberlist:\n  cluster_label: \"{label}\"\n  cluster_label_verification_disabled: {disabled}\n")
    };
    let mut world = World::at(Stage::Wired);
    for (label, verifies, round, next) in [
        ("", true, LabelRound::None, settings("", true)),
        ("", false, LabelRound::Accept, settings("ENVIRONMENT.APPLICATION", true)),
        ("prod", false, LabelRound::Send, settings("prod", false)),
    ] {
        world.members.iter_mut().for_each(|member| {
            member.label = label;
            member.verifies = verifies;
        });
        let report = world.inspect();
        assert_unsafe(&report, &["label"], &["i0", "i1", "i2"]);
        assert_eq!((report.remedy, &report.changes[0].yaml), (true, &next));
        assert_eq!(report.label.map(|label| (label.round, label.next_round)), Some((round, Some(Safety::Safe))));
    }

    world.members[2].is_given = false;
    let report = world.inspect();
    assert_eq!((report.remedy, report.label.unwrap().next_round), (false, Some(Safety::Unknown)));

    world.members[2].is_given = true;
    world.members[2].label = "";
    let report = world.inspect();
    assert_unsafe(&report, &["label"], &["i2"]);
    assert_eq!(
        (&report.changes[0].yaml, report.label.unwrap().next_round),
        (&settings("prod", true), Some(Safety::Unsafe))
    );

    world.members.iter_mut().for_each(|member| member.verifies = true);
    let report = world.inspect();
    assert_unsafe(&report, &["label", "islands"], &["i2"]);
    assert!(reasons(&report).contains("cannot communicate") && report.changes[0].yaml == settings("prod", false));

    world.members[2].label = "staging";
    assert_unsafe(&world.inspect(), &["label", "islands"], &["i2"]);
}

#[test]
fn absent_ring_is_unknown() {
    let mut world = World::at(Stage::Solo);
    world.members.iter_mut().for_each(|member| member.is_frozen = true);
    world.stores.iter_mut().for_each(|stores| stores.consul = Desc::default());
    assert_unknown(&world.inspect(), "ring", "the ring is empty or absent in consul");
}

#[test]
fn empty_ring_that_the_processes_only_read_is_a_warning() {
    let mut world = World::at(Stage::Solo);
    let mut inspection = Inspection::new();
    let mut process = world.process(&world.members[0]);
    process.rings[1].instance_id = None;
    inspection.add_process(&world.members[0].url(), Ok(process));
    world.scrape(&mut inspection);
    world.observe(&mut inspection, |world, _| world.stores[1].consul = Desc::default());
    world.scrape(&mut inspection);
    let report = inspection.report(&[]);
    assert_eq!(report.verdict, Safety::Safe, "{}", reasons(&report));
    assert!(report.gates.iter().any(|gate| gate.name == "ring" && gate.warning.is_some()));
}

#[test]
fn unreadable_source_is_unknown_with_its_reason() {
    let mut world = World::at(Stage::Dual);
    let mut inspection = world.inspect_during(|_, _| {});
    inspection.add_process("http://down", Err("/config is not YAML".to_owned()));
    assert_unknown(&inspection.report(&[]), "sources", "http://down: /config is not YAML");

    let recovers = world.inspect_during(|world, round| world.gossip_fails = round % 2 == 0);
    assert_eq!(recovers.report(&[]).verdict, Safety::Safe);
    let fails = world.inspect_during(|world, round| world.gossip_fails = round > 1);
    assert_unknown(&fails.report(&[]), "sources", "memberlist could not be read: connection refused");

    let nothing = Inspection::new();
    assert_eq!(
        (
            nothing.next_sample(world.now),
            nothing.report(&Vec::from_iter(annulus_core::migration::gate_table::overridable())).verdict
        ),
        (None, Safety::Unknown)
    );
}

#[test]
fn old_gossip_name_of_a_killed_process_needs_a_wait_and_no_url() {
    for (name, advice, wrong) in [("i1-ffffffff", "Wait, and", "URL"), ("i9-ffffffff", "Add their URLs", "Wait")] {
        let mut inspection = World::at(Stage::Dual).inspect_during(|_, _| {});
        let peer = |name: &str| Peer { name: name.to_owned(), ip: None, kind: PeerKind::Foreign };
        inspection.record_members("prod", Ok(["i0-0badf00d", "i1-0badf00d", "i2-0badf00d", name].map(peer).into()));
        let report = inspection.report(&[]);
        assert_unknown(&report, "others", advice);
        assert!(!reasons(&report).contains(wrong), "{}", reasons(&report));
    }
}

#[test]
fn unread_runtime_file_is_unknown_only_while_a_ring_follows_it() {
    for stage in super::STAGES {
        let mut world = World::at(stage);
        world.members[1].on_scrape = |metrics| Ok(Metrics { runtime: Some(Err("not served".to_owned())), ..metrics });
        match stage {
            Stage::Finished => assert_eq!(world.inspect().verdict, Safety::Safe),
            _ => assert_unknown(&world.inspect(), "runtime", "not served"),
        }
        world.program = crate::inspect::Program::Tempo;
        assert_eq!(world.inspect().verdict, Safety::Safe);
    }
}

#[test]
fn remedy_wires_no_process_whose_runtime_file_is_unread() {
    let mut world = World::at(Stage::Wired);
    world.members[1].stages = [Stage::Solo; 2];
    world.members[1].on_scrape = |metrics| Ok(Metrics { runtime: Some(Err("not served".to_owned())), ..metrics });
    let inspection = world.inspect_during(|_, _| {});
    assert_eq!(inspection.report(&[]).changes, []);
    assert!(inspection.report(&["runtime"]).remedy);
}
