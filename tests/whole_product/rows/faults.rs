//! The faults that overlap with the operations. Each ends after a random time, or when a lost disk has been replaced.

use std::time::Duration;

use annulus::Fault;
use annulus::testing::RING;
use annulus_testkit::rows::DiskState;
use futures_util::future::{self, join_all};
use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use super::fleet::{Cut, Fleet, GATEWAYS, NAME};
use super::operator::{Held, Kind};
use super::world::{Service, Stop};
use super::{Episode, episode_list};
use crate::SECOND;

/// The faults of every seed that has any.
pub(super) const ALWAYS: &[Episode] = episode_list![partition, kill_actors, lose_disks_after_missed_writes];

/// The faults of a seed with a strain.
pub(super) const WITHOUT_LOSS: &[Episode] = episode_list![partition, kill_actors, crash_gateway, break_disk];

pub(super) const FURTHER: &[Episode] = episode_list![
    partition,
    suspend,
    crash_gateway,
    crash_two_joiners,
    cut_power,
    break_disk,
    replace_and_forget,
    terminate_zone,
    drain_read_only,
];

/// Cuts off a node, a zone or a random group. In some partitions, other nodes still reach both sides.
pub(super) async fn partition(fleet: &Fleet) {
    let mut others = fleet.world.numbers(|_| true);
    others.shuffle(&mut *fleet.rng());
    let zone = Some(fleet.some_zone());
    let shape = fleet.rng().random_range(0..3);
    let some = match shape {
        0 => others[..1].to_vec(),
        1 => fleet.world.numbers(|machine| machine.zone == zone),
        _ => others[..others.len() / 2].to_vec(),
    };
    others.retain(|number| !some.contains(number));
    if fleet.rng().random_ratio(1, 3) {
        others.truncate(others.len() / 2);
    }
    cut_during(fleet, Cut { some, others }, fleet.pause(2 * SECOND..20 * SECOND)).await;
}

async fn cut_during(fleet: &Fleet, cut: Cut, work: impl Future<Output = ()>) {
    fleet.world.note(format!("{cut:?} begins"));
    fleet.change_cuts(|cuts| cuts.push(cut.clone()));
    work.await;
    fleet.world.note(format!("{cut:?} ends"));
    fleet.change_cuts(|cuts| cuts.retain(|other| *other != cut));
}

/// Half of an instance's kills hit the actor of its rows. None excuses a failed request.
async fn kill_actors(fleet: &Fleet) {
    for _ in 0..10 {
        fleet.until_changing().await;
        fleet.pause(Duration::ZERO..SECOND).await;
        let numbers =
            fleet.world.numbers(|machine| machine.service.is_some() && machine.stop != Some(Stop::KeepingPlace));
        let Some(number) = numbers.choose(&mut *fleet.rng()) else { continue };
        let Service { node, .. } = fleet.world.service(*number).unwrap();
        let mut actors = Vec::from_iter(node.actors().into_iter().map(|actor| actor.name));
        actors.retain(|name| name != "supervisor");
        if !GATEWAYS.contains(number) && fleet.rng().random() {
            actors = vec![format!("rows/{RING}/{NAME}")];
        }
        let actor = actors.choose(&mut *fleet.rng()).unwrap();
        let fault = if fleet.rng().random() { Fault::Panic } else { Fault::Stop };
        fleet.world.note(format!("the actor {actor} of node-{number} gets {fault:?}"));
        fleet.world.count("killed actors", 1);
        fleet.inside(|| node.drill(actor, fault)).unwrap();
    }
}

/// Holds the free instances that share a domain with this one.
fn with_its_domain<'a>(fleet: &'a Fleet, instance: Held<'a>) -> Vec<Held<'a>> {
    let zone = fleet.world.machine(*instance).zone;
    let mut domain = fleet.take_all(|machine| fleet.setup.is_zone_aware && machine.zone == zone);
    domain.push(instance);
    domain
}

/// One domain is down, and returns just as another loses its disks. The latest writes then have a single copy.
async fn lose_disks_after_missed_writes(fleet: &Fleet) {
    let _loss = fleet.permit_loss().await;
    let mut instances = fleet.hold_in(&fleet.some_zones(2), Kind::Ready).await;
    let lagging = with_its_domain(fleet, instances.remove(0));
    let lost = with_its_domain(fleet, instances.remove(0));
    lagging.iter().for_each(|instance| fleet.kill(**instance));
    // Writers repeat their calls for ten seconds.
    fleet.pause(5 * SECOND..20 * SECOND).await;
    for instance in &lost {
        fleet.kill(**instance);
        fleet.empty_disk(**instance);
    }
    lagging.iter().chain(&lost).for_each(|instance| fleet.restart(**instance));
    drop(lagging);
    join_all(lost.iter().map(|instance| fleet.until_ready(**instance))).await;
}

