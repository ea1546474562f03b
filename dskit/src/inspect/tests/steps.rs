//! Healthy fleets, at each step.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;

use super::model::{RINGS, World, secs};
use super::{STAGES, gates, reasons};
use crate::inspect::{Inspection, Program, Report, RingSpec, RingValue, Safety, Stage, Step};
use annulus_core::clock::Now;
use annulus_core::kv::StoreKind;
use annulus_core::migration::GateState::Unknown;
use annulus_core::migration::{Peer, PeerKind};
use annulus_core::ring::partition::{Partition, PartitionRingDesc, PartitionState};
use annulus_core::ring::{Desc, Instance};

#[test]
fn healthy_fleet_is_safe_at_every_step_within_the_window() {
    for program in [Program::Cortex, Program::Mimir, Program::Loki, Program::Tempo] {
        for stage in STAGES {
            let mut world = World::at(stage);
            world.program = program;
            let report = world.inspect();
            assert_eq!(report.verdict, Safety::Safe, "{program} {stage}: {}", reasons(&report));
            assert_eq!((report.stage, report.moving_to, report.step), (Some(stage), None, stage.next_step()));
            assert_eq!((report.observed_ms, report.remedy, report.inferred), (11_000, false, false));
            assert_eq!(report.changes.is_empty(), stage == Stage::Finished);
        }
    }
}

#[test]
fn rollback_is_safe_only_while_the_old_store_is_a_current_copy() {
    let rollback = |world: &mut World| world.inspect().rollback.map(|rollback| rollback.verdict);
    let safe = Some(Safety::Safe);
    let not_safe = Some(Safety::Unsafe);
    assert_eq!(STAGES.map(|stage| rollback(&mut World::at(stage))), [None, None, None, safe, not_safe, not_safe]);

    let mut world = World::at(Stage::Flipped);
    let yaml = world.inspect().rollback.unwrap().changes.remove(0).yaml;
    assert_eq!(yaml, "multi_kv_config:\n  primary: consul\n  mirror_enabled: true\n");
    world.consul_fails = true;
    assert_eq!(rollback(&mut world), Some(Safety::Unknown));
    world.consul_fails = false;
    world.members.iter_mut().for_each(|member| member.failure_rate = 1.0);
    assert_eq!(rollback(&mut world), not_safe);
}

#[test]
fn old_store_must_be_readable_until_it_has_left_the_configuration() {
    for (stage, unknown) in [(Stage::Sealed, vec!["foreign"]), (Stage::Finished, vec![])] {
        let mut world = World::at(stage);
        world.consul_fails = true;
        let report = world.inspect();
        assert_eq!((report.verdict == Safety::Safe, gates(&report, Unknown)), (unknown.is_empty(), unknown));
        assert!(format!("{report:?}").contains("would go unnoticed"));
    }
}

#[test]
fn one_url_suffices_until_the_flip() {
    for stage in STAGES {
        let mut world = World::at(stage);
        world.members[1..].iter_mut().for_each(|member| member.is_given = false);
        let inspection = world.inspect_during(|_, _| {});
        let report = inspection.report(&[]);
        if stage < Stage::Dual {
            assert_eq!(report.verdict, Safety::Safe, "{}", reasons(&report));
        } else {
            assert_eq!((report.verdict, gates(&report, Unknown)), (Safety::Unknown, vec!["others"]));
            assert_eq!(report.blame, ["i1", "i2"]);
            assert_eq!(inspection.report(&["others"]).verdict, Safety::Safe);
        }
    }
}

#[test]
fn ring_that_is_already_on_memberlist_does_not_hold_back_the_others() {
    let mut world = World::at(Stage::Dual);
    world.members.iter_mut().for_each(|member| member.stages[1] = Stage::Finished);
    let report = world.inspect();
    assert_eq!((report.verdict, report.stage, report.moving_to), (Safety::Safe, Some(Stage::Dual), None));
    assert_eq!(report.changes[0].rings, ["collectors/ring"]);
}

#[test]
fn window_follows_the_heartbeat_period() {
    let window = |period| World::new(0, 1, period).begin().window();
    assert_eq!([0, 100, 1000, 15_000].map(|ms| window(Duration::from_millis(ms)).as_secs()), [3, 3, 3, 31]);
    assert_eq!(window(secs(1 << 30)), secs(601));
}

#[test]
fn without_heartbeats_the_stores_must_still_be_equal() {
    let mut world = World::new(0, 3, Duration::ZERO).migrated_to(Stage::Dual);
    world.timeout = Duration::ZERO;
    let report = world.inspect();
    assert_eq!(report.verdict, Safety::Unsafe);
    assert!(reasons(&report).contains("memberlist lacks 3 entries: i0, i1, i2; 100 % of the ring would move"));
    world.write(0, true);
    world.run(secs(3600));
    assert_eq!(world.inspect().verdict, Safety::Safe);
}

fn inspect_stores(world: &mut World) -> Inspection {
    let mut inspection = Inspection::new();
    for (_, key, _) in RINGS {
        inspection.add_ring(RingSpec { key: key.to_owned(), ..RingSpec::default() }, Some(StoreKind::Consul));
    }
    assert_eq!(inspection.window(), secs(31));
    world.observe(&mut inspection, |_, _| {});
    inspection
}

