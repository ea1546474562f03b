//! The fault scenarios of `migration::tests::scenarios`, for guided migrations.
//!
//! Each test injects one kind of fault into 40 fleets (200 in `scripts/soak model`) that migrate from Consul to gossip
//! or back. Throughout, nodes must be at most one phase apart, no acknowledged write may be lost, no live instance may
//! be marked as left, and no reader may see an older value than before. The fleet must reach its goal whichever nodes
//! crash.
//!
//! Two cases are tested elsewhere: the runtime file, which a guided node does not follow (`tests/soak/guided.rs`), and
//! two clusters that meet at one address and are kept apart by labels (`tests/soak/neighbours.rs`).

use std::time::Duration;

use rand::RngExt as _;

use super::simulation::{Coordinators, Shared, guide, start};
use super::*;
use crate::migration::tests::scenarios::{STATIC, config, fleet, run_seeds};
use crate::migration::tests::world::{Fault, RING, Stats, UserOp, World, millis, secs};
use crate::migration::{MultiConfig, Side};
use crate::test_support::seeds::{assert_total, repetitions};

const NODES: usize = 4;

/// When the flip is ordered. Without faults, the fleet has flipped about twenty seconds later.
const ORDER: u64 = 8;

/// Returns a random time during the migration.
fn random_time(world: &mut World) -> Duration {
    secs(ORDER - 1) + world.upto(25_000)
}

fn any(world: &mut World) -> usize {
    world.rng.random_range(0..NODES)
}

fn order_now(guides: &Shared, world: &mut World, goal: Stage) {
    let now = world.at;
    Coordinators::schedule_order(guides, world, now, goal, Vec::new());
    world.run_until(now + secs(1));
}

/// Migrates a fleet to `goal` while `harm` injects faults.
fn run_guided(seed: u64, goal: Stage, fault: Fault, harm: impl FnOnce(&mut World, &Shared)) -> World {
    let mut world = fleet(seed, NODES, fault);
    let guides = guide(&mut world);
    Coordinators::schedule_order(&guides, &mut world, secs(ORDER), Stage::Flipped, Vec::new());
    harm(&mut world, &guides);
    world.run_until(secs(50));
    // The seal and the finish each need an order of their own, after the previous stage.
    if goal >= Stage::Sealed {
        Coordinators::arrive(&guides, &mut world, Stage::Flipped);
    }
    if goal == Stage::Clean {
        order_now(&guides, &mut world, Stage::Sealed);
        Coordinators::arrive(&guides, &mut world, Stage::Sealed);
    }
    if goal != Stage::Flipped {
        order_now(&guides, &mut world, goal);
    }
    Coordinators::arrive(&guides, &mut world, goal);
    world.settle((Stage::Dual..=Stage::Flipped).contains(&goal));
    world
}

fn seeds(scenario: &str, run: impl Fn(u64) -> World) -> Stats {
    run_seeds(scenario, repetitions(12, 200), run)
}

/// Injects the same fault into many fleets that are migrating to gossip.
fn flips(scenario: &str, harm: impl Fn(u64, &mut World, &Shared)) -> Stats {
    seeds(scenario, |seed| run_guided(seed, Stage::Flipped, Fault::None, |world, guides| harm(seed, world, guides)))
}

#[test]
fn fleet_flips_when_decisions_arrive_at_different_times() {
    flips("decisions heard 0 to 600 s late", |seed, world, guides| {
        let late = [0, 10, 100, 600][(seed % 4) as usize];
        for n in 0..NODES {
            let guides = guides.clone();
            let until = world.upto(late * 1000);
            world.plan(secs(ORDER + 2), move |world| {
                guides.borrow_mut().members[n].deaf_until = world.at + until;
            });
        }
    });
}

#[test]
fn fleet_flips_despite_late_consul_responses() {
    let all = flips("late answers of Consul", |seed, world, _| {
        world.late_permille = [20, 200][(seed % 2) as usize];
        for second in 6..36 {
            let n = any(world);
            world.plan(secs(second), move |world| {
                world.put(n, RING, &format!("new-{second}"));
            });
        }
    });
    assert_total!(all.count("late answer") > 5 * all.runs, "{all:?}");
    assert_eq!(all.false_left, 0, "{all:?}");
}

#[test]
fn a_node_is_cut_off_from_gossip() {
    let all = flips("node cut off from gossip", |_, world, _| {
        let n = any(world);
        let at = random_time(world);
        let lasts = world.upto(30_000);
        world.cut_off(n, at, lasts);
    });
    assert_eq!(all.count("node cut off from gossip"), all.runs);
}

