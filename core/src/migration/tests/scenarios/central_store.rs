//! Central store faults (late responses, outages, restores, lost watch positions), and keys that only that store has.

use super::*;
use crate::migration::MigrationEvent;

#[test]
pub(super) fn late_consul_responses_never_mark_an_instance_as_left() {
    let all = seeds("late answers of Consul", |seed| {
        let mut world = moving(seed, 4, 20_000);
        // Every second run has many more late responses.
        world.late_permille = [20, 200][(seed % 2) as usize];
        // Instances join continuously. A late mirror write that predates them must not remove them.
        for second in 6..FLIP + 24 {
            let n = any(&mut world);
            world.plan(secs(second), move |world| {
                world.put(n, RING, &format!("new-{second}"));
            });
        }
        world.run_until(secs(FLIP + 26));
        let mut world = ends(world, Side::B);
        for side in [Side::A, Side::B] {
            let ring = world.raw(0, side, RING).unwrap();
            let live = ring.0.values().filter(|(_, live)| live.is_some()).count();
            if live != ring.0.len() {
                world.violations.push(format!("{side:?}: {live} of {} are live", ring.0.len()));
            }
        }
        world
    });
    assert_total!(all.count("late answer") > 5 * all.runs, "{all:?}");
    assert_eq!(all.false_left, 0, "{all:?}");
}

/// Phase boundaries: mirror on, backfill, start of the flip, during the flip, mirror off and on, rollback.
const BOUNDARIES: [u64; 10] = [7, 8, 9, 15, 16, 17, 19, 25, 33, 34];

fn down_at_each_boundary(scenario: &'static str, down: [bool; 2]) -> Stats {
    seeds(scenario, |seed| {
        let mut world = moving(seed, 3, 4000);
        let at = secs(BOUNDARIES[(seed % 10) as usize]) + world.upto(1000);
        let lasts = millis(500) + world.upto(14_000);
        world.plan(secs(25), |world| world.runtime_all(mirror(false)));
        world.plan(secs(26), |world| world.runtime_all(mirror(true)));
        for n in 0..3 {
            let back = secs(34) + world.upto(3000);
            world.plan(back, move |world| world.runtime(n, to(StoreName::CONSUL)));
            if down[1] {
                world.gossip_down(n, at, lasts);
            }
        }
        if down[0] {
            world.consul_down(at, lasts);
        }
        if !down[1] {
            // A store that is down fails at once. An unresponsive one would block until the client's timeout.
            world.late_permille = 0;
            // Start checking at the second heartbeat after the mirror is turned on.
            heartbeats_stay_fresh_in_gossip(&mut world, 17, 25);
        }
        // Start writes that will be in flight when the store goes down.
        for n in 0..3 {
            world.plan(at - millis(8), move |world| {
                world.put(n, RING, &format!("last-{n}"));
            });
        }
        world.run_until(secs(44));
        ends(world, Side::A)
    })
}

/// Checks every second, while mirroring is on, that each node's own heartbeat stays fresh in its gossip store.
fn heartbeats_stay_fresh_in_gossip(world: &mut World, from: u64, until: u64) {
    for second in from..until {
        world.plan(secs(second), |world| {
            for n in 0..world.nodes.len() {
                let ring = world.raw(n, Side::B, RING).unwrap_or_default();
                // The heartbeat period plus the timeout for an unanswered write.
                if world.age(&ring, n) > secs(5 + 3) {
                    world.violations.push(format!("at {:?} node {n} has not been heard of in gossip", world.at));
                }
            }
        });
    }
}

#[test]
pub(super) fn the_primary_is_down_at_each_phase_boundary() {
    let all = down_at_each_boundary("Consul down at each boundary", [true, false]);
    assert_total!(
        all.count("Consul down") == all.runs && all.count("refused by a store that is down") > 5 * all.runs,
        "{all:?}"
    );
    assert_total!(all.count("write of unknown outcome") > all.runs / 4, "{all:?}");
}

#[test]
pub(super) fn the_secondary_is_down_at_each_phase_boundary() {
    let all = down_at_each_boundary("gossip store down at each boundary", [false, true]);
    assert!(all.count("gossip store of a node down") == 3 * all.runs, "{all:?}");
    assert_total!(all.count("refused by a store that is down") > 5 * all.runs, "{all:?}");
}