#[test]
fn stores_alone_give_the_stage_and_the_period_but_no_safe_verdict() {
    let inferred =
        [None, Some(Stage::Wired), Some(Stage::Dual), Some(Stage::Dual), Some(Stage::Sealed), Some(Stage::Sealed)];
    for (stage, inferred) in STAGES.into_iter().zip(inferred) {
        let inspection = inspect_stores(&mut World::at(stage));
        let report = inspection.report(&[]);
        assert_eq!((report.verdict, report.stage), (Safety::Unknown, inferred), "{stage}: {}", reasons(&report));
        assert_eq!((report.inferred, inspection.window()), (inferred.is_some(), secs(11)));
        assert_eq!(inspection.report(&["others"]).verdict == Safety::Safe, inferred.is_some(), "{stage}");
    }
    let mut world = World::at(Stage::Dual);
    world.members.iter_mut().for_each(|member| member.label = "");
    assert_eq!(inspect_stores(&mut world).report(&[]).verdict, Safety::Unsafe);
}

#[test]
fn partition_ring_must_have_been_copied() {
    let mut ring = PartitionRingDesc::default();
    ring.partitions.insert(0, Partition { state: PartitionState::Active, ..Partition::new(0, 1) });
    let inspect = |copy: RingValue| -> Report {
        let mut world = World::at(Stage::Dual);
        let mut inspection = Inspection::new();
        for member in &world.members {
            let mut process = world.process(member);
            let mut partitions = process.rings[0].clone();
            partitions.spec.key = "partitions".to_owned();
            partitions.path = "ingester.partition_ring.kvstore".to_owned();
            partitions.instance_id = None;
            process.rings.push(partitions);
            inspection.add_process(&member.url(), Ok(process));
        }
        let scrape = |world: &World, inspection: &mut Inspection| {
            for member in &world.members {
                let mut metrics = member.metrics();
                metrics.clients[0].name = String::new();
                metrics.clients[0].ring = None;
                inspection.record_metrics(&member.url(), Ok(metrics));
            }
        };
        scrape(&world, &mut inspection);
        loop {
            world.sample(&mut inspection);
            inspection.record_ring(world.now, "partitions", Ok(RingValue::Partitions(ring.clone())), Ok(copy.clone()));
            let Some(delay) = inspection.next_sample(world.now) else { break };
            world.run(delay);
        }
        scrape(&world, &mut inspection);
        inspection.report(&[])
    };
    let report = inspect(RingValue::Partitions(ring.clone()));
    assert_eq!(report.verdict, Safety::Safe, "{}", reasons(&report));
    let mut locked = ring.clone();
    locked.lock_state(0, true, 2).unwrap();
    assert_eq!(inspect(RingValue::Partitions(locked)).verdict, Safety::Unsafe);
    let report = inspect(RingValue::Absent);
    assert!(reasons(&report).contains("lock one partition's state"), "{}", reasons(&report));
    assert_eq!((report.verdict, report.blame), (Safety::Unsafe, vec!["partition-0".to_owned()]));
}

#[test]
fn only_the_latest_sample_of_a_large_ring_is_kept() {
    let mut inspection = Inspection::new();
    let start = Now::read();
    let spec = RingSpec { key: "ring".to_owned(), heartbeat_period: Some(secs(1)), ..RingSpec::default() };
    inspection.add_ring(spec, Some(StoreKind::Consul));
    let peer = |number: u32| Peer { name: format!("i{number}"), ip: None, kind: PeerKind::Foreign };
    let mut samples = Vec::new();
    for second in 0..4 {
        let now = start + secs(second);
        let tokens = Arc::<[u32]>::from_iter(0..512);
        let instance = Instance { timestamp: now.unix_secs(), tokens: tokens.clone(), ..Instance::default() };
        let instances = (0..1000).map(|number| (Arc::<str>::from(format!("i{number}")), instance.clone())).collect();
        let ring = RingValue::Instances(Desc { instances, ..Desc::default() });
        inspection.record_members("prod", Ok((0..1000).map(peer).collect()));
        inspection.record_ring(now, "ring", Ok(ring.clone()), Ok(ring));
        samples.push(Arc::downgrade(&tokens));
    }
    let is_kept: Vec<_> = samples.iter().map(|tokens| tokens.strong_count() > 0).collect();
    assert_eq!(is_kept, [false, false, false, true]);
    let report = inspection.report(&["others"]);
    assert_eq!((report.verdict, report.rings[0].instances), (Safety::Safe, Some(1000)), "{}", reasons(&report));
}

#[test]
fn report_serialises_with_lowercase_names() {
    let report = World::at(Stage::Dual).inspect();
    assert_eq!((report.step, &*report.summary), (Some(Step::Flip), "It is safe to switch reads to memberlist."));
    let value = serde_json::to_value(report).unwrap();
    assert_eq!([&value["verdict"], &value["stage"], &value["step"]], [&json!("safe"), &json!("dual"), &json!("flip")]);
    assert_eq!(value["label"], json!({"round": "verify", "moving_to": null, "label": "prod", "next_round": null}));
    let ring =
        json!({"name": "ingester", "key": "collectors/ring", "stage": "dual", "moving_to": null, "instances": 3});
    assert_eq!((&value["rings"][1], &value["gates"][0]["state"]), (&ring, &json!("open")));
}
