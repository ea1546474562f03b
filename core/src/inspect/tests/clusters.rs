//! Fleets that are more or less than one cluster.

use super::model::{World, secs};
use super::{STAGES, gates, reasons, warnings};
use crate::inspect::{Process, Program, Replication, Safety, SeedResponse, Stage};
use crate::migration::GateState::Closed;
use crate::migration::{Peer, PeerKind};

#[test]
fn buckets_reveal_a_merge_although_seeds_and_labels_are_equal() {
    let mut world = World::at(Stage::Finished);
    world.members[2].storage = Some("s3:theirs");
    let inspection = world.inspect_during(|_, _| {});
    let report = inspection.report(&[]);
    assert_eq!(gates(&report, Closed), ["merge"]);
    assert!(reasons(&report).contains("share a label") && report.blame.is_empty(), "{report:?}");
    assert_eq!(inspection.report(&["merge"]).verdict, Safety::Safe);
}

#[test]
fn different_seeds_give_a_warning_only_if_no_bucket_is_known() {
    let mut world = World::at(Stage::Finished);
    world.members[2].seed = "zone-b:7946";
    assert_eq!(warnings(&world.inspect(), "merge"), "");
    world.members.iter_mut().for_each(|member| member.storage = None);
    let report = world.inspect();
    assert!(report.verdict == Safety::Safe && warnings(&report, "merge").contains("join_members differs"));
}

#[test]
fn override_of_others_releases_the_next_label_round_unless_an_own_process_is_unread() {
    for stage in STAGES.into_iter().skip(1) {
        let mut world = World::at(stage);
        for member in &mut world.members {
            member.label = "";
            member.verifies = false;
        }
        world.join(Stage::Finished).is_given = false;
        let mut inspection = world.inspect_during(|_, _| {});
        assert!(!inspection.report(&[]).remedy);
        let report = inspection.report(&["others"]);
        assert!(report.remedy && report.changes[0].purpose == "Send the cluster label", "{report:?}");
        assert!(report.changes[0].notes.concat().contains("forget"));
        inspection.add_process("http://down", Err("timed out".to_owned()));
        assert!(!inspection.report(&["others"]).remedy);
    }
}

#[test]
fn tie_shows_both_labels_and_blames_neither() {
    let mut world = World::new(0, 2, secs(5)).migrated_to(Stage::Dual);
    world.members[1].label = "typo";
    let report = world.inspect();
    assert!(reasons(&report).contains(r#"labels differ: "prod" on i0 and "typo" on i1"#), "{}", reasons(&report));
    assert!(report.verdict == Safety::Unsafe && report.blame.is_empty() && !report.remedy, "{report:?}");
}

#[test]
fn placeholder_label_and_missing_rejoin_give_warnings() {
    let mut world = World::at(Stage::Dual);
    let report = world.inspect();
    assert_eq!([warnings(&report, "label"), warnings(&report, "islands")], ["", ""]);
    world.members.iter_mut().for_each(|member| member.label = "ENVIRONMENT.APPLICATION");
    world.configure = |process| process.gossip.never_rejoins = process.gossip.node_name == "i1";
    let report = world.inspect();
    assert_eq!(report.verdict, Safety::Safe);
    assert!(warnings(&report, "label").contains("placeholder"));
    assert!(warnings(&report, "islands").contains("rejoin_interval is 0 on i1"));
}

#[test]
fn seed_blocks_only_if_it_responds_from_outside_the_cluster() {
    let listing =
        |name: &str| SeedResponse::Members(vec![Peer { name: name.to_owned(), ip: None, kind: PeerKind::Foreign }]);
    let mut inspection = World::at(Stage::Sealed).inspect_during(|_, _| {});
    let mut verdict = |response| {
        inspection.record_seeds([("10.0.9.9:7946".to_owned(), response)].into());
        inspection.report(&[]).verdict
    };
    for response in [listing("i1-0badf00d"), SeedResponse::Unreachable, SeedResponse::Skipped] {
        assert_eq!(verdict(response), Safety::Safe);
    }
    for response in [listing("other"), SeedResponse::Rejected] {
        assert_eq!(verdict(response), Safety::Unsafe);
    }
}

#[test]
fn lone_ring_that_only_the_old_store_shows_blocks_a_rollback() {
    let mut world = World::at(Stage::Flipped);
    let lone = world.join(Stage::Flipped);
    lone.is_isolated = true;
    lone.is_given = false;
    // Each inspection starts at another point of the heartbeat period.
    for _ in 0..10 {
        world.run(secs(1) / 4);
        let report = world.inspect_during(|_, _| {}).rollback_report(&[]);
        assert!(reasons(&report).contains("vanished from consul and returned: i0, i1, i2"), "{report:?}");
    }
}

fn replicate_across_three_zones(process: &mut Process) {
    process.rings[0].spec.replication = Some(Replication { factor: 3, zone_aware: true });
}

#[test]
fn ingesters_without_a_write_quorum_are_never_safe() {
    for stage in STAGES {
        let mut world = World::new(0, 1, secs(5)).migrated_to(stage);
        let inspection = world.inspect_during(|_, _| {});
        for report in [inspection.report(&[]), inspection.rollback_report(&[])] {
            assert_eq!(reasons(&report).matches("has 1 live instance, but").count(), 1, "{report:?}");
        }
        world.program = Program::Tempo;
        assert_eq!(world.inspect().verdict, Safety::Safe, "Tempo needs one of two replicas");
    }
}

#[test]
fn write_quorum_counts_zones_and_does_not_apply_to_partitions() {
    let mut world = World::at(Stage::Finished);
    world.members.iter_mut().for_each(|member| member.zone = "a");
    world.configure = |process| {
        replicate_across_three_zones(process);
        let mut partitions = process.rings[0].clone();
        partitions.spec.name = "ingester-partitions".to_owned();
        process.other_rings.push(partitions);
    };
    assert_eq!(world.inspect().verdict, Safety::Safe);
    world.configure = replicate_across_three_zones;
    assert!(reasons(&world.inspect()).contains("has 1 live zone"));
    world.members[0].zone = "b";
    let report = world.inspect();
    assert_eq!(report.verdict, Safety::Safe);
    assert!(format!("{report:?}").contains("2 live zones for 3 replicas"), "{report:?}");
}
