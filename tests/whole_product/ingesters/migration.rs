//! The steps of `docs/migration.md`, from a central store to gossip. The first restart also adds a cluster label.

use annulus::migration::{Stage, Step};
use annulus::node::GuideOrder;
use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use super::episodes::scale;
use super::fleet::{Fleet, GATEWAYS};
use crate::SECOND;
use crate::fleet::Stores;

pub(super) fn migrate(fleet: &mut Fleet) {
    roll_out(fleet, Stores::Both);
    guide(fleet, GuideOrder::to(Stage::Dual));
    guide(fleet, GuideOrder::to(Stage::Shadow));
    let canary = [format!("node-{}", fleet.ingesters()[0])].into();
    guide(fleet, GuideOrder { canary, soak_ms: Some(10_000), ..GuideOrder::to(Stage::Flipped) });
    if fleet.rng.random() {
        scale(fleet);
    }
    guide(fleet, GuideOrder { back: true, ..GuideOrder::to(Stage::Shadow) });
    fleet.audit();

    for stage in [Stage::Flipped, Stage::Sealed, Stage::Clean] {
        guide(fleet, GuideOrder::to(stage));
    }
    roll_out(fleet, Stores::New);
    fleet.server.lock().destroyed = true;
}

/// Restarts the nodes one at a time. A gateway first leaves the load balancer.
fn roll_out(fleet: &mut Fleet, stores: Stores) {
    fleet.deployment.borrow_mut().stores = stores;
    let mut numbers = [&GATEWAYS[..], &fleet.ingesters()].concat();
    numbers.shuffle(&mut fleet.rng);
    for number in numbers {
        fleet.begin(format!("node-{number} restarts with {stores:?}"));
        let is_gateway = fleet.record.borrow_mut().balanced.remove(&number);
        if is_gateway {
            fleet.cluster.advance(SECOND);
        }
        fleet.stop(&[number]);
        fleet.cluster.restart(number);
        fleet.settle();
        fleet.record.borrow_mut().balanced.extend(is_gateway.then_some(number));
    }
}

fn guide(fleet: &mut Fleet, order: GuideOrder) {
    let goal = order.goal;
    fleet.begin(format!("the fleet goes to {goal}"));
    let nodes = fleet.cluster.nodes().count();
    fleet.until("all nodes gossip", |node| node.members().list.iter().filter(|one| one.is_live()).count() == nodes);
    fleet.cluster.run(fleet.cluster.node(GATEWAYS[0]).guide_strict(order)).unwrap();
    fleet.until("the step is complete", |node| {
        let status = fleet.cluster.run(node.guide_status()).unwrap();
        !status.leads && status.epoch.is_some_and(|epoch| epoch.step == Step::Rest && epoch.stage == goal)
    });
}
