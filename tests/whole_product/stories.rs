//! Short, fixed histories: four in which some copy misses a removal, and one in which a store never returns.

use anyhow::Result;

use crate::SECOND;
use crate::faults::lose_old_server;
use crate::fleet::{NODES, Setup, Stores, TOMBSTONE_LIFETIME};
use crate::history::Change;
use crate::operator::{await_parity, edit_file, finish, flip, mirror, roll_out};
use crate::world::World;

const KEY: &str = "app/map/removed";

/// Runs `story`, which must end with all nodes mirroring, and completes the migration from a server to gossip.
fn migrate_after(story: impl FnOnce(&mut World) -> Result<()>) {
    let mut world = World::start(Setup::of(0));
    world.workload = None;
    if let Err(error) = story(&mut world).and_then(|()| flip(&mut world)).and_then(|()| finish(&mut world)) {
        panic!("{}{error}", world.oracle.lock().report());
    }
}

fn write(world: &World, node: usize, changes: impl IntoIterator<Item = Change>) {
    for change in changes {
        world.fleet.cluster.run(world.client(node).write(KEY, change));
        world.fleet.cluster.advance(SECOND / 4);
    }
}

fn put(name: &str) -> Change {
    Change::Put(name.into(), 1)
}

#[test]
fn an_entry_stays_removed_after_its_tombstone_expires() {
    migrate_after(|world| {
        roll_out(world, Stores::Both)?;
        write(world, 0, [put("a"), put("b")]);
        write(world, 1, [Change::Remove("a".into())]);
        world.pass(3 * TOMBSTONE_LIFETIME)?;
        write(world, 1, [put("c")]);
        mirror(world)
    });
}

#[test]
fn a_recreated_key_has_none_of_its_old_entries() {
    migrate_after(|world| {
        roll_out(world, Stores::Both)?;
        mirror(world)?;
        await_parity(world)?;
        write(world, 0, [put("a")]);
        write(world, 1, [Change::Delete, put("b")]);
        world.pass(3 * TOMBSTONE_LIFETIME)
    });
}

#[test]
fn an_entry_that_a_single_store_node_removed_stays_removed() {
    migrate_after(|world| {
        world.redeploy(0, Stores::Both)?;
        write(world, 0, [put("a"), put("b")]);
        write(world, 1, [Change::Remove("a".into())]);
        world.redeploy(1, Stores::Both)?;
        world.redeploy(2, Stores::Both)?;
        mirror(world)
    });
}

#[test]
fn a_key_that_is_deleted_while_mirroring_starts_stays_deleted() {
    migrate_after(|world| {
        roll_out(world, Stores::Both)?;
        write(world, 1, [put("a")]);
        edit_file(world, 0, true, world.setup.old);
        world.pass(30 * SECOND)?;
        write(world, 1, [Change::Delete]);
        mirror(world)
    });
}

#[test]
fn an_ungated_flip_sends_old_queued_changes_without_waiting_for_a_lost_store() -> Result<()> {
    let world = &mut World::start(Setup::of(2));
    world.workload = None;
    roll_out(world, Stores::Both)?;
    mirror(world)?;
    write(world, 0, [put("a")]);
    await_parity(world)?;
    world.fleet.servers[1].lock().trouble.unreachable_from = vec![0];
    write(world, 0, [put("b"), Change::Remove("a".into())]);
    world.pass(2 * TOMBSTONE_LIFETIME)?;
    lose_old_server(world)?;
    world.fleet.servers[1].lock().trouble.unreachable_from.clear();
    (0..NODES).for_each(|node| edit_file(world, node, true, world.setup.new));
    world.until("the fleet has recovered", World::is_calm)?;
    (0..NODES).try_for_each(|node| world.audit(node))?;
    finish(world)
}
