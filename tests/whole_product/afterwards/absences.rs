//! A node is paused or cut off for longer than the short timeouts, while the clients of the others remove data.

use std::time::Duration;

use annulus::ProblemCode;
use anyhow::{Result, ensure};
use rand::RngExt as _;

use crate::SECOND;
use crate::fleet::{NODES, TOMBSTONE_LIFETIME};
use crate::history::{Change, NEVER, RECOVERY, TRANSIT};
use crate::values::{COUNTER, REGISTER, TYPES};
use crate::world::World;

/// Idle hours cost as much as several migrations, so only one in six of the episode's seeds has them.
fn length(seed: u64) -> Duration {
    if seed.is_multiple_of(18) { 2 * 3600 * SECOND } else { 3 * TOMBSTONE_LIFETIME }
}

pub(crate) fn run(world: &mut World) -> Result<()> {
    let absent = world.rng.random_range(0..NODES);
    let present = [(absent + 1) % NODES, (absent + 2) % NODES];
    let keys = TYPES.into_iter().flat_map(|one| (0..3).map(move |number| format!("{}absence-{number}", one.prefix())));
    let keys: Vec<_> = keys.collect();
    for name in ["1", "2"] {
        change_all(world, &keys, &[absent], |key| Some(put(key, name)));
    }
    world.pass(RECOVERY)?;

    // A paused shard records its end only when it resumes, which the history of its table would count as an overlap.
    let is_paused = world.rng.random::<bool>() && world.leased.is_none();
    world.note(format!("FAULT node-{absent} is cut off{}", if is_paused { " and paused" } else { "" }));
    world.tell(|oracle| oracle.history.faults.push(oracle.now()..NEVER));
    // Without the cut, the removals would wait in the socket of a paused node.
    world.fleet.cluster.cut(&[absent], &present);
    if is_paused {
        world.fleet.cluster.pause(absent);
    }

    change_all(world, &keys, &present, |key| match key.ends_with('0') && !key.starts_with(COUNTER) {
        true => Some(Change::Remove(entry(key, "1"))),
        false => Some(Change::Delete),
    });
    world.fleet.cluster.advance(length(world.setup.seed));
    change_all(world, &keys, &present, |key| key.ends_with('2').then(|| put(key, "3")));

    world.note("FAULT ends");
    world.fleet.cluster.resume(absent);
    world.fleet.cluster.heal();
    world.fleet.cluster.complete();
    world.tell(|oracle| oracle.history.faults.last_mut().unwrap().end = oracle.now() + RECOVERY);
    world.until("the fleet has recovered", World::is_calm)?;
    super::audit(world)?;

    change_all(world, &keys, &[absent], |key| Some(put(key, "1")));
    let problems: Vec<_> =
        world.fleet.cluster.run(async { world.fleet.nodes().flat_map(annulus::Node::problems).collect() });
    let late = problems.iter().find(|problem| problem.code == ProblemCode::ReturnedTooLate.as_str());
    ensure!(late.is_none(), "a node raised a false alarm: {late:?}");
    world.pass(RECOVERY)
}

fn entry(key: &str, name: &str) -> String {
    if key.starts_with(REGISTER) { "a" } else { name }.to_owned()
}

fn put(key: &str, name: &str) -> Change {
    Change::Put(entry(key, name), 1)
}

/// Changes each key through one of `nodes`, which take turns.
fn change_all(world: &World, keys: &[String], nodes: &[usize], change: impl Fn(&str) -> Option<Change>) {
    for (key, node) in keys.iter().zip(nodes.iter().cycle()) {
        if let Some(change) = change(key) {
            world.fleet.cluster.run(world.client(*node).write(key, change));
            world.fleet.cluster.advance(TRANSIT / 4);
        }
    }
}
