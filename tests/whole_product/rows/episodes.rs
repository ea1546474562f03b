//! The operations under which a service must keep its rows.

use std::time::Duration;

use annulus::rows::ShardSizes;
use annulus_core::rows::model::layout::Layout;
use annulus_core::rows::model::record::Record;
use annulus_testkit::cluster::runtime_file::FLIPPED;
use futures_util::future::{self, join_all};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::clients::{TENANTS, first_rows};
use super::fleet::{CENTRAL, Fleet, GATEWAYS};
use super::operator::Kind;
use super::setup::Stores;
use super::world::{Service, Stop};
use super::{Episode, episode_list};
use crate::SECOND;

/// The episodes that must fail no request, however they overlap.
pub(super) const ORDERLY: &[Episode] = episode_list![
    join,
    scale_up_three_zones,
    scale_down_three_zones,
    evict_two_zones,
    resize_shards,
    deploy,
    make_gateway_stale,
];

pub(super) const CARELESS: &[Episode] = episode_list![
    outlast_hand_over_timeout,
    roll_onto_empty_volumes,
    restart_sender,
    crash_during_join,
    overtake_joiner
];

pub(super) const MIGRATION: &[Episode] = episode_list![migrate];

/// Founds the layout, and writes the first rows unless the disks have them. A crash may interrupt the founding.
pub(super) async fn found(fleet: &Fleet) {
    let crash = async {
        if fleet.setup.has_old_rows && !fleet.setup.is_orderly {
            fleet.pause(Duration::ZERO..2 * SECOND).await;
            fleet.crash(fleet.hold_one(fleet.some_zone(), Kind::Any).await, 3 * SECOND).await;
        }
    };
    future::join(found_layout(fleet), crash).await;
    if fleet.setup.has_old_rows {
        return;
    }
    for (tenant, rows) in first_rows(&fleet.world, &fleet.setup) {
        let sent = rows.clone();
        match fleet.on_gateway(|gateway| async move { gateway.handle.tenant(tenant).put(&sent).await }).await {
            Some(Ok(())) => fleet.world.ledger.borrow_mut().acknowledge(tenant, &rows),
            failure => fleet.world.violate(format!("the first write failed: {failure:?}")),
        }
    }
}

pub(super) async fn found_layout(fleet: &Fleet) {
    let sizes = ShardSizes { default: fleet.setup.shard_size, ..ShardSizes::default() };
    let found = |gateway: Service| {
        let sizes = sizes.clone();
        async move { gateway.handle.found(sizes).await }
    };
    while let Some(Err(error)) = fleet.on_gateway(found).await {
        let text = format!("the founding failed: {error}");
        if fleet.setup.is_orderly { fleet.world.violate(text) } else { fleet.world.note(text) }
    }
}

pub(super) async fn join(fleet: &Fleet) {
    fleet.add(fleet.some_zone());
}

pub(super) async fn scale_up_three_zones(fleet: &Fleet) {
    for zone in fleet.some_zones(3) {
        fleet.add(zone);
    }
}

async fn scale_down_three_zones(fleet: &Fleet) {
    let instances = fleet.hold_in(&fleet.some_zones(3), Kind::Spare).await;
    join_all(instances.into_iter().map(|instance| fleet.scale_down(instance))).await;
}

/// A drain of a machine evicts two pods, which start again elsewhere.
async fn evict_two_zones(fleet: &Fleet) {
    let instances = fleet.hold_in(&fleet.some_zones(2), Kind::Spare).await;
    let evictions = instances.into_iter().map(|instance| async move {
        fleet.terminate(*instance).await;
        fleet.restart_within(*instance, 3 * SECOND).await;
    });
    join_all(evictions).await;
}

async fn resize_shards(fleet: &Fleet) {
    for _ in 0..2 {
        let [default, size] = [(); 2].map(|()| *[0, 3, 4, 6].choose(&mut *fleet.rng()).unwrap());
        let tenant = *TENANTS.choose(&mut *fleet.rng()).unwrap();
        let resize = move |sizes: &mut ShardSizes| {
            sizes.default = default;
            sizes.tenants.insert(tenant.to_owned(), size);
        };
        let result = fleet.on_gateway(|gateway| async move { gateway.handle.resize_shards(resize).await }).await;
        let text = format!("resizing shards to {default}, and {size} for {tenant}: {result:?}");
        match result {
            Some(Err(_)) if fleet.setup.is_orderly => fleet.world.violate(text),
            _ => fleet.world.note(text),
        }
        fleet.pause(Duration::ZERO..10 * SECOND).await;
    }
}

/// Restarts an instance of each zone in its place, as soon as the previous one is ready.
pub(super) async fn deploy(fleet: &Fleet) {
    for zone in fleet.some_zones(3) {
        let instance = fleet.hold_one(zone, Kind::Any).await;
        fleet.stop(*instance).await;
        fleet.restart_within(*instance, 2 * SECOND).await;
        fleet.until_ready(*instance).await;
    }
}

