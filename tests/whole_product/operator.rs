//! The operator, who follows `docs/migration.md` at an uneven pace.

use std::collections::{BTreeMap, BTreeSet};

use annulus::kv::{StoreKind, StoreName};
use annulus::migration::{Keep, Objection, Stage, Step};
use annulus::node::{GuideOrder, Preflight};
use anyhow::{Result, bail};
use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use crate::fleet::{Method, NODES, Neighbour, Setup, Stores, Subject, TOMBSTONE_LIFETIME, TimedSteps};
use crate::history::{Change, RECOVERY, TRANSIT};
use crate::power_cut::Image;
use crate::progress::{STEP_TIME, describe_waits};
use crate::values::{COUNTER, Entries};
use crate::world::{PATIENCE, World};
use crate::{SECOND, faults, flips, rollbacks, verdict};

/// Runs a whole migration.
pub(crate) fn migrate(world: &mut World) -> Result<()> {
    let Setup { old, method, faults, .. } = world.setup;
    let disaster = (faults && old != StoreKind::Memberlist).then(|| world.rng.random_range(0..10));
    if faults && world.rng.random_bool(0.3) {
        faults::skew_clocks(world);
    }
    world.pass(40 * SECOND)?;
    world.audit(0)?;
    world.faults.enabled = faults;
    roll_out(world, Stores::Both)?;
    maybe_replace_node(world)?;
    mirror(world)?;
    maybe_replace_node(world)?;
    if world.rng.random_bool(0.15) {
        abort(world)?;
        mirror(world)?;
    }
    if let Some(0 | 1) = disaster {
        await_parity(world)?;
        faults::restore_old_server(world)?;
        pause(world)?;
    }
    if world.setup.timed_steps == Some(TimedSteps::First) {
        flips::take_step(world, Stage::Flipped)?;
        flips::take_step(world, Stage::Shadow)?;
    }
    if faults && world.setup.new != StoreKind::Memberlist && world.rng.random_bool(0.5) {
        rollbacks::flip_to_a_dying_store(world)?;
    }
    flip(world)?;
    maybe_replace_node(world)?;
    if world.rng.random_bool(0.4) {
        roll_back(world)?;
        maybe_replace_node(world)?;
        if method == Method::Guided && world.rng.random_bool(0.4) {
            abort(world)?;
            mirror(world)?;
        }
        flip(world)?;
    }
    if world.setup.timed_steps == Some(TimedSteps::Last) {
        flips::take_step(world, Stage::Shadow)?;
        flips::take_step(world, Stage::Flipped)?;
    }
    if let Some(disaster @ 2..=5) = disaster {
        // Losing a store is safe only while the other one has everything.
        world.faults.enabled = false;
        await_parity(world)?;
        match disaster {
            2 => faults::restore_old_server(world)?,
            3 => faults::wipe_old_server(world)?,
            4 => faults::lose_old_server(world)?,
            _ => faults::crash_all_nodes(world)?,
        }
        world.faults.enabled = true;
        pause(world)?;
    }
    finish(world)
}

/// Sometimes replaces a node. The last one stays, because it is the canary and its disk returns after the power cut.
fn maybe_replace_node(world: &mut World) -> Result<()> {
    if !world.rng.random_bool(0.2) {
        return Ok(());
    }

    let number = world.rng.random_range(0..NODES - 1);
    let stage = world.node(number).stage().unwrap();
    world.oracle.lock().count(format!("step: a node is replaced at {stage}"));
    world.replace(number, false)
}

/// Waits for anything from no time to many tombstone lifetimes.
fn pause(world: &mut World) -> Result<()> {
    let time = match world.rng.random_range(0..100) {
        _ if !world.setup.pauses => return Ok(()),
        0..50 => return Ok(()),
        50..88 => SECOND * world.rng.random_range(1..15),
        88..99 => TOMBSTONE_LIFETIME + SECOND * world.rng.random_range(0..70),
        _ => 8 * TOMBSTONE_LIFETIME,
    };
    world.pass(time)
}

fn each_node(world: &mut World, step: impl Fn(&mut World, usize) -> Result<()>) -> Result<()> {
    let mut order = Vec::from_iter(0..NODES);
    let is_hurried = world.rng.random_bool(0.4);
    order.shuffle(&mut world.rng);
    for number in order {
        step(world, number)?;
        if !is_hurried {
            pause(world)?;
        }
    }
    Ok(())
}

