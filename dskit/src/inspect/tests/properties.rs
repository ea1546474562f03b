//! Properties of the verdict over seeded random fleets.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::model::{ROLES, World, secs};
use super::{STAGES, gates, reasons};
use crate::inspect::{Program, Safety, Stage};
use annulus_core::migration::GateState::Closed;
use annulus_core::test_support::seeds::seeds;

/// Returns a healthy fleet with random size, timing, clock error and layout.
fn random_fleet(seed: u64) -> (World, Stage) {
    let period = Duration::from_millis([500, 1000, 1500, 5000, 15_000][seed as usize % 5]);
    let stage = STAGES[seed as usize % STAGES.len()];
    let mut world = World::new(seed, 2 + seed as usize % 7, period);
    world.gossip_delay = period.mul_f64(world.rng.random_range(0.0..1.2));
    world.clock_error = secs(world.rng.random_range(0..2) * 3600);
    // A separate generator keeps the layout independent of the faults that each test draws.
    let mut rng = SmallRng::seed_from_u64(!seed);
    let has_directories = rng.random_bool(0.3);
    let has_zonal_endpoints = rng.random_bool(0.3);
    for member in &mut world.members {
        member.is_seed = rng.random();
        if has_directories {
            member.storage = Some(["/mnt/a", "/mnt/b"][rng.random_range(0..2)]);
        } else if has_zonal_endpoints {
            member.server = rng.random_range(0..3);
        } else {
            member.seed = ["zone-a:7946", "zone-b:7946", "readers:7946"][rng.random_range(0..3)];
            member.storage = member.storage.filter(|_| member.id == "i0" || rng.random_bool(0.7));
        }
    }
    let mut world = world.migrated_to(stage);
    for _ in 0..rng.random_range(0..3) {
        let frontend = world.join_idle_seed();
        frontend.has_sidecar = rng.random();
        frontend.is_given = rng.random();
        frontend.is_outsider = true;
    }
    (world, stage)
}

#[test]
fn healthy_fleet_is_always_safe() {
    for seed in seeds(0..210) {
        let (mut world, stage) = random_fleet(seed);
        let inspection = world.inspect_during(|_, _| {});
        let rollback = inspection.rollback_report(&[]);
        assert_eq!(rollback.verdict == Safety::Safe, stage <= Stage::Flipped, "{}", reasons(&rollback));
        let report = inspection.report(&[]);
        assert_eq!(report.verdict, Safety::Safe, "seed {seed}: {}", reasons(&report));
    }
}

#[test]
fn instances_that_join_and_leave_close_no_gate() {
    for seed in seeds(0..210) {
        let (mut world, stage) = random_fleet(seed);
        let stable = world.members.len();
        let inspection = world.inspect_during(|world, _| {
            if world.members.len() > stable && world.rng.random_bool(0.4) {
                world.leave(stable);
            }
            if world.rng.random_bool(0.4) {
                world.join(stage).is_given = false;
            }
        });
        let report = inspection.report(&["others"]);
        assert_eq!(report.verdict, Safety::Safe, "seed {seed}: {}", reasons(&report));
    }
}

#[test]
fn process_at_another_stage_is_never_safe_from_the_flip_on() {
    for seed in seeds(0..210) {
        let (mut world, stage) = random_fleet(seed);
        let other = STAGES[world.rng.random_range(0..STAGES.len())];
        let is_given = stage < Stage::Dual || world.rng.random_bool(0.5);
        if other != stage {
            world.members[1].stages = [other; 2];
            world.members[1].is_given = is_given;
            let report = world.inspect();
            assert_ne!(report.verdict, Safety::Safe, "seed {seed}: {other} among {stage}");
            assert!(!is_given || report.verdict == Safety::Unsafe, "seed {seed}: {}", reasons(&report));
        }
    }
}

