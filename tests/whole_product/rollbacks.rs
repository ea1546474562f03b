//! Rollbacks from a new store that is dead, hangs or is slow: an episode of the seeded runs, and fixed histories.

use std::time::Duration;

use annulus::Node;
use annulus::migration::{GateState, Keep, Stage};
use annulus::node::GuideOrder;
use anyhow::{Result, ensure};
use rand::RngExt as _;

use crate::SECOND;
use crate::faults::{Hindrance, heal, hinder, kill_new_store, revive_new_store, wipe_old_server};
use crate::fleet::{Method, NODES, Setup, TOMBSTONE_LIFETIME};
use crate::history::Change;
use crate::operator::{await_parity, await_preflight, differences, edit_file, guide, override_gates, overrides};
use crate::progress::ROLLBACK_TIME;
use crate::stories::{KEY, mirroring, mirroring_in, put, write};
use crate::world::World;

/// Flips, loses the new store at some moment after the first node has flipped, and rolls back. The store then returns.
pub(crate) fn flip_to_a_dying_store(world: &mut World) -> Result<()> {
    let faults = std::mem::take(&mut world.faults.enabled);
    await_parity(world)?;
    begin_flip(world)?;
    if world.rng.random() {
        world.fleet.cluster.advance(Duration::from_millis(world.rng.random_range(0..1000)));
    } else {
        let time = SECOND * world.rng.random_range(1..45);
        world.pass(time)?;
    }

    let hangs = world.rng.random();
    kill_new_store(world, hangs);
    let reaction = SECOND * world.rng.random_range(0..30);
    world.pass(reaction)?;

    // A delete race can leave a known difference, which the operator must accept.
    let differs = world.fleet.nodes().any(|node| node.problems().iter().any(|one| one.code == "values_differ"));
    order(world, Stage::Shadow, if differs { &["rollback"] } else { &[] })?;
    await_old_store(world)?;

    revive_new_store(world)?;
    await_parity(world)?;
    world.faults.enabled = faults;
    Ok(())
}

/// Starts a flip, and returns as soon as one node reads the new store.
fn begin_flip(world: &mut World) -> Result<()> {
    if world.setup.method == Method::Guided {
        guide(world, GuideOrder::to(Stage::Shadow))?;
    }
    await_preflight(world)?;

    let began = world.now();
    world.oracle.lock().history.first_flip.get_or_insert(began);
    let overrides = overrides(world)?;
    order(world, Stage::Flipped, overrides)?;
    let has_flipped = || world.fleet.nodes().any(|node| node.primary_store() == world.setup.new);
    world.fleet.cluster.until("a node has flipped", has_flipped);
    Ok(())
}

/// Orders the fleet to `goal` by the run's method, without waiting for it.
fn order(world: &World, goal: Stage, overrides: &[&str]) -> Result<()> {
    let back = goal < Stage::Flipped;
    if world.setup.method == Method::Guided {
        world.note(format!("the operator orders {goal}"));
        let overrides = overrides.iter().map(|gate| (gate.to_string(), "checked".into())).collect();
        world.fleet.cluster.run(world.node(0).guide_strict(GuideOrder { back, overrides, ..GuideOrder::to(goal) }))?;
    } else {
        let primary = if back { world.setup.old } else { world.setup.new };
        (0..NODES).for_each(|node| edit_file(world, node, true, primary));
        (0..NODES).for_each(|node| override_gates(world, node, overrides));
    }
    Ok(())
}

fn is_back(world: &World) -> bool {
    let reads_old =
        |node: &Node| node.primary_store() == world.setup.old && node.migration().unwrap().pending_flip.is_none();
    world.fleet.nodes().all(reads_old)
}

/// Fails unless the rollback ends in time, and the clients then find their data.
fn await_old_store(world: &mut World) -> Result<()> {
    let end = world.now() + ROLLBACK_TIME;
    world.until("the rollback ends", |world| is_back(world) || world.now() >= end)?;

    let gates = world.fleet.nodes().flat_map(|node| node.migration().unwrap().gates.clone());
    let reasons: Vec<_> = gates.filter(|gate| !gate.open).map(|gate| gate.reason).collect();
    ensure!(is_back(world), "the rollback waits in {:?}: {reasons:?}", world.setup);
    world.audit(1)
}

fn parity(world: &World) -> GateState {
    world.node(0).migration().unwrap().gates.iter().find(|gate| gate.name == "parity").unwrap().state()
}

/// Returns a fleet that has flipped from one server to another, and has compared them since.
fn flipped(method: Method) -> Result<World> {
    let mut world = mirroring("alpha", "beta", method)?;
    begin_flip(&mut world)?;
    world.pass(30 * SECOND)?;
    Ok(world)
}

#[test]
fn a_rollback_does_not_wait_for_a_server_that_fails_during_or_after_the_flip() -> Result<()> {
    for method in [Method::Guided, Method::File] {
        // Decisions are recorded in the server whose name sorts first.
        for (old, new) in [("alpha", "beta"), ("memberlist", "beta")] {
            let world = &mut mirroring(old, new, method)?;
            for (round, (delay, hangs)) in [(0, false), (0, true), (20, true)].into_iter().enumerate() {
                begin_flip(world)?;
                world.fleet.cluster.advance(delay * SECOND);
                kill_new_store(world, hangs);
                world.pass(5 * SECOND)?;

                let ordered = world.now();
                order(world, Stage::Shadow, &[])?;
                assert!(world.now() < ordered + 3 * SECOND, "the order waited for {new}");
                await_old_store(world)?;
                assert_eq!(parity(world), GateState::Unknown);

                let name = round.to_string();
                write(world, 1, [put(&name)]);
                assert!(world.fleet.cluster.run(world.client(1).read(KEY)).unwrap().contains_key(&name));
                revive_new_store(world)?;
                assert_eq!(differences(world)?, Some([].into()));
            }
        }
    }
    Ok(())
}