#[test]
fn either_or_both_stores_are_down() {
    let all = flips("stores down", |seed, world, _| {
        let at = random_time(world);
        let lasts = millis(500) + world.upto(14_000);
        if seed % 3 != 0 {
            world.consul_down(at, lasts);
        }
        if seed % 3 != 1 {
            (0..NODES).for_each(|n| world.gossip_down(n, at, lasts));
        }
    });
    assert_total!(all.count("Consul down") > all.runs / 2, "{all:?}");
    assert_total!(all.count("refused by a store that is down") > 5 * all.runs, "{all:?}");
}

#[test]
fn gossip_is_split_in_half() {
    let all = flips("gossip split in half", |_, world, _| {
        let at = random_time(world);
        let lasts = secs(1) + world.upto(25_000);
        world.split(at, lasts);
    });
    assert_eq!(all.count("gossip split in half"), all.runs);
}

#[test]
fn every_node_restarts_in_every_phase() {
    let all = flips("every node restarts in every phase", |_, world, _| {
        for phase in [3, 12, 22, 36] {
            let first = any(world);
            for turn in 0..NODES {
                let n = (first + turn) % NODES;
                let at = secs(phase + 2 * turn as u64) + world.upto(500);
                world.plan(at, move |world| world.kill(n));
                world.plan(at + millis(1300), move |world| start(world, n));
            }
        }
    });
    assert_eq!(all.count("process killed"), 4 * NODES as u64 * all.runs);
}

#[test]
fn a_clock_is_two_hours_off() {
    flips("clock two hours off", |seed, world, _| {
        let n = any(world);
        let off = if seed % 2 == 0 { (secs(7200), Duration::ZERO) } else { (Duration::ZERO, secs(7200)) };
        let at = if seed % 4 < 2 { Duration::ZERO } else { random_time(world) };
        world.plan(at, move |world| world.nodes[n].clock = off);
        if seed % 3 == 0 {
            let back = at + world.upto(30_000);
            world.plan(back, move |world| world.nodes[n].clock = Default::default());
        }
    });
}

#[test]
fn fleet_flips_while_one_node_joins_and_another_leaves() {
    flips("join and leave", |seed, world, _| {
        let at = random_time(world);
        world.plan(at, |world| {
            world.user(3, RING, UserOp::Remove("node-3".into()));
        });
        world.plan(at + secs(3), |world| world.input(3, crate::migration::Input::Shutdown { drain: secs(5) }));
        world.plan(at + secs(9), |world| world.leave(3));
        let at = random_time(world);
        world.plan(at, move |world| {
            let new = world.join_fleet(MultiConfig { wait_for_runtime: true, seed, ..config() });
            world.watch(new, RING);
            world.heartbeats_of(new, secs(5));
            world.put(new, RING, &format!("node-{new}"));
        });
    });
}

#[test]
fn fleet_flips_despite_conflicting_orders_from_a_second_leader() {
    let all = flips("two who lead", |_, world, guides| {
        for _ in 0..3 {
            let at = random_time(world);
            let n = any(world);
            let guides = guides.clone();
            let goal = Stage::ALL[world.rng.random_range(0..4)];
            world.plan(at, move |world| {
                if guides.borrow_mut().order(world, n, goal, &[]).is_ok() {
                    world.tally.fault("order of another one who leads");
                }
            });
        }
    });
    assert_total!(all.count("order of another one who leads") > all.runs, "{all:?}");
}

#[test]
fn fleet_rolls_back_mid_migration() {
    seeds("called back", |seed| {
        let goal = [Stage::Wired, Stage::Dual][(seed % 2) as usize];
        run_guided(seed, goal, Fault::None, |world, guides| {
            let at = random_time(world);
            Coordinators::schedule_order(guides, world, at, goal, Vec::new());
        })
    });
}

#[test]
fn fleet_flips_despite_a_consul_snapshot_restore() {
    let all = flips("Consul set back to a snapshot", |seed, world, guides| {
        // Restore the snapshot only after mirroring is on. An earlier restore loses the writes made since the snapshot,
        // with or without a guided migration.
        let at = secs(ORDER + 6) + world.upto(20_000);
        let age = secs(1) + world.upto(4000);
        let guides = guides.clone();
        world.plan(at - age, move |world| {
            let snapshot = world.consul.snapshot();
            let decisions = guides.borrow().server.clone();
            world.plan(at, move |world| {
                guides.borrow_mut().server = decisions;
                world.restore_consul(snapshot, seed % 2 == 0);
            });
        });
    });
    assert_eq!(all.count("snapshot restored") + all.count("index reset"), all.runs);
}

#[test]
fn fleet_flips_despite_watches_losing_their_position() {
    let all = flips("watches that lost their place", |_, world, guides| {
        let n = any(world);
        let at = random_time(world);
        let lasts = secs(1) + world.upto(8000);
        let guides = guides.clone();
        world.plan(at, move |world| {
            world.lose_watches(n, lasts);
            guides.borrow_mut().members[n].deaf_until = world.at + lasts;
        });
    });
    assert_eq!(all.count("watches that lost their place"), all.runs);
}

