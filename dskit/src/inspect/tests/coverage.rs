//! Processes and store clients whose rings do not follow from their targets.

use super::model::World;
use super::{gates, reasons};
use crate::inspect::{MultiClient, Safety, Stage};
use annulus_core::kv::StoreKind;
use annulus_core::migration::GateState::{Closed, Unknown};

/// Returns a fleet in which `i3` uses both rings, although its target is not known to.
fn with_frontend(stage: Stage) -> World {
    let mut world = World::at(stage);
    let frontend = world.join(stage);
    frontend.registers = false;
    frontend.has_known_rings = false;
    world
}

#[test]
fn queried_process_without_known_rings_accounts_for_its_member_and_its_label() {
    for stage in [Stage::Dual, Stage::Flipped, Stage::Sealed, Stage::Finished] {
        let mut world = with_frontend(stage);
        let report = world.inspect();
        assert_eq!(report.verdict, Safety::Safe, "{stage}: {}", reasons(&report));
        world.members[3].verifies = false;
        assert_eq!(gates(&world.inspect(), Closed), ["label"], "{stage}");
    }
}

#[test]
fn metrics_reveal_the_rings_of_a_process() {
    let mut world = with_frontend(Stage::Flipped);
    world.members[3].stages = [Stage::Dual; 2];
    let report = world.inspect();
    assert_eq!((gates(&report, Closed), &report.blame[..]), (vec!["stage"], &[world.members[3].url()][..]));
}

#[test]
fn client_of_an_unknown_ring_is_unknown_while_it_is_behind() {
    let inspect = |primary: StoreKind, keeps_others: bool| {
        let mut world = World::at(Stage::Flipped);
        let mut inspection = world.inspect_during(|_, _| {});
        let mut metrics = world.members[0].metrics();
        metrics.clients.retain(|_| keeps_others);
        let name = "ui".to_owned();
        metrics.clients.push(MultiClient { name, ring: None, primary, mirror_enabled: true, writes: 0, errors: 0 });
        inspection.record_metrics(&world.members[0].url(), Ok(metrics));
        inspection.report(&[])
    };
    assert_eq!(inspect(StoreKind::Memberlist, true).verdict, Safety::Safe);
    let behind = inspect(StoreKind::Consul, true);
    assert_eq!((behind.verdict, &behind.blame[..]), (Safety::Unknown, &["i0".to_owned()][..]));
    assert!(reasons(&behind).contains("the store client \"ui\" of i0 is at stage dual"), "{}", reasons(&behind));
    assert!(reasons(&inspect(StoreKind::Memberlist, false)).contains("no multikv metrics for this ring"));
}

#[test]
fn seal_is_unknown_without_a_querier_and_the_limit_is_always_shown() {
    for stage in [Stage::Dual, Stage::Flipped, Stage::Sealed, Stage::Finished] {
        let mut world = World::at(stage);
        let report = world.inspect();
        let readers = report.gates.iter().find(|gate| gate.name == "readers").unwrap();
        assert!(!readers.blocks() && readers.warning.as_ref().unwrap().contains("3 queriers were queried"));

        world.missing_role = Some("querier");
        let inspection = world.inspect_during(|_, _| {});
        let report = inspection.report(&[]);
        assert_eq!(gates(&report, Unknown), if stage == Stage::Dual { vec![] } else { vec!["readers"] });
        assert!(stage != Stage::Flipped || report.rollback.unwrap().verdict == Safety::Safe);
        assert_eq!(inspection.report(&["readers"]).verdict, Safety::Safe);
    }
}
