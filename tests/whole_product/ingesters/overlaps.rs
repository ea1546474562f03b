//! Changes of one zone that overlap each other, or a crash.

use std::time::Duration;

use annulus_core::test_support::seeds::seeds;

use super::fleet::{Callback, Fleet, GATEWAYS};
use crate::SECOND;

/// Writes a line for each of enough tenants that their shards meet every order of a zone's ingesters.
fn write_many_tenants(fleet: &Fleet) -> Vec<&'static str> {
    let tenants = Vec::from_iter((0..30).map(|number| &*format!("tenant-{number}").leak()));
    tenants.iter().for_each(|tenant| fleet.write(tenant, 1));
    tenants
}

fn read_back(fleet: &mut Fleet, tenants: &[&'static str]) {
    let mut client = fleet.client();
    client.ingesters.lookback = Duration::ZERO;
    tenants.iter().for_each(|tenant| fleet.cluster.run(client.query(tenant)));
    fleet.audit();
}

fn begin_removal(fleet: &Fleet, number: usize) {
    fleet.ring(number).set_unregister_on_shutdown(true);
    fleet.cluster.begin_leave(number);
}

#[test]
fn staggered_leaves_do_not_wait_for_each_other() {
    for seed in seeds(0..2) {
        let mut fleet = Fleet::start(seed, 1, Callback::Example);
        (0..4).for_each(|_| fleet.add("a"));
        fleet.settle();
        let tenants = write_many_tenants(&fleet);
        let leaving = fleet.in_zone("a").split_off(1);
        for number in &leaving {
            begin_removal(&fleet, *number);
            fleet.cluster.advance(SECOND * 9 / 10);
        }
        fleet.remove(&leaving);
        fleet.settle();
        read_back(&mut fleet, &tenants);
    }
}

#[test]
fn queries_do_not_count_a_leaving_ingester_that_has_entered_a_shard() {
    let mut fleet = Fleet::start(0, 1, Callback::Example);
    let first = fleet.in_zone("a")[0];
    let slow = GATEWAYS.len() + fleet.ingesters().len();
    fleet.deployment.borrow_mut().lingering.insert(slow);
    (0..2).for_each(|_| fleet.add("a"));
    fleet.settle();

    // Zone b misses the lines, and zone c is the last to respond.
    let restarted = fleet.in_zone("b")[0];
    fleet.stop(&[restarted]);
    let tenants = write_many_tenants(&fleet);
    fleet.cluster.restart(restarted);
    fleet.settle();
    fleet.cluster.delay(&GATEWAYS, &fleet.in_zone("c"), SECOND / 10);

    fleet.begin("an ingester leaves within the leave of another");
    begin_removal(&fleet, slow);
    fleet.cluster.advance(SECOND);
    fleet.remove(&[first]);
    fleet.cluster.advance(SECOND);
    read_back(&mut fleet, &tenants);
    fleet.remove(&[slow]);
    fleet.settle();
    read_back(&mut fleet, &tenants);
}

#[test]
fn a_replacement_joins_while_the_dead_ingester_still_looks_healthy() {
    let mut fleet = Fleet::start(0, 1, Callback::Example);
    let tenants = write_many_tenants(&fleet);
    let dead = fleet.in_zone("a")[0];
    fleet.cluster.kill(dead);
    fleet.add("a");
    fleet.until("the replacement is ready", |node| {
        assert!(!node.problems().iter().any(|problem| problem.code == "hand_over_failed"), "{:?}", node.problems());
        node.ready().is_ok()
    });
    read_back(&mut fleet, &tenants);
}