#[test]
fn a_rollback_by_file_does_not_wait_for_gossip_that_has_lost_its_links() -> Result<()> {
    let world = &mut mirroring("alpha", "memberlist", Method::File)?;
    begin_flip(world)?;
    world.pass(5 * SECOND)?;
    kill_new_store(world, false);
    write(world, 2, [put("b")]);
    world.pass(90 * SECOND)?;

    order(world, Stage::Shadow, &[])?;
    await_old_store(world)?;
    assert!(world.fleet.cluster.run(world.client(0).read(KEY)).unwrap().contains_key("b"));
    Ok(())
}

#[test]
fn a_rollback_does_not_wait_for_a_comparison_of_twenty_minutes() -> Result<()> {
    for method in [Method::Guided, Method::File] {
        let world = &mut mirroring("alpha", "beta", method)?;
        begin_flip(world)?;
        world.fleet.servers[1].lock().trouble.listing_delay = 20 * 60 * SECOND;
        world.pass(20 * SECOND)?;
        write(world, 0, [put("b")]);

        order(world, Stage::Shadow, &[])?;
        await_old_store(world)?;
    }
    Ok(())
}

#[test]
fn a_rollback_waits_for_queued_writes_only_until_the_old_store_can_take_them() -> Result<()> {
    for method in [Method::Guided, Method::File] {
        let world = &mut flipped(method)?;
        world.fleet.servers[0].lock().trouble.unreachable_from = (0..NODES).collect();
        write(world, 2, [put("b")]);
        world.pass(TOMBSTONE_LIFETIME)?;
        kill_new_store(world, false);

        order(world, Stage::Shadow, &[])?;
        world.pass(2 * ROLLBACK_TIME)?;
        assert!(world.fleet.nodes().all(|node| node.primary_store() == world.setup.new));

        world.fleet.servers[0].lock().trouble.unreachable_from.clear();
        world.pass(20 * SECOND)?;
        await_old_store(world)?;
        assert!(world.fleet.cluster.run(world.client(0).read(KEY)).unwrap().contains_key("b"));
    }
    Ok(())
}

#[test]
fn a_rollback_to_a_store_that_has_lost_its_data_is_blocked() -> Result<()> {
    let world = &mut flipped(Method::Guided)?;
    world.fleet.servers[1].lock().trouble.listing_delay = 20 * 60 * SECOND;
    wipe_old_server(world)?;
    write(world, 0, [put("b")]);
    world.pass(20 * SECOND)?;
    kill_new_store(world, false);

    order(world, Stage::Shadow, &[])?;
    world.pass(4 * ROLLBACK_TIME)?;
    let waits = world.fleet.cluster.run(world.node(0).guide_status()).unwrap().waits.concat();
    assert!(waits.contains("the old store is missing data"), "{waits}");
    Ok(())
}

#[test]
fn a_write_that_only_the_dead_store_has_is_named_when_that_store_returns() -> Result<()> {
    let world = &mut flipped(Method::Guided)?;
    world.fleet.servers[0].lock().trouble.unreachable_from = vec![2];
    write(world, 2, [put("b")]);
    kill_new_store(world, false);
    world.kill(2);
    world.fleet.servers[0].lock().trouble.unreachable_from.clear();
    world.start_node(2);
    world.pass(20 * SECOND)?;

    order(world, Stage::Shadow, &[])?;
    await_old_store(world)?;
    revive_new_store(world)?;
    world.until("the key is named", |world| {
        world.node(0).problems().iter().any(|one| one.code == "values_differ" && one.text.contains(KEY))
    })
}

/// Deletes a key on all disks while the old store is unreachable, crashes all nodes, and rolls back.
fn roll_back_after_a_delete_that_the_old_store_missed(method: Method) -> Result<()> {
    let mut setup = Setup::of(0);
    setup.method = method;
    setup.durable = true;
    let world = &mut mirroring_in(setup)?;
    begin_flip(world)?;
    world.pass(30 * SECOND)?;

    hinder(world, Hindrance::OldStoreDies);
    write(world, 0, [Change::Delete]);
    world.pass(5 * SECOND)?;
    (0..NODES).for_each(|node| world.kill(node));
    heal(world);
    (0..NODES).for_each(|node| world.start_node(node));
    let is_reported = |node: &Node| node.problems().iter().any(|one| one.code == "only_in_other_store");
    world.until("the key is reported", |world| world.fleet.is_complete() && is_reported(world.node(0)))?;

    let is_deleted = |world: &World, node| world.fleet.cluster.run(world.client(node).read(KEY)).unwrap().is_empty();
    assert!(is_deleted(world, 0));
    order(world, Stage::Shadow, &[])?;
    world.pass(2 * ROLLBACK_TIME)?;
    assert!((0..NODES).all(|node| is_deleted(world, node)), "the rollback has revived the key");
    assert!(!is_back(world));

    world.fleet.cluster.run(world.node(0).resolve(KEY, Keep::Store(world.setup.new)))?;
    world.until("the rollback ends", is_back)?;
    assert!((0..NODES).all(|node| is_deleted(world, node)));
    Ok(())
}

#[test]
fn a_guided_rollback_waits_for_a_deleted_key_that_only_the_old_store_has() -> Result<()> {
    roll_back_after_a_delete_that_the_old_store_missed(Method::Guided)
}

#[test]
fn a_rollback_by_file_waits_for_a_deleted_key_that_only_the_old_store_has() -> Result<()> {
    roll_back_after_a_delete_that_the_old_store_missed(Method::File)
}
