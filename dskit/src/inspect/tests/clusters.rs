//! Fleets that are more or less than one cluster.

use super::model::{Member, World, secs};
use super::{STAGES, gates, reasons, warnings};
use crate::inspect::{Metrics, Process, Program, Replication, Safety, Seed, SeedResponse, Stage};
use annulus_core::migration::GateState::Closed;
use annulus_core::migration::{Peer, PeerKind};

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
fn one_bucket_name_is_two_clusters_only_if_both_endpoints_and_seeds_differ() {
    let inspect = |server: u64, seed: &'static str| {
        let mut world = World::at(Stage::Finished);
        world.members[2].server = server;
        world.members[2].seed = seed;
        world.inspect()
    };
    let endpoints = inspect(1, "gossip:7946");
    assert_eq!((endpoints.verdict, &*warnings(&endpoints, "merge")), (Safety::Safe, ""));
    let seeds = inspect(0, "other:7946");
    assert_eq!(seeds.verdict, Safety::Safe);
    assert!(warnings(&seeds, "merge").contains("[gossip:7946] on i0, i1 and [other:7946] on i2"), "{seeds:?}");
    let both = inspect(1, "other:7946");
    assert_eq!(gates(&both, Closed), ["merge"]);
    assert!(reasons(&both).contains("s3:ours at endpoint 2, join_members [other:7946]: i2"), "{both:?}");
}

#[test]
fn different_endpoints_give_a_warning_before_there_are_seeds() {
    let mut world = World::at(Stage::Solo);
    world.members[2].server = 1;
    let report = world.inspect();
    assert!(report.verdict == Safety::Safe && warnings(&report, "merge").contains("endpoint 2"), "{report:?}");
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
    let listing = |name: &str, ip: &str| {
        SeedResponse::Members(vec![Peer { name: name.to_owned(), ip: ip.parse().ok(), kind: PeerKind::Foreign }])
    };
    let mut inspection = World::at(Stage::Sealed).inspect_during(|_, _| {});
    let mut verdict = |response| {
        inspection.record_seeds([("10.0.9.9:7946".to_owned(), Seed { response, processes: Vec::new() })].into());
        inspection.report(&[]).verdict
    };
    for response in [listing("i1-0badf00d", "10.0.0.1"), SeedResponse::Unreachable, SeedResponse::Skipped] {
        assert_eq!(verdict(response), Safety::Safe);
    }
    for response in [listing("other", "10.0.0.1"), listing("i1-0badf00d", "10.0.9.9"), SeedResponse::Rejected] {
        assert_eq!(verdict(response), Safety::Unsafe);
    }
    assert_eq!(verdict(SeedResponse::OverLimit), Safety::Unknown);
}

#[test]
fn gossiping_seed_blocks_the_first_step_only_if_it_is_not_in_the_fleet() {
    let mut world = World::at(Stage::Solo);
    // The process runs memberlist for a ring that its configuration does not reveal.
    world.members[0].on_scrape = |own| Ok(Metrics { gossip_members: 1, ..own });
    let mut inspection = world.inspect_during(|_, _| {});
    for (processes, expected) in [(vec![world.members[0].url()], Safety::Safe), (Vec::new(), Safety::Unsafe)] {
        let seed = Seed { response: SeedResponse::Members(Vec::new()), processes };
        inspection.record_seeds([("10.0.0.0:7946".to_owned(), seed)].into());
        assert_eq!(inspection.report(&[]).verdict, expected);
    }
}

#[test]
fn sidecar_is_excused_only_by_a_process_that_is_known_not_to_gossip() {
    let verdict = |change: fn(&mut Member)| {
        let mut world = World::at(Stage::Flipped);
        let frontend = world.join_idle_seed();
        frontend.has_sidecar = true;
        frontend.is_given = false;
        frontend.is_outsider = true;
        change(frontend);
        world.inspect_during(|_, _| {}).rollback_report(&[]).verdict
    };
    assert_eq!(verdict(|_| {}), Safety::Safe);
    assert_eq!(verdict(|frontend| frontend.is_outsider = false), Safety::Unsafe);
    assert_eq!(verdict(|frontend| frontend.on_scrape = |_| Err("timed out".to_owned())), Safety::Unsafe);
    let gossips_alone = |frontend: &mut Member| frontend.on_scrape = |own| Ok(Metrics { gossip_members: 1, ..own });
    assert_eq!(verdict(gossips_alone), Safety::Unsafe);
}

#[test]
fn unwired_reader_behind_a_seed_blocks_the_seal_and_gets_yaml_once_it_is_named() {
    let mut world = World::at(Stage::Flipped);
    let reader = world.join(Stage::Solo);
    reader.registers = false;
    reader.is_seed = true;
    reader.is_given = false;
    reader.is_outsider = true;
    let url = reader.url();
    let inspection = world.inspect_during(|_, _| {});
    let report = inspection.report(&[]);
    assert_eq!((gates(&report, Closed), &report.blame[..]), (vec!["stage"], &[url][..]));
    assert!(report.stage == Some(Stage::Flipped) && report.changes.is_empty(), "{report:?}");
    assert_eq!(inspection.rollback_report(&[]).verdict, Safety::Safe);

    world.members[3].is_given = true;
    assert!(world.inspect().remedy);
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
