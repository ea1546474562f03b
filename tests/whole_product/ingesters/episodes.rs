//! The operations and faults of `docs/replication.md`. Each changes one zone at a time.

use annulus::Fault;
use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, IteratorRandom as _, SliceRandom as _};

use super::fleet::{Crash, Fleet, GATEWAYS, ZONES};
use crate::SECOND;

pub(super) type Episode = fn(&mut Fleet);

pub(super) const OPERATIONS: [Episode; 5] = [restart_zones, scale, replace_every_ingester, crash_zone, kill_actors];

fn restart_zones(fleet: &mut Fleet) {
    for zone in ZONES {
        fleet.begin(format!("zone {zone} restarts"));
        let numbers = fleet.in_zone(zone);
        fleet.stop(&numbers);
        // Some outages outlast the heartbeat timeout.
        let longest = if fleet.rng.random_ratio(1, 6) { 90 } else { 5 };
        fleet.pause(longest * SECOND);
        for number in numbers {
            fleet.cluster.restart(number);
            fleet.pause(2 * SECOND);
        }
        fleet.settle();
    }
}

/// Adds one or two ingesters to a zone at once, and removes as many.
pub(super) fn scale(fleet: &mut Fleet) {
    let zone = *ZONES.choose(&mut fleet.rng).unwrap();
    let count = fleet.rng.random_range(1..=2);
    fleet.begin(format!("zone {zone} grows by {count}"));
    (0..count).for_each(|_| fleet.add(zone));
    fleet.settle();
    fleet.audit();

    let mut numbers = fleet.in_zone(zone);
    numbers.shuffle(&mut fleet.rng);
    numbers.truncate(count);
    fleet.begin(format!("zone {zone} loses {numbers:?}"));
    if fleet.rng.random_ratio(1, 3) {
        fleet.cluster.run(fleet.ring(numbers[0]).set_read_only(true)).unwrap();
        fleet.pause(10 * SECOND);
    }
    fleet.remove(&numbers);
    fleet.settle();
}

pub(super) fn replace_every_ingester(fleet: &mut Fleet) {
    for zone in ZONES {
        for number in fleet.in_zone(zone) {
            fleet.begin(format!("node-{number} is replaced"));
            let adds_first = fleet.in_zone(zone).len() == 1 || fleet.rng.random();
            if adds_first {
                fleet.add(zone);
                fleet.settle();
            }
            fleet.remove(&[number]);
            if !adds_first {
                fleet.add(zone);
            }
            fleet.settle();
        }
    }
}

/// Kills a zone. Its ingesters either return with their disks, or are replaced and forgotten.
fn crash_zone(fleet: &mut Fleet) {
    let zone = *ZONES.choose(&mut fleet.rng).unwrap();
    fleet.begin(format!("zone {zone} crashes"));
    let numbers = fleet.in_zone(zone);
    numbers.iter().for_each(|number| fleet.cluster.kill(*number));
    fleet.pause(80 * SECOND);
    if fleet.rng.random() {
        numbers.iter().for_each(|number| fleet.cluster.restart(*number));
        return fleet.settle();
    }

    fleet.begin(format!("the crashed zone {zone} is replaced"));
    numbers.iter().for_each(|_| fleet.add(zone));
    fleet.until("the replacements are ready", |node| node.ready().is_ok());
    fleet.record.borrow_mut().is_repairing = true;
    for number in numbers {
        fleet.discard(number);
        assert!(fleet.cluster.run(fleet.ring(GATEWAYS[0]).forget(&format!("node-{number}"))).unwrap());
    }
    fleet.settle();
    fleet.cluster.advance(3 * SECOND);
    fleet.record.borrow_mut().is_repairing = false;
}

/// Kills actors while an ingester joins and another leaves: those of any node, and the service's in that zone.
fn kill_actors(fleet: &mut Fleet) {
    let zone = *ZONES.choose(&mut fleet.rng).unwrap();
    fleet.begin(format!("actors are killed, and an ingester of zone {zone} is replaced"));
    let old = *fleet.in_zone(zone).choose(&mut fleet.rng).unwrap();
    fleet.add(zone);
    kill_some(fleet, zone);
    fleet.settle();

    fleet.ring(old).set_unregister_on_shutdown(true);
    fleet.cluster.begin_leave(old);
    kill_some(fleet, zone);
    fleet.remove(&[old]);
    fleet.settle();
}

fn kill_some(fleet: &mut Fleet, zone: &str) {
    for _ in 0..8 {
        fleet.pause(SECOND / 4);
        let neighbour = *fleet.in_zone(zone).choose(&mut fleet.rng).unwrap();
        let any = fleet.cluster.nodes().choose(&mut fleet.rng).unwrap();
        for node in [any, fleet.cluster.node(neighbour)] {
            let actors = node.actors().into_iter().filter(|actor| actor.name != "supervisor");
            node.drill(&actors.choose(&mut fleet.rng).unwrap().name, Fault::Panic).unwrap();
        }
        let ring = fleet.ring(GATEWAYS[0]).snapshot();
        if let Some(instance) = ring.instance(&format!("node-{neighbour}")).filter(|_| fleet.rng.random()) {
            fleet.cluster.run(fleet.client().ingesters.actors.ask(instance, Crash)).unwrap_err();
        }
    }
}