pub(crate) fn roll_out(world: &mut World, stores: Stores) -> Result<()> {
    each_node(world, |world, number| world.redeploy(number, stores))
}

pub(crate) fn edit_file(world: &World, number: usize, mirror: bool, primary: StoreName) {
    let text = format!("multi_kv_config: {{ mirror_enabled: {mirror}, primary: {primary} }}");
    world.fleet.deployment.runtime_file.write(&format!("{text}\n"));
    world.node(number).reload();
    world.note(format!("node-{number} gets {text}"));
}

/// Overrides gates for the flip that a node's file requests. Does nothing if that flip does not wait.
pub(crate) fn override_gates(world: &World, number: usize, gates: &[&str]) {
    if gates.is_empty() {
        return;
    }

    // The node reads its file within this time.
    world.fleet.cluster.advance(SECOND / 100);
    let reasons = gates.iter().map(|gate| (gate.to_string(), "checked".into())).collect();
    match world.fleet.cluster.run(world.node(number).override_gates(reasons)) {
        Ok(closed) => world.note(format!("node-{number} overrides {gates:?}, and waits for {closed:?}")),
        Err(error) => assert!(error.to_string().contains("no flip"), "{error}"),
    }
}

pub(crate) fn edit_files(world: &mut World, mirror: bool, primary: StoreName) -> Result<()> {
    let switches = world.fleet.nodes().any(|node| node.primary_store() != primary);
    let overrides = if switches { overrides(world)? } else { &[] };
    each_node(world, |world, number| {
        edit_file(world, number, mirror, primary);
        override_gates(world, number, overrides);
        world.tick()
    })?;
    wait(world, "all nodes follow their file", |world| {
        // A node that crashes forgets its overrides.
        (0..NODES).for_each(|number| override_gates(world, number, overrides));
        let follows = |node: &annulus::Node| {
            node.primary_store() == primary && node.migration().unwrap().mirror_enabled == mirror
        };
        Ok(world.fleet.nodes().all(follows))
    })
}

pub(crate) fn mirror(world: &mut World) -> Result<()> {
    match world.setup.method {
        Method::Guided => guide(world, GuideOrder::to(Stage::Dual))?,
        _ => edit_files(world, true, world.setup.old)?,
    }
    pause(world)
}

pub(crate) fn abort(world: &mut World) -> Result<()> {
    world.oracle.lock().count("step: abort");
    match world.setup.method {
        Method::Guided => guide(world, GuideOrder::to(Stage::Wired))?,
        _ => edit_files(world, false, world.setup.old)?,
    }
    pause(world)
}

pub(crate) fn flip(world: &mut World) -> Result<()> {
    let began = world.now();
    world.oracle.lock().history.first_flip.get_or_insert(began);
    if world.setup.method == Method::Guided {
        let canary = world.rng.random_bool(0.4).then(|| "node-2".to_owned()).into_iter().collect();
        guide(world, GuideOrder { canary, soak_ms: Some(20_000), ..GuideOrder::to(Stage::Flipped) })?;
    } else {
        if world.setup.method == Method::Preflight {
            await_preflight(world)?;
        }
        verdict::check(world)?;
        edit_files(world, true, world.setup.new)?;
    }
    world.tell(|oracle| oracle.gate_passed(began));
    let reader = world.rng.random_range(0..NODES);
    world.audit(reader)?;
    pause(world)
}

pub(crate) fn roll_back(world: &mut World) -> Result<()> {
    world.oracle.lock().count("step: rollback");
    if world.setup.new == StoreKind::Memberlist && world.node(2).config().memberlist.durable {
        world.before_rollback = Some(Image::of(world, 2)?);
    }
    match world.setup.method {
        Method::Guided => guide(world, GuideOrder { back: true, ..GuideOrder::to(Stage::Shadow) })?,
        _ => edit_files(world, true, world.setup.old)?,
    }
    world.audit(1)?;
    pause(world)
}

