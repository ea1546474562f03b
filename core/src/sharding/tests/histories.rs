//! Random histories, checked for overlaps, repeated epochs and lost writes.

use rand::RngExt as _;

use super::world::{LEASE, World, ms};
use crate::sharding::Input;
use crate::sharding::rules::Rule;
use crate::test_support::seeds::{assert_total, repetitions, seeds};

pub(super) const NODES: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Faults {
    /// Joins, leaves, drains, crashes and restarts. No node is wrongly declared dead.
    Planned,
    /// The planned faults, plus pauses, partitions, clock drift, and lost or late requests.
    All,
}

/// Runs one history and lets the fleet settle. Returns the number of acknowledged writes.
fn run(seed: u64, leases: bool, faults: Faults, removed: Option<Rule>) -> Result<u64, String> {
    let mut world = World::new(seed, NODES, leases);
    world.removed = removed;
    world.unreliable = faults == Faults::All;
    // An early stop would hide the absence of the rules that protect the end of a lease.
    world.config.stop_before_lapse = removed.is_none() && seed % 4 != 3;
    world.config.message_port = (removed.is_none() && seed % 3 == 1).then_some(1);
    if seed % 5 == 4 {
        world.config.shards = 1;
    }
    for node in 0..NODES {
        if faults == Faults::All {
            // The fastest clock is just under 10 % faster than the slowest.
            world.nodes[node].rate = [955, 1000, 1050][world.rng.random_range(0..3)];
        }
        world.start(node);
    }
    while world.now < ms(60_000) {
        let delay = world.random(if faults == Faults::All { 3000 } else { 1500 });
        world.advance(delay);
        inject(&mut world, faults);
        if world.config.message_port.is_some() && world.rng.random_bool(0.1) {
            let node = world.rng.random_range(0..NODES);
            world.nodes[node].inbound_blocked_until = world.now + ms(25_000);
        }
    }
    finish(&mut world, faults)
}

/// Ends the faults, lets the fleet settle, and checks its history. Returns the number of acknowledged writes.
pub(super) fn finish(world: &mut World, faults: Faults) -> Result<u64, String> {
    let leases = world.config.lease.is_some();
    world.unreliable = false;
    world.advance(ms(30_000));
    for node in 0..NODES {
        if world.nodes[node].machine.is_some() {
            world.input(node, Input::Drain(false));
        } else if node == 0 {
            world.start(node);
        }
    }
    world.advance(ms(20_000));
    let settled = world.check_settled().and_then(|()| world.check_keys());
    if leases || faults == Faults::Planned {
        world.history.check(world.now)?;
    }
    if leases && !world.stale_resumptions.is_empty() {
        return Err(format!("the shards {:?} resumed with outdated state", world.stale_resumptions));
    }
    // If a safety rule was removed, the fleet need not settle. Only violations in the history count.
    settled.or_else(|error| world.removed.map(drop).ok_or(error))?;
    Ok(world.history.writes())
}

pub(super) fn inject(world: &mut World, faults: Faults) {
    let node = world.rng.random_range(0..NODES);
    let until = world.now + world.random(12_000);
    if world.nodes[node].machine.is_none() {
        world.nodes[node].seedless = world.rng.random();
        if world.rng.random_bool(0.2) {
            world.nodes[node].id = format!("{:x}", world.rng.random::<u32>()).into();
        }
        return world.start(node);
    }
    match world.rng.random_range(0..if faults == Faults::All { 15 } else { 7 }) {
        0 if world.rng.random_bool(0.25) => (0..NODES).filter(|peer| *peer != node).for_each(|peer| world.kill(peer)),
        0 => world.kill(node),
        1 if world.rng.random_bool(0.25) => {
            let uptime = world.random(3000);
            for _ in 0..4 {
                world.restart(node);
                world.advance(uptime);
            }
        }
        1 => world.restart(node),
        2 => world.input(node, Input::Leave),
        3 => world.input(node, Input::Drain(true)),
        4 | 5 => world.input(node, Input::Drain(false)),
        6 => world.crash_shard(node),
        7 | 8 => world.nodes[node].paused_until = until,
        9 => world.nodes[node].hung_until = until,
        10 => world.nodes[node].isolated_until = until,
        11 => world.nodes[node].store_cut_until = until,
        12 => world.nodes.iter_mut().for_each(|node| node.store_slow_until = until),
        13 => {
            // The node reaches the store again just when its slower peers decide to revoke its session.
            let back = world.now + LEASE + world.random(2000);
            world.nodes.iter_mut().for_each(|peer| peer.store_slow_until = back + LEASE);
            world.nodes[node].store_cut_until = back;
            world.nodes[node].store_slow_until = ms(0);
        }
        _ => world.nodes.iter_mut().for_each(|node| node.store_cut_until = until),
    }
}

/// Returns the number of seeds to check: `short`, or 10,000 under `scripts/soak`.
pub(super) fn seed_count(short: u64) -> u64 {
    repetitions(short, 10_000)
}

fn holds(short: u64, leases: bool, faults: Faults) {
    let count = seed_count(short);
    let checked = |seed| run(seed, leases, faults, None).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    let writes: u64 = seeds(0..count).map(checked).sum();
    println!("SOAK shards: {count} histories, leases: {leases}, faults: {faults:?}, {writes} acknowledged writes");
    assert_total!(writes > count * 500, "only {writes} writes");
}

#[test]
fn leases_prevent_overlaps_and_lost_writes_under_all_faults() {
    holds(30, true, Faults::All);
}

#[test]
fn planned_moves_and_crashes_cause_no_overlap_without_leases() {
    holds(30, false, Faults::Planned);
}

#[test]
fn a_fleet_without_leases_settles_after_all_faults() {
    holds(30, false, Faults::All);
}

mod slow {
    use super::*;

    #[test]
    fn the_checker_fails_without_each_safety_rule() {
        let handoff = [Rule::Settle, Rule::Agreement, Rule::AwaitRelease].map(|rule| (rule, false, Faults::Planned));
        let leases = [
            Rule::ClockMargin,
            Rule::CountFromSend,
            Rule::WaitOutLease,
            Rule::RevokeFirst,
            Rule::ConfirmedGrant,
            Rule::NewEpoch,
            Rule::StopBeforeRelease,
        ];
        for (rule, leases, faults) in handoff.into_iter().chain(leases.map(|rule| (rule, true, Faults::All))) {
            let found = (0..1500).find_map(|seed| Some((seed, run(seed, leases, faults, Some(rule)).err()?)));
            let (seed, error) = found.unwrap_or_else(|| panic!("no history fails without {rule:?}"));
            println!("without {rule:?}, seed {seed}: {error}");
        }
    }
}