#[test]
pub(super) fn both_stores_are_down_at_each_phase_boundary() {
    let all = down_at_each_boundary("both stores down at each boundary", [true, true]);
    assert!(
        all.count("Consul down") == all.runs && all.count("gossip store of a node down") == 3 * all.runs,
        "{all:?}"
    );
}

/// Restores Consul to a snapshot from a few seconds earlier, in one of the phases.
fn set_back(scenario: &'static str, reset: bool) -> Stats {
    seeds(scenario, |seed| {
        let mut world = moving(seed, 3, 6000);
        // The restore happens in one of four phases: before mirroring, during mirroring, while the nodes flip, or after
        // the flip.
        let phase = seed % 4;
        let at = secs([5, MIRROR + 5, FLIP + 2, FLIP + 10][phase as usize]) + world.upto(2000);
        let age = secs(1) + world.upto(4000);
        world.plan(at - age, move |world| {
            let snapshot = world.consul.snapshot();
            let latest = world.consul.latest();
            world.plan(at, move |world| {
                assert!(world.consul.latest() >= latest);
                world.restore_consul(snapshot, reset);
            });
        });
        // A one-off write that may or may not be in the snapshot.
        let n = any(&mut world);
        let once = at - age + world.upto(u64::try_from(age.as_millis()).unwrap());
        world.plan(once.saturating_sub(secs(1)), move |world| {
            world.put(n, STATIC, "between");
        });
        world.run_until(at + secs(35));
        if phase > 0 && world.tally.taken > 0 {
            world.violations.push(format!("{} acknowledged writes went with the snapshot", world.tally.taken));
        }
        ends(world, Side::B)
    })
}

#[test]
pub(super) fn migration_survives_a_consul_snapshot_restore() {
    let all = set_back("Consul set back to a snapshot", false);
    assert_eq!(all.count("snapshot restored"), all.runs);
}

#[test]
pub(super) fn migration_survives_a_consul_index_reset() {
    let all = set_back("Consul's index begins anew", true);
    assert_eq!(all.count("index reset"), all.runs);
}

#[test]
pub(super) fn etcd_compacts_while_it_is_watched() {
    let all = seeds("etcd compacts while it is watched", |seed| {
        let etcd = MultiConfig { primary: StoreName::ETCD, ..config() };
        let mut world = fleet_with(seed, 3, FAULT.get(), &etcd, secs(5));
        moves(&mut world, 6000);
        // The times, in seconds, at which a node's watches start missing changes. The seed selects how many of them are
        // used. `STATIC` is not written after the last loss, so no later write can hide a missed change.
        let losses = [4, MIRROR, FLIP - 3, FLIP, FLIP + 14];
        for second in losses.into_iter().take(1 + (seed % 5) as usize) {
            let n = any(&mut world);
            let at = secs(second) + world.upto(2000);
            let lasts = secs(1) + world.upto(6000);
            world.plan(at, move |world| world.lose_watches(n, lasts));
            // Write an entry once, while the watch is missing changes.
            let m = any(&mut world);
            world.plan(at + millis(500), move |world| {
                world.put(m, STATIC, &format!("unseen-{second}"));
            });
        }
        world.plan(secs(FLIP + 12), |world| world.runtime_all(to(StoreName::ETCD)));
        world.run_until(secs(FLIP + 24));
        ends(world, Side::A)
    });
    assert_total!(all.count("watches that lost their place") == 3 * all.runs, "{all:?}");
    assert_total!(all.count("change missed by a watch that lost its place") > 5 * all.runs, "{all:?}");
}

#[test]
pub(super) fn idle_unwatched_keys_are_backfilled() {
    let copied = Cell::new(0);
    let all = seeds("a key that nobody writes", |seed| {
        let mut world = moving(seed, 3, 3000);
        for key in 0..5 {
            world.put(key % 3, &format!("collectors/elected/{key}"), "replica");
        }
        if seed % 2 == 0 {
            world.consul_down(secs(MIRROR), secs(5));
        }
        world.run_until(secs(FLIP + 6));
        for event in world.nodes.iter().flat_map(|node| &node.events) {
            if let MigrationEvent::BackfillVerified { joined, .. } = event {
                copied.set(copied.get() + joined);
            }
        }
        ends(world, Side::B)
    });
    assert_total!(copied.get() as u64 > 5 * all.runs, "{}", copied.get());
}