#[test]
fn missing_evidence_is_never_safe() {
    for seed in seeds(0..300) {
        let (mut world, stage) = random_fleet(seed);
        let gap = world.rng.random_range(0..8);
        let url = world.members[0].url();
        match gap {
            0 if stage >= Stage::Dual => world.members[0].is_given = false,
            0 => world.members.iter_mut().for_each(|member| member.is_given = false),
            1 if stage < Stage::Sealed => world.consul_fails = true,
            1 | 2 => {
                world.consul_fails = stage == Stage::Solo;
                world.gossip_fails = true;
            }
            _ => {}
        }
        let mut inspection = world.begin();
        match gap {
            3 => {}
            4 => {
                world.sample(&mut inspection);
                world.run(inspection.window() - secs(1));
                world.sample(&mut inspection);
            }
            _ => world.observe(&mut inspection, |_, _| {}),
        }
        if gap != 5 {
            world.scrape(&mut inspection);
        }
        match gap {
            6 => inspection.record_metrics(&url, Err("timed out".to_owned())),
            7 => inspection.add_process(&url, Err("timed out".to_owned())),
            _ => {}
        }
        let report = inspection.report(&[]);
        assert_eq!(report.verdict, Safety::Unknown, "seed {seed}, gap {gap}: {}", reasons(&report));
    }
}

#[test]
fn merged_clusters_are_named_and_get_no_common_advice() {
    for seed in seeds(0..120) {
        let (mut world, stage) = random_fleet(seed);
        // Without seeds, only buckets tell clusters apart.
        if stage == Stage::Solo {
            world.members.iter_mut().for_each(|member| member.storage = Some("s3:ours"));
        }
        let choices = if stage == Stage::Solo { 1 } else { 3 };
        let storage = ["s3:theirs", "/theirs", "s3:ours"][world.rng.random_range(0..choices)];
        let their_stage = if world.rng.random() { stage } else { Stage::Finished };
        let first = world.members.len();
        for _ in 0..world.rng.random_range(1..3) {
            let other = world.join(their_stage);
            other.storage = Some(storage);
            other.server = 9;
            other.seed = "theirs:7946";
        }
        let label = if world.rng.random() { "" } else { "prod" };
        world.members.iter_mut().for_each(|member| member.label = label);
        world.run(world.period * 3);
        let inspection = world.inspect_during(|_, _| {});
        for report in [inspection.report(&[]), inspection.rollback_report(&[])] {
            assert!(report.verdict == Safety::Unsafe && report.changes.is_empty() && !report.remedy, "{report:?}");
            let gate = report.gates.iter().find(|gate| gate.name == "merge").unwrap();
            let group = gate.messages.iter().find(|message| message.contains(&format!("i{first}"))).unwrap();
            assert!(group.contains(storage) && !group.contains("i0"), "{group}");
        }
    }
}

#[test]
fn wrong_label_of_a_queried_process_or_a_seed_blocks_both_directions() {
    for seed in seeds(0..120) {
        let (mut world, stage) = random_fleet(seed);
        // A graceful restart leaves no entry behind that could time out.
        if world.rng.random() {
            world.write(1, false);
        }
        let is_given = world.rng.random();
        let lone = &mut world.members[1];
        lone.label = "typo";
        lone.is_isolated = true;
        lone.is_given = is_given;
        lone.is_seed |= !is_given;
        world.run(world.period * 3);
        let inspection = world.inspect_during(|_, _| {});
        for report in [inspection.report(&["others"]), inspection.rollback_report(&["others"])] {
            if stage == Stage::Solo {
                let warning = super::warnings(&report, "islands");
                assert_eq!(warning.contains("\"typo\" on i1"), is_given, "{report:?}");
                continue;
            }
            assert!(report.verdict == Safety::Unsafe && gates(&report, Closed).contains(&"islands"), "{report:?}");
            assert!(reasons(&report).contains(if is_given { "\"typo\" on i1" } else { "10.0.0.1:7946" }), "{report:?}");
            assert!(report.rollback.is_none_or(|rollback| rollback.verdict == Safety::Unsafe));
        }
    }
}

#[test]
fn missing_role_is_named_in_every_verdict_and_blocks_from_the_seal_on() {
    for seed in seeds(0..120) {
        let (mut world, stage) = random_fleet(seed);
        let role = ROLES[world.rng.random_range(0..ROLES.len())];
        world.missing_role = Some(role);
        world.program = [Program::Cortex, Program::Mimir, Program::Loki, Program::Tempo][world.rng.random_range(0..4)];
        let inspection = world.inspect_during(|_, _| {});
        assert_eq!(inspection.report(&[]).verdict, if stage < Stage::Flipped { Safety::Safe } else { Safety::Unknown });
        for report in [inspection.report(&[]), inspection.report(&["readers"]), inspection.rollback_report(&[])] {
            assert!(report.summary.ends_with(&format!(". No {role} was queried.")), "{}", report.summary);
        }
    }
}