/// Leaves the old store, destroys it, restarts every node, and reads every key through every node.
pub(crate) fn finish(world: &mut World) -> Result<()> {
    if world.setup.method == Method::Guided {
        let began = world.now();
        guide(world, GuideOrder::to(Stage::Sealed))?;
        world.tell(|oracle| oracle.gate_passed(began));
        maybe_replace_node(world)?;
        guide(world, GuideOrder::to(Stage::Clean))?;
        maybe_replace_node(world)?;
        if world.rng.random_bool(0.3) {
            world.note("the old server is emptied");
            world.fleet.servers[0].lock().restore(Default::default());
            roll_out(world, Stores::Both)?;
        }
    } else if !world.fleet.servers[0].lock().destroyed {
        await_parity(world)?;
    }
    roll_out(world, Stores::New)?;
    world.note("the old store is destroyed");
    world.fleet.servers[0].lock().destroyed = true;
    world.faults.enabled = false;
    world.until("the last fault is over", World::is_calm)?;
    (0..NODES).try_for_each(|number| world.redeploy(number, Stores::New))?;
    world.workload = None;
    world.pass(RECOVERY)?;
    (0..NODES).try_for_each(|number| world.audit(number))
}

/// Returns the gates that cannot open. If the cause is the second cluster, first checks this cluster's keys.
pub(crate) fn overrides(world: &mut World) -> Result<&'static [&'static str]> {
    if world.fleet.servers[0].lock().destroyed {
        world.oracle.lock().count("override: the old server is gone");
        Ok(&["leftovers"])
    } else if world.setup.neighbour == Some(Neighbour::SharedNamespace) {
        await_parity(world)?;
        world.oracle.lock().count("override: keys of the second cluster");
        Ok(&["parity", "leftovers", "rollback"])
    } else {
        Ok(&[])
    }
}

/// Gives an order, and repeats it whenever the fleet has stopped short of the goal.
pub(crate) fn guide(world: &mut World, mut order: GuideOrder) -> Result<()> {
    if !matches!(order.goal, Stage::Dual | Stage::Clean) {
        order.overrides = overrides(world)?.iter().map(|gate| (gate.to_string(), "checked".into())).collect();
    }
    if order.goal == Stage::Wired && !order.overrides.is_empty() {
        world.tell(|oracle| oracle.history.abort_overridden = oracle.history.first_flip.is_some());
    }
    let leader = world.rng.random_range(0..2);
    let mut next_order = world.now();
    wait(world, &format!("the fleet is at {}", order.goal), |world| {
        if order.goal == Stage::Flipped {
            verdict::check(world)?;
        }
        let node = world.node(leader).clone();
        let status = world.fleet.cluster.run(node.guide_status()).unwrap();
        let rests = status.epoch.as_ref().is_some_and(|epoch| epoch.step == Step::Rest && epoch.stage == order.goal);
        if !rests && !status.leads && world.now() >= next_order {
            let reason = status.epoch.map(|epoch| epoch.reason).unwrap_or_default();
            if world.setup.subject == Subject::OrdinaryOperation && reason.starts_with("timed out") {
                bail!("a step of a healthy fleet {reason}");
            }
            let order = order.clone();
            let answer = world.ask(leader, async move { node.guide_strict(order).await })?;
            world.note(format!("node-{leader} answers the order with {answer:?}"));
            next_order = world.now() + 15 * SECOND;
        }
        Ok(rests && world.fleet.nodes().all(|node| node.stage() == Some(order.goal)))
    })
}

/// Returns whether a guided step has ended, as the leader sees it.
pub(crate) fn rests_at(world: &World, leader: usize, goal: Stage) -> bool {
    let status = world.fleet.cluster.run(world.node(leader).guide_status()).unwrap();
    status.epoch.is_some_and(|epoch| epoch.step == Step::Rest && epoch.stage == goal)
}

fn blockers(world: &World, overrides: &[&str]) -> Vec<String> {
    let nodes: Vec<_> =
        world.fleet.cluster.run(async { world.fleet.nodes().filter_map(|node| node.preflight()).collect() });
    Preflight::verdict(&Vec::from_iter(&nodes), overrides).blockers.iter().map(ToString::to_string).collect()
}

pub(crate) fn await_preflight(world: &mut World) -> Result<()> {
    let overrides = overrides(world)?;
    wait(world, "preflight is safe", |world| Ok(blockers(world, overrides).is_empty()))
}

pub(crate) fn await_parity(world: &mut World) -> Result<()> {
    let began = world.now();
    wait(world, "the stores are equal", |world| {
        let is_equal = world.is_calm() && differences(world)?.is_some_and(|keys| keys.is_empty());
        if !is_equal {
            world.pass(10 * SECOND)?;
        }
        Ok(is_equal)
    })?;
    world.tell(|oracle| oracle.gate_passed(began));
    Ok(())
}

