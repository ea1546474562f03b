//! The faults. Common ones strike at random times, and disasters between two steps of the operator.

use std::time::Duration;

use annulus::kv::StoreKind;
use anyhow::Result;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use crate::SECOND;
use crate::fleet::{NODES, TOMBSTONE_LIFETIME};
use crate::history::{NEVER, RECOVERY};
use crate::server::{Data, Trouble};
use crate::world::World;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Outage,
    LostReplies,
    StaleReads,
    Partition,
    Crash,
}

/// A fault that a flip must overcome.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Hindrance {
    OldStoreDies,
    OldStoreHangs,
    /// Every request takes 2.5 s.
    OldStoreSlows,
    SlowNode(SlowNode),
}

/// A node that runs for one slice of time in twenty.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct SlowNode {
    pub(crate) number: usize,
    pub(crate) slice: Duration,
}

#[derive(Default)]
pub(crate) struct Faults {
    /// Whether a new fault may begin.
    pub(crate) enabled: bool,
    /// A node that started before this time might get an incomplete copy of gossip.
    pub(crate) gossip_healed: Duration,
    /// The current fault, its end, and the node that crashes then.
    current: Option<(Fault, Duration, Option<usize>)>,
    /// Whether a [`Hindrance`] lasts.
    pub(crate) is_hindered: bool,
    slow_node: Option<SlowNode>,
}

/// Advances time. A slow node is running when this returns, so that it can answer the operator.
pub(crate) fn advance(world: &World, time: Duration) {
    let cluster = &world.fleet.cluster;
    let Some(SlowNode { number, slice }) = world.faults.slow_node else { return cluster.advance(time) };
    let end = cluster.elapsed() + time;
    let left = || end.saturating_sub(cluster.elapsed());
    while !left().is_zero() {
        let round = left().min(20 * slice);
        cluster.pause(number);
        cluster.advance(round * 19 / 20);
        cluster.resume(number);
        cluster.advance(round / 20);
    }
}

pub(crate) fn step(world: &mut World) {
    match world.faults.current {
        Some((fault, time, victim)) if world.now() >= time => end(world, fault, victim),
        None if world.faults.enabled && world.rng.random_bool(0.1) && world.is_calm() => begin(world),
        _ => {}
    }
}

fn begin(world: &mut World) {
    use Fault::{Crash, LostReplies, Outage, Partition, StaleReads};
    let now = world.now();
    let stores = [world.setup.old, world.setup.new];
    let rng = &mut world.rng;
    let side = rng.random_range(0..2);
    let node = rng.random_range(0..NODES);
    let choices: &[_] = match stores[side] == StoreKind::Memberlist {
        true => &[Partition, Partition, Crash],
        false => &[Outage, Outage, Outage, LostReplies, LostReplies, StaleReads, Crash],
    };
    let fault = *choices.choose(rng).unwrap();
    let nodes = if matches!(fault, Partition | Crash) || rng.random() { vec![node] } else { (0..NODES).collect() };
    let length = match fault {
        Crash => Duration::ZERO,
        Outage if rng.random_bool(0.3) => TOMBSTONE_LIFETIME * 5 / 2,
        _ => SECOND * rng.random_range(2..20),
    };
    let victim = (fault == Crash || rng.random_bool(0.3)).then_some(node);
    world.faults.current = Some((fault, now + length, victim));
    world.note(format!("FAULT {fault:?} of {} for nodes {nodes:?}", stores[side]));
    let mut server = world.fleet.servers[side].lock();
    let mut oracle = world.oracle.lock();
    oracle.count(format!("fault: {fault:?}"));
    oracle.history.faults.push(now..NEVER);
    if matches!(fault, Outage | LostReplies | StaleReads) && victim.is_none() {
        oracle.history.delays.push(now);
    }
    match fault {
        Outage => server.trouble.unreachable_from = nodes,
        LostReplies => {
            server.trouble.lossy_to = nodes;
            oracle.history.lost_replies.push(now..NEVER);
        }
        StaleReads => server.trouble.replica = Some(server.data.clone()),
        Partition => {
            world.fleet.cluster.cut(&nodes, &[(node + 1) % NODES, (node + 2) % NODES]);
            world.faults.gossip_healed = NEVER;
        }
        Crash => {}
    }
}

fn end(world: &mut World, fault: Fault, victim: Option<usize>) {
    world.note(format!("FAULT ends{}", victim.map(|node| format!(", node-{node} crashes")).unwrap_or_default()));
    victim.into_iter().for_each(|node| world.kill(node));
    world.fleet.servers.iter().for_each(|server| server.lock().trouble = Trouble::default());
    world.fleet.cluster.heal();
    victim.into_iter().for_each(|node| world.start_node(node));
    world.faults.current = None;
    let now = world.now();
    let history = &mut world.oracle.lock().history;
    history.faults.last_mut().unwrap().end = now + RECOVERY;
    match fault {
        Fault::LostReplies => history.lost_replies.last_mut().unwrap().end = now,
        Fault::Partition => world.faults.gossip_healed = now + RECOVERY,
        Fault::Outage | Fault::StaleReads | Fault::Crash => {}
    }
}