#[test]
fn idle_keys_are_migrated_too() {
    flips("keys that nobody writes", |seed, world, _| {
        (0..5).for_each(|key| _ = world.put(key % 3, &format!("collectors/elected/{key}"), "replica"));
        if seed % 2 == 0 {
            world.consul_down(secs(ORDER + 1), secs(5));
        }
    });
}

#[test]
fn fleet_flips_when_the_leader_is_killed_at_any_decision() {
    let all = flips("leader killed over a decision", |seed, _, guides| {
        // Going from Wired to Flipped takes ten decisions.
        guides.borrow_mut().deadly = Some(1 + seed % 10);
    });
    assert_total!(all.count("leader killed over a decision") > all.runs * 9 / 10, "{all:?}");
}

#[test]
fn fleet_finishes_when_the_leader_is_killed_at_any_seal_or_finish_decision() {
    let all = seeds("leader killed after the flip", |seed| {
        // After the flip's ten decisions, the seal and the finish each take four: one for the order, and three for the
        // step.
        run_guided(seed, Stage::Clean, Fault::None, |_, guides| guides.borrow_mut().deadly = Some(11 + seed % 8))
    });
    assert_eq!(all.count("leader killed over a decision"), all.runs, "{all:?}");
}

#[test]
fn fleet_flips_despite_a_rolling_restart_during_the_canary_soak() {
    let all = seeds("rollout during the soak", |seed| {
        run_guided(seed, Stage::Flipped, Fault::None, |world, guides| {
            let first = any(world);
            Coordinators::schedule_order(guides, world, secs(ORDER), Stage::Flipped, vec![first]);
            let begins = secs(ORDER + 12) + world.upto(12_000);
            for n in 0..NODES {
                let at = begins + secs(3 * n as u64);
                world.plan(at, move |world| world.kill(n));
                world.plan(at + millis(1500), move |world| start(world, n));
            }
        })
    });
    assert_eq!(all.count("process killed"), NODES as u64 * all.runs);
}

#[test]
fn fleet_flips_with_a_manually_reconfigured_go_node() {
    seeds("a Go node", |seed| {
        let mut world = fleet(seed, NODES, Fault::None);
        world.make_go(3, 50);
        let guides = guide(&mut world);
        Coordinators::schedule_order(&guides, &mut world, secs(ORDER), Stage::Flipped, Vec::new());
        world.run_until(secs(50));
        Coordinators::arrive(&guides, &mut world, Stage::Flipped);
        world.settle(true);
        for n in 0..3 {
            for side in [Side::A, Side::B] {
                let ring = world.raw(n, side, RING).unwrap_or_default();
                let lacks = (0..3).find(|node| ring.live(&format!("node-{node}")).is_none());
                if let Some(node) = lacks {
                    world.violations.push(format!("node-{node} is not alive on {side:?} of node {n}"));
                }
            }
        }
        world
    });
}

/// Runs a fleet that writes one-off entries throughout the migration. In every second run, Consul is down meanwhile.
fn busy(seed: u64, fault: Fault) -> World {
    run_guided(seed, Stage::Flipped, fault, |world, _| {
        for turn in 12..72 {
            let n = any(world);
            let key = if turn % 2 == 0 { STATIC } else { RING };
            world.plan(millis(500 * turn), move |world| _ = world.put(n, key, &format!("new-{turn}")));
        }
        if seed % 2 == 1 {
            let at = random_time(world);
            world.consul_down(at, secs(25));
        }
    })
}

#[test]
fn mirror_only_after_success_fault_is_detected_in_a_guided_fleet() {
    let oldest_heartbeat = |fault: Fault| {
        let mut world = fleet(7, NODES, fault);
        let guides = guide(&mut world);
        Coordinators::schedule_order(&guides, &mut world, secs(ORDER), Stage::Shadow, Vec::new());
        world.consul_down(secs(60), secs(200));
        world.run_until(secs(180));
        let ring = world.raw(0, Side::B, RING).unwrap();
        let written = (0..NODES).map(|n| Duration::from_micros(ring.0[format!("node-{n}").as_str()].0));
        world.now().unix - written.min().unwrap()
    };
    assert!(oldest_heartbeat(Fault::None) < secs(40));
    assert!(oldest_heartbeat(Fault::MirrorOnlyAfterSuccess) > secs(100));
}

mod slow {
    use super::*;

    #[test]
    fn injected_faults_are_detected_in_guided_fleets() {
        for fault in [Fault::BlindOverwrite, Fault::NoCarryOver, Fault::RemovalByAbsence, Fault::NoFirstValue] {
            let seed = (0..200).find(|seed| !busy(*seed, fault).violations.is_empty());
            let seed = seed.unwrap_or_else(|| panic!("{fault:?} was not detected"));
            assert_eq!(busy(seed, Fault::None).violations, [""; 0], "seed {seed}, without {fault:?}");
        }
    }
}
