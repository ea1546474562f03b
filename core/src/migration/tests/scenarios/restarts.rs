//! Restarts in every phase, and process kills and actor crashes at every step.

use super::super::world::{Death, PROPAGATION_BOUND};
use super::*;

/// Returns the configuration of a node that waits for its runtime file at startup, as it should during a migration.
pub(super) fn waiting(seed: u64) -> MultiConfig {
    MultiConfig { wait_for_runtime: true, seed, ..config() }
}

/// A time in each phase, in seconds: before mirroring, mirroring, during the flip, flipped, during the rollback.
const PHASES: [u64; 5] = [3, 12, 20, 30, 40];

/// Kills and restarts every node once in each phase. The runtime file is missing for `stale` milliseconds.
fn restarted(scenario: &'static str, boot: impl Fn(u64) -> MultiConfig, stale: u64) -> Stats {
    seeds(scenario, |seed| {
        let mut world = fleet(seed, 3, FAULT.get());
        for n in 0..3 {
            let at = secs(MIRROR) + world.upto(2000);
            world.plan(at, move |world| world.runtime(n, mirror(true)));
            let at = secs(20) + world.upto(6000);
            world.plan(at, move |world| world.runtime(n, to(StoreName::MEMBERLIST)));
            let at = secs(40) + world.upto(6000);
            world.plan(at, move |world| world.runtime(n, to(StoreName::CONSUL)));
        }
        for phase in PHASES {
            // Restart the nodes one after the other, as a rollout does.
            let first = any(&mut world);
            for turn in 0..3 {
                let n = (first + turn) % 3;
                let at = secs(phase + 2 * turn as u64) + world.upto(500);
                let config = boot(seed);
                let file = world.upto(stale);
                world.plan(at, move |world| world.kill(n));
                world.plan(at + millis(1300), move |world| world.boot(n, config, file));
            }
        }
        world.run_until(secs(50 + stale / 1000));
        if world.tally.taken_age > PROPAGATION_BOUND {
            world.violations.push(format!("taken along after {:?}", world.tally.taken_age));
        }
        ends(world, Side::A)
    })
}

#[test]
pub(super) fn every_node_restarts_once_in_every_phase() {
    let all = restarted("every node restarts in every phase", waiting, 1000);
    assert_eq!(all.count("process killed"), 15 * all.runs);
}

#[test]
pub(super) fn every_node_restarts_with_the_stale_static_configuration() {
    // The node does not wait for its temporarily missing runtime file, so it starts on the wrong store with the mirror
    // off.
    let stale = |seed| MultiConfig { seed, ..config() };
    let all = restarted("every node restarts with the stale static configuration", stale, 6000);
    assert_eq!(all.count("process killed"), 15 * all.runs);
}

/// Crashes a node while it handles an input. The seed selects the phase and the input.
fn dies(scenario: &'static str, death: impl Fn(u64) -> Death) -> Stats {
    seeds(scenario, |seed| {
        let mut world = moving(seed, 3, 2000);
        world.plan(secs(30), |world| world.runtime_all(to(StoreName::CONSUL)));
        let at = secs([MIRROR, FLIP, FLIP + 6, 30, 33][(seed % 5) as usize]);
        let n = any(&mut world);
        let inputs = seed / 5;
        let death = death(seed);
        world.plan(at, move |world| world.schedule_crash(n, inputs, death));
        world.run_until(secs(44));
        if world.tally.taken_age > PROPAGATION_BOUND {
            world.violations.push(format!("taken along after {:?}", world.tally.taken_age));
        }
        ends(world, Side::A)
    })
}

#[test]
pub(super) fn a_process_is_killed_at_every_step() {
    let all = dies("kill -9 at every step", |seed| Death::Process(waiting(seed).into(), secs(2)));
    assert_total!(all.count("process killed") > all.runs * 9 / 10, "{all:?}");
}

#[test]
pub(super) fn an_actor_dies_at_every_step() {
    let all = dies("an actor dies at every step", |_| Death::Actor);
    assert_total!(all.count("actor restarted") > all.runs * 9 / 10, "{all:?}");
    assert_eq!(all.taken, 0, "{all:?}");
}

/// Kills all nodes together at one of `times`, and restarts them within seconds. The central store goes down too. One
/// of the `away` durations sets how long it stays down after the first node restarts.
fn crashed(scenario: &'static str, times: [u64; 3], away: &'static [u64]) -> Stats {
    seeds(scenario, |seed| {
        let mut world = moving(seed, 3, 4000);
        let crash = secs(times[(seed % 3) as usize]) + world.upto(1000);
        // Write a key that only the mirror keeps up to date. No heartbeat will recreate it.
        world.plan(crash - secs(2), |world| {
            world.put(1, STATIC, "last");
        });
        world.plan(crash, |world| (0..3).for_each(|n| world.kill(n)));
        let away = secs(away[(seed / 3) as usize % away.len()]);
        if !away.is_zero() {
            world.consul_down(crash + millis(500), away);
        }
        for n in 0..3 {
            let at = crash + secs(1) + world.upto(3000);
            let config = waiting(seed ^ n as u64);
            let file = world.upto(1000);
            world.plan(at, move |world| world.boot(n, config, file));
        }
        // Allow time for gossip to converge despite packet loss. A node may also join a peer that is still restoring
        // its keys, and receive the remaining keys later.
        world.run_until(crash + secs(20));
        if away.is_zero() {
            // The key is never rewritten, so no other path can have restored it.
            for n in 0..3 {
                let primary = world.nodes[n].core.view().primary;
                let there = world.raw(n, primary, STATIC).unwrap_or_default();
                if there.live("once").is_none() {
                    world.violations.push(format!("node {n} on {primary:?} has not got back {STATIC}: {there:?}"));
                }
            }
        }
        world.run_until(crash + away + secs(30));
        ends(world, Side::B)
    })
}

#[test]
pub(super) fn fleet_restores_from_the_secondary_after_all_nodes_crash() {
    // Crash while mirroring, while the nodes flip, and after they have flipped.
    let all = crashed("the whole fleet is killed at once", [MIRROR + 5, FLIP + 3, FLIP + 12], &[0]);
    assert_eq!(all.count("process killed"), 3 * all.runs);
    assert_total!(all.count("key restored into gossip") > all.runs / 2, "{all:?}");
}

#[test]
pub(super) fn fleet_recovers_after_all_nodes_crash_during_a_consul_outage() {
    let all = crashed("the whole fleet is killed at once, Consul away", [FLIP + 6, FLIP + 9, FLIP + 12], &[3, 8, 25]);
    assert_eq!((all.count("process killed"), all.count("Consul down")), (3 * all.runs, all.runs));
    assert_total!(all.count("key restored into gossip") > all.runs / 2, "{all:?}");
}