/// Sets the clocks apart by less than the second that a migration allows.
pub(crate) fn skew_clocks(world: &mut World) {
    world.note("FAULT the clocks differ");
    world.oracle.lock().history.skew = Duration::from_millis(600);
    (0..NODES).for_each(|node| world.fleet.cluster.skew(node, world.rng.random_range(0..600)));
}

pub(crate) fn disaster(world: &mut World, name: &str) -> Result<Duration> {
    world.until("the last fault is over", World::is_calm)?;
    world.note(format!("FAULT {name}"));
    let now = world.now();
    let mut oracle = world.oracle.lock();
    oracle.count(format!("fault: {name}"));
    oracle.history.faults.push(now..now + RECOVERY);
    Ok(now)
}

/// Takes a snapshot of the old server, and restores it later.
pub(crate) fn restore_old_server(world: &mut World) -> Result<()> {
    world.note("a snapshot is taken");
    let taken = world.now();
    let snapshot = world.fleet.servers[0].lock().data.clone();
    let age = SECOND * world.rng.random_range(20..100);
    world.pass(age)?;
    let now = disaster(world, "the old server is restored")?;
    world.oracle.lock().history.restore = Some((world.setup.old, taken..now));
    world.fleet.servers[0].lock().restore(snapshot);
    world.tick()
}

pub(crate) fn wipe_old_server(world: &mut World) -> Result<()> {
    disaster(world, "the old server loses its data")?;
    world.fleet.servers[0].lock().restore(Data::default());
    world.tick()
}

pub(crate) fn lose_old_server(world: &mut World) -> Result<()> {
    let now = disaster(world, "the old server never returns")?;
    world.oracle.lock().history.delays.push(now);
    world.fleet.servers[0].lock().destroyed = true;
    world.tick()
}

pub(crate) fn crash_all_nodes(world: &mut World) -> Result<()> {
    disaster(world, "all nodes crash")?;
    (0..NODES).for_each(|node| world.kill(node));
    (0..NODES).for_each(|node| world.start_node(node));
    world.until("the fleet is complete", |world| world.fleet.is_complete())
}

/// Makes the new store fail for all nodes until [`revive_new_store`]. A server refuses requests, or `hangs`. Gossip
/// loses all its links.
pub(crate) fn kill_new_store(world: &World, hangs: bool) {
    world.note(format!("FAULT the new store {}", if hangs { "hangs" } else { "dies" }));
    world.tell(|oracle| {
        let now = oracle.now();
        oracle.count("fault: the new store dies after the flip");
        oracle.history.faults.push(now..NEVER);
    });

    if world.setup.new == StoreKind::Memberlist {
        (0..NODES).for_each(|node| world.fleet.cluster.cut(&[node], &[(node + 1) % NODES]));
    } else {
        world.fleet.servers[1].lock().trouble =
            Trouble { unreachable_from: (0..NODES).collect(), hangs, ..Trouble::default() };
    }
}

pub(crate) fn revive_new_store(world: &mut World) -> Result<()> {
    heal(world);
    world.until("the fleet has recovered", World::is_calm)
}

/// Starts a fault that lasts until [`heal`].
pub(crate) fn hinder(world: &mut World, hindrance: Hindrance) {
    world.note(format!("FAULT {hindrance:?}"));
    let mut server = world.fleet.servers[0].lock();
    let name = match hindrance {
        Hindrance::OldStoreDies => {
            server.trouble.unreachable_from = (0..NODES).collect();
            server.end_subscriptions();
            "the old store dies"
        }
        Hindrance::OldStoreHangs => {
            server.trouble = Trouble { unreachable_from: (0..NODES).collect(), hangs: true, ..Trouble::default() };
            "the old store hangs"
        }
        Hindrance::OldStoreSlows => {
            server.trouble.delay = SECOND * 5 / 2;
            "the old store slows"
        }
        Hindrance::SlowNode(node) => {
            world.faults.slow_node = Some(node);
            "a node is slow"
        }
    };
    drop(server);

    world.faults.is_hindered = true;
    world.tell(|oracle| {
        let now = oracle.now();
        oracle.count(format!("fault: {name} during a step"));
        oracle.history.faults.push(now..NEVER);
        oracle.history.delays.push(now);
    });
}

/// Ends a fault that has no end of its own.
pub(crate) fn heal(world: &mut World) {
    world.faults.is_hindered = false;
    world.faults.slow_node = None;
    end(world, Fault::Outage, None);
}