/// Gives an instance of each zone an empty volume as soon as the previous one is ready, however it was stopped.
pub(super) async fn roll_onto_empty_volumes(fleet: &Fleet) {
    let ending = fleet.rng().random_range(0..3);
    for zone in fleet.some_zones(3) {
        let _loss = fleet.permit_loss().await;
        let instance = fleet.hold_one(zone, Kind::Any).await;
        match ending {
            0 => fleet.stop(*instance).await,
            1 => fleet.kill(*instance),
            _ => _ = fleet.terminate(*instance).await,
        }
        fleet.empty_disk(*instance);
        fleet.restart(*instance);
        fleet.until_ready(*instance).await;
    }
}

/// An instance leaves while the disks are slow.
async fn outlast_hand_over_timeout(fleet: &Fleet) {
    let instance = fleet.hold_one(fleet.some_zone(), Kind::Spare).await;
    let set_latency =
        |longest| fleet.world.instances().into_iter().for_each(|one| fleet.set_disk_latency(one, longest));
    fleet.world.note("the disks are slow");
    set_latency(SECOND * 2 / 5);
    fleet.scale_down(instance).await;
    fleet.world.note("the disks are fast");
    set_latency(fleet.setup.max_disk_latency);
}

/// An instance crashes while its rows move to a new instance of its zone, or while it leaves.
async fn restart_sender(fleet: &Fleet) {
    let zone = fleet.some_zone();
    let is_leaving = fleet.rng().random();
    let sender = fleet.hold_one(zone, if is_leaving { Kind::Spare } else { Kind::Ready }).await;
    if is_leaving {
        fleet.world.note(format!("node-{} gets SIGTERM", *sender));
        fleet.world.machine_mut(*sender).stop = Some(Stop::Leaving);
        fleet.cluster().begin_leave(*sender);
    } else {
        fleet.add(zone);
    }
    fleet.until_changing().await;
    fleet.pause(Duration::ZERO..SECOND / 2).await;
    fleet.crash(sender, 3 * SECOND).await;
}

async fn crash_during_join(fleet: &Fleet) {
    let zones = fleet.some_zones(2);
    let instance = fleet.hold_one(zones[0], Kind::Ready).await;
    fleet.add(zones[1]);
    fleet.pause(Duration::ZERO..2 * SECOND).await;
    fleet.crash(instance, 20 * SECOND).await;
}

/// A joiner is down from when a layout names it until that is installed.
async fn overtake_joiner(fleet: &Fleet) {
    let joiner = fleet.take(fleet.add(fleet.some_zone()));
    let id = format!("node-{}", *joiner);
    let is_named = |layout: fn(&Record) -> &Layout| {
        fleet.monitor.borrow().latest().is_some_and(|record| layout(&record).members.contains_key(&id))
    };
    fleet.until_or(20 * SECOND, || is_named(Record::latest)).await;
    let is_pending = !is_named(|record| &record.installed);
    fleet.kill(*joiner);
    fleet.until_or(10 * SECOND, || is_named(|record| &record.installed)).await;
    fleet.world.count("overtaken joiners", usize::from(is_pending && is_named(|record| &record.installed)));
    fleet.restart(*joiner);
}

/// A gateway loses its central store and its gossip packets, but still reaches the instances.
async fn make_gateway_stale(fleet: &Fleet) {
    let number = *GATEWAYS.choose(&mut *fleet.rng()).unwrap();
    let _held = fleet.hold(number).await;
    fleet.world.note(format!("the ring of node-{number} is stale"));
    fleet.server.lock().trouble.unreachable_from.push(number);
    fleet.cluster().block_packets(number, fleet.setup.stores != Stores::Central);
    fleet.pause(10 * SECOND..30 * SECOND).await;
    fleet.world.note(format!("the ring of node-{number} is current"));
    fleet.server.lock().trouble.unreachable_from.retain(|other| *other != number);
    fleet.cluster().block_packets(number, false);
}

/// Flips the fleet to gossip, back, and to gossip again. Each node follows at a time of its own.
async fn migrate(fleet: &Fleet) {
    let back = format!("multi_kv_config: {{ mirror_enabled: true, primary: {CENTRAL} }}");
    for (file, primary) in [(FLIPPED, "memberlist"), (back.as_str(), CENTRAL), (FLIPPED, "memberlist")] {
        fleet.world.note(format!("the fleet flips to {primary}"));
        fleet.runtime_file.write(file);
        fleet.until(|| fleet.cluster().nodes().all(|node| node.primary_store().as_str() == primary)).await;
        fleet.world.count("flips", 1);
        fleet.pause(Duration::ZERO..10 * SECOND).await;
    }
}
