//! Fleets that are laid out as Mimir's jsonnet does it.

use super::model::{World, secs};
use super::{gates, reasons};
use crate::inspect::{Inspection, Program, Safety, Stage};
use annulus_core::migration::GateState::{Closed, Unknown};

#[test]
fn only_the_rings_of_query_paths_may_have_several_prefixes() {
    for (program, path, is_allowed) in [
        (Program::Mimir, "querier.ring.kvstore", true),
        (Program::Mimir, "query_scheduler.ring.kvstore", true),
        (Program::Mimir, "store_gateway.sharding_ring.kvstore", false),
        (Program::Loki, "query_scheduler.scheduler_ring.kvstore", false),
    ] {
        let mut world = World::at(Stage::Solo);
        world.program = program;
        let mut inspection = Inspection::new();
        for (member, zone) in world.members.iter().zip(["a", "a", "b"]) {
            let mut process = world.process(member);
            process.rings[1].path = path.to_owned();
            process.rings[1].spec.key = format!("zone-{zone}/key");
            inspection.add_process(&member.url(), Ok(process));
        }
        let report = inspection.report(&[]);
        assert_eq!(gates(&report, Closed).is_empty(), is_allowed, "{path}");
        assert_eq!(reasons(&report).contains("keep their prefixes"), !is_allowed, "{path}");
    }
}

#[test]
fn ring_on_memberlist_need_not_be_shared_before_the_first_step_adds_seeds() {
    let mut world = World::new(0, 3, secs(5));
    world.members.iter_mut().for_each(|member| member.stages[1] = Stage::Finished);
    world.members[1..].iter_mut().for_each(|member| member.is_isolated = true);
    world.run(secs(15));
    assert_eq!(gates(&world.inspect(), Unknown), ["ring"]);

    world.configure = |process| process.gossip.seeds.clear();
    let report = world.inspect();
    assert_eq!((report.verdict, report.stage), (Safety::Safe, Some(Stage::Solo)), "{}", reasons(&report));
}
