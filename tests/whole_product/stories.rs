//! Short, fixed histories: some copy misses a removal, or a store never returns.

use anyhow::Result;

use crate::SECOND;
use crate::faults::{disaster, lose_old_server};
use crate::fleet::{Method, NODES, Setup, Stores, TOMBSTONE_LIFETIME};
use crate::history::Change;
use crate::operator::{
    await_parity, differences, edit_file, finish, flip, mirror, override_gates, roll_back, roll_out,
};
use crate::world::World;

pub(crate) const KEY: &str = "app/map/removed";

/// Runs `story`, which must end with all nodes mirroring, and completes the migration from a server to gossip.
fn migrate_after(story: impl FnOnce(&mut World) -> Result<()>) {
    let mut world = World::start(Setup::of(0));
    world.workload = None;
    if let Err(error) = story(&mut world).and_then(|()| flip(&mut world)).and_then(|()| finish(&mut world)) {
        panic!("{}{error}", world.oracle.lock().report());
    }
}

/// Returns a fleet without clients, which has mirrored the entry `a` of [`KEY`].
pub(crate) fn mirroring(old: &str, new: &str, method: Method) -> Result<World> {
    let mut setup = Setup::of(0);
    setup.old = old.parse().unwrap();
    setup.new = new.parse().unwrap();
    setup.method = method;
    mirroring_in(setup)
}

/// Like [`mirroring`], with any setup.
pub(crate) fn mirroring_in(mut setup: Setup) -> Result<World> {
    setup.faults = true;
    let mut world = World::start(setup);
    world.workload = None;
    (0..NODES).try_for_each(|node| world.redeploy(node, Stores::Both))?;
    write(&world, 0, [put("a")]);
    mirror(&mut world)?;
    await_parity(&mut world)?;
    Ok(world)
}

pub(crate) fn write(world: &World, node: usize, changes: impl IntoIterator<Item = Change>) {
    for change in changes {
        world.fleet.cluster.run(world.client(node).write(KEY, change));
        world.fleet.cluster.advance(SECOND / 4);
    }
}

pub(crate) fn put(name: &str) -> Change {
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
fn an_overridden_flip_sends_old_queued_changes_without_waiting_for_a_lost_store() -> Result<()> {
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
    // The nodes have found that the new store lacks the queued changes.
    (0..NODES).for_each(|node| override_gates(world, node, &["parity", "outbox", "lag", "heartbeats"]));
    world.until("the fleet has recovered", World::is_calm)?;
    (0..NODES).try_for_each(|node| world.audit(node))?;
    finish(world)
}

#[test]
fn an_entry_that_a_delete_in_gossip_never_saw_does_not_hide_later_writes_after_a_rollback() -> Result<()> {
    let world = &mut mirroring("alpha", "memberlist", Method::Preflight)?;
    flip(world)?;
    world.pass(30 * SECOND)?;

    let keys = ["app/nested/written-before", "app/nested/written-after", "app/nested/recreated"];
    let [before, after, recreated] = keys;
    let change = |world: &World, node, key, change| {
        world.fleet.cluster.run(world.client(node).write(key, change));
        world.fleet.cluster.advance(SECOND);
    };
    for key in keys {
        change(world, 0, key, put("c"));
        change(world, 0, key, Change::Remove("c".into()));
    }

    disaster(world, "a partition")?;
    world.fleet.cluster.cut(&[0], &[1, 2]);
    change(world, 2, before, put("c"));
    change(world, 2, recreated, put("c"));
    for key in keys {
        change(world, 0, key, Change::Delete);
    }
    change(world, 2, after, put("c"));
    change(world, 0, recreated, Change::Put("c".into(), 2));
    world.fleet.cluster.heal();
    world.pass(TOMBSTONE_LIFETIME)?;

    for key in [before, after] {
        change(world, 1, key, Change::Put("c".into(), 2));
    }
    assert_eq!(differences(world)?, Some([].into()));
    roll_back(world)?;
    for key in keys {
        assert_eq!(world.fleet.cluster.run(world.client(1).read(key)), Some([("c".to_owned(), 2)].into()), "{key}");
    }
    Ok(())
}