/// Returns this cluster's keys that differ between the stores, or `None` if the comparison fails.
pub(crate) fn differences(world: &mut World) -> Result<Option<BTreeSet<String>>> {
    let node = world.node(0).clone();
    let Some(Some(Ok(report))) = world.ask(0, async move { node.parity().await })? else { return Ok(None) };
    let keys = report.values.keys().chain(&report.only_primary.ids).chain(&report.only_secondary.ids);
    Ok(Some(keys.chain(&report.unreadable.ids).filter(|key| !key.contains("neighbour")).cloned().collect()))
}

/// Waits for a step. If it takes long, stops new faults and decides about the keys that keep differing. Fails if the
/// step outlasts the last fault and the last decision by [`STEP_TIME`].
fn wait(world: &mut World, what: &str, mut is_done: impl FnMut(&mut World) -> Result<bool>) -> Result<()> {
    world.note(format!("the operator waits until {what}"));
    let began = world.now();
    let faults = world.faults.enabled;
    let mut next_look = began + 45 * SECOND;
    let mut differing_since = BTreeMap::new();
    let mut unhindered_since = began;
    while !is_done(world)? {
        world.tick()?;
        let now = world.now();
        if !world.is_calm() {
            unhindered_since = now;
        }
        // In ordinary operation, a step may have thousands of keys to copy.
        let is_late = world.setup.subject == Subject::Everything && now > unhindered_since + STEP_TIME;
        if is_late || now > began + PATIENCE {
            bail!("at {now:.1?}, timed out waiting until {what}: {:?}{}", blockers(world, &[]), describe_waits(world));
        }
        world.faults.enabled &= now < next_look;
        if now < next_look || !world.is_calm() {
            continue;
        }
        next_look = now + 20 * SECOND;
        if !world.fleet.nodes().all(|node| node.migration().unwrap().mirror_enabled) {
            continue;
        }
        let keys = differences(world)?.unwrap_or_default();
        world.note(format!("{keys:?} differ; blocked by {:?}", blockers(world, &[]).first()));
        differing_since.retain(|key, _| keys.contains(key));
        let lasts = |key: &String| *differing_since.entry(key.clone()).or_insert(now) + 40 * SECOND <= now;
        let lasting: Vec<_> = keys.into_iter().filter(lasts).collect();
        if !lasting.is_empty() && !is_repairing(world) {
            decide(world, &lasting)?;
            differing_since.clear();
            unhindered_since = world.now();
        }
    }
    world.faults.enabled = faults;
    world.note(what);
    Ok(())
}

fn is_repairing(world: &World) -> bool {
    let mut gates = world.fleet.nodes().flat_map(|node| node.migration().unwrap().gates.clone());
    gates.any(|gate| matches!(gate.objection, Some(Objection::ValuesDiffer { repairing: true, .. })))
}

/// Stops the clients and decides about each key.
fn decide(world: &mut World, keys: &[String]) -> Result<()> {
    let workload = world.workload.take();
    world.pass(2 * TRANSIT)?;
    let still_differ = differences(world)?.unwrap_or_default();
    for key in keys.iter().filter(|key| still_differ.contains(*key)) {
        if world.setup.subject == Subject::OrdinaryOperation {
            world.tell(|oracle| oracle.fail(key, "the stores keep differing, so the operator must resolve the key"));
            return world.oracle.lock().verdict();
        }
        let after_restore = world.tell(|oracle| oracle.question(key));
        let discards = world.rng.random_bool(0.3) && !key.starts_with(COUNTER);
        let number = world.rng.random_range(0..NODES);
        let client = world.client(number);
        let resolve = async |keep| client.node.resolve(key, keep).await.map(|_| true);
        world.fleet.cluster.run(async {
            if after_restore {
                // The oracle is not told, so the new store must hold what the clients expect.
                resolve(Keep::Store(world.setup.new)).await?;
            } else if discards {
                client.record(key, Change::Keep(Entries::new()), resolve(Keep::Nothing)).await;
            } else if let Some(entries) = client.read(key).await {
                client.node.plan_resolution(key, Keep::Nothing).await?;
                client.record(key, Change::Keep(entries), resolve(Keep::Store(client.node.primary_store()))).await;
            }
            anyhow::Ok(())
        })?;
    }
    world.pass(TRANSIT)?;
    world.workload = workload;
    Ok(())
}