/// Suspends a gateway or an instance, which then resumes with an old layout and an old ring.
async fn suspend(fleet: &Fleet) {
    let number = *fleet.world.numbers(|_| true).choose(&mut *fleet.rng()).unwrap();
    let Some(_held) = fleet.hold(number).await else { return };
    fleet.world.note(format!("node-{number} is suspended"));
    fleet.world.machine_mut(number).is_paused = true;
    fleet.cluster().pause(number);
    fleet.pause(2 * SECOND..30 * SECOND).await;
    fleet.world.note(format!("node-{number} resumes"));
    fleet.world.machine_mut(number).is_paused = false;
    fleet.cluster().resume(number);
}

async fn crash_gateway(fleet: &Fleet) {
    let number = *GATEWAYS.choose(&mut *fleet.rng()).unwrap();
    fleet.crash(fleet.hold(number).await.unwrap(), 5 * SECOND).await;
}

/// The pending layout then has no quorum.
async fn crash_two_joiners(fleet: &Fleet) {
    let joiners = Vec::from_iter(fleet.some_zones(2).into_iter().map(|zone| fleet.take(fleet.add(zone))));
    let ids = Vec::from_iter(joiners.iter().map(|joiner| format!("node-{}", **joiner)));
    let are_named = || {
        let record = fleet.monitor.borrow().latest();
        record.is_some_and(|record| ids.iter().all(|id| record.latest().members.contains_key(id)))
    };
    fleet.until_or(20 * SECOND, are_named).await;
    join_all(joiners.into_iter().map(|joiner| fleet.crash(joiner, 30 * SECOND))).await;
}

/// Crashes all nodes that no other episode holds.
async fn cut_power(fleet: &Fleet) {
    fleet.until_changing().await;
    join_all(fleet.take_all(|_| true).into_iter().map(|node| fleet.crash(node, 5 * SECOND))).await;
}

async fn break_disk(fleet: &Fleet) {
    let instance = fleet.hold_one(fleet.some_zone(), Kind::Any).await;
    let set_state = |state| {
        fleet.world.note(format!("the disk of node-{} is {state:?}", *instance));
        let mut machine = fleet.world.machine_mut(*instance);
        machine.disk_state = state;
        machine.disk.set_state(state);
    };
    let state = *[DiskState::Failing, DiskState::Full, DiskState::Hanging].choose(&mut *fleet.rng()).unwrap();
    set_state(state);
    fleet.pause(2 * SECOND..20 * SECOND).await;
    set_state(DiskState::Working);
}

/// A machine is lost for good. The operator adds one with another id, and forgets the old one.
async fn replace_and_forget(fleet: &Fleet) {
    let loss = fleet.permit_loss().await;
    let zone = fleet.some_zone();
    let lost = fleet.hold_one(zone, Kind::Ready).await;
    let id = format!("node-{}", *lost);
    let disk = fleet.disk_id(*lost);
    fleet.kill(*lost);
    fleet.empty_disk(*lost);
    fleet.world.machine_mut(*lost).is_removed = true;
    fleet.pause(Duration::ZERO..5 * SECOND).await;
    // No episode may remove the replacement before it has taken over.
    let replacement = fleet.take(fleet.add(zone));

    let forget = async || {
        fleet.pause(SECOND..5 * SECOND).await;
        let id = id.clone();
        let result = fleet.on_gateway(|gateway| async move { gateway.ring.forget(&id).await }).await;
        fleet.world.note(format!("forgetting node-{}: {result:?}", *lost));
        matches!(result, Some(Ok(true)))
    };
    while !forget().await && !fleet.has_replaced(disk) {}
    future::join(fleet.until(|| fleet.has_replaced(disk)), fleet.until_ready(*replacement)).await;
    drop((replacement, loss));
    // A gateway with a stale ring may have missed the entry.
    while fleet.world.services().iter().any(|service| service.ring.snapshot().instance(&id).is_some()) {
        forget().await;
    }
}

/// In a ring of three zones, the last instance of the zone cannot leave.
async fn terminate_zone(fleet: &Fleet) {
    let zone = Some(fleet.some_zone());
    let instances = fleet.take_all(|machine| machine.zone == zone);
    join_all(instances.into_iter().map(|instance| fleet.scale_down(instance))).await;
}

/// Makes an instance read-only for a while. If its status releases its disk meanwhile, the operator deletes that.
async fn drain_read_only(fleet: &Fleet) {
    let instance = fleet.hold_one(fleet.some_zone(), Kind::Spare).await;
    let disk = fleet.disk_id(*instance);
    let set_read_only = async |read_only| {
        fleet.until(|| fleet.world.machine(*instance).service.is_some()).await;
        fleet.world.note(format!("node-{} is read-only: {read_only}", *instance));
        let Service { ring, .. } = fleet.world.service(*instance).unwrap();
        let task = fleet.cluster().spawn(*instance, async move { ring.set_read_only(read_only).await });
        task.await.unwrap().unwrap();
    };
    set_read_only(true).await;
    let is_released = || !fleet.world.service(*instance).unwrap().rows.status().is_disk_needed;
    fleet.until_or(20 * SECOND, is_released).await;
    if is_released() {
        fleet.world.count("drained disks", 1);
        fleet.monitor.borrow_mut().released.insert(disk);
        fleet.kill(*instance);
        fleet.empty_disk(*instance);
        fleet.restart(*instance);
        fleet.until_ready(*instance).await;
    }
    set_read_only(false).await;
}
