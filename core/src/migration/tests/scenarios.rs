//! Migration fault scenarios. Each has a named test that runs 50 seeds, or 200 in a soak.
//!
//! Each run migrates a fleet of real cores between stores in virtual time and injects one kind of fault. After a final
//! quiet period, both stores must hold every acknowledged write. Throughout, a checker looks for lost acknowledged
//! writes, live instances marked as left, and readers that see an older value than before. Each test also uses counters
//! to assert that the fault occurred.
//!
//! - Nodes flip 0, 10, 100, 600 s apart: `flips::nodes_flip_together`, `…_within_10_seconds`, `…_100_seconds`,
//!   `…_600_seconds`
//! - Rollback at half way: `flips::a_rollback_at_half_way`
//! - Two coordinators: `flips::fleet_converges_despite_conflicting_settings_from_two_coordinators`
//! - Join, leave and forget in the second of the flip: `flips::a_join_a_leave_and_a_forget_in_the_second_of_the_flip`
//! - Clock wrong by two hours on one node: `flips::a_clock_that_is_two_hours_off_on_one_node`
//! - 2 % of Consul's answers 1 to 30 s late:
//!   `central_store::late_consul_responses_never_mark_an_instance_as_left`
//! - Primary, secondary, both down, at each phase boundary: `central_store::the_primary_is_down_at_each_phase_boundary`,
//!   `…_secondary_…`, `both_…`
//! - Consul index reset, snapshot restored: `central_store::migration_survives_a_consul_snapshot_restore`,
//!   `central_store::migration_survives_a_consul_index_reset`
//! - etcd compacts while it is watched: `central_store::etcd_compacts_while_it_is_watched`
//! - A key that nobody writes: `central_store::idle_unwatched_keys_are_backfilled`
//! - One node cut off from gossip, but not from Consul:
//!   `gossip::heartbeats_stay_fresh_in_consul_while_a_node_is_cut_off_from_gossip`
//! - Gossip split in half during the flip: `gossip::gossip_is_split_in_half_during_the_flip`
//! - Every node restarted once in every phase: `restarts::every_node_restarts_once_in_every_phase`
//! - … with the stale static configuration: `restarts::every_node_restarts_with_the_stale_static_configuration`
//! - `kill -9` at every step: `restarts::a_process_is_killed_at_every_step`, `restarts::an_actor_dies_at_every_step`
//! - All nodes killed at once, in each phase: `restarts::fleet_restores_from_the_secondary_…`, also while Consul is
//!   away
//! - Runtime file empty, half-written, missing, invalid:
//!   `runtime_file::the_runtime_file_is_empty_half_written_missing_or_invalid`
//! - Nodes die in the teardown, and start with the old static configuration or the new one:
//!   `teardown::nodes_die_at_every_point_of_the_teardown`
//! - A Go node in the fleet: `go_nodes::a_go_node_in_the_fleet`
//! - Known bugs, reintroduced one at a time: `known_bugs`

mod central_store;
mod flips;
mod go_nodes;
mod gossip;
mod known_bugs;
mod restarts;
mod runtime_file;
mod teardown;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::super::{MultiConfig, RuntimeMulti, Side};
use super::world::{Fault, RING, Stats, World, millis, mirror, secs, to};
use crate::kv::StoreName;
use crate::test_support::seeds::{self, assert_total, repetitions};

/// A key that is written once.
pub(crate) const STATIC: &str = "collectors/partitions";

/// The default times at which mirroring is enabled and the flip begins.
const MIRROR: u64 = 8;
const FLIP: u64 = 16;

/// The static configuration of the scenarios' nodes.
pub(crate) fn config() -> MultiConfig {
    MultiConfig { retry_max: secs(4), ..MultiConfig::default() }
}

thread_local! {
    /// The bug reintroduced in this thread's scenarios. See `known_bugs`.
    static FAULT: Cell<Fault> = const { Cell::new(Fault::None) };
}

/// Builds a fleet on Consul, with one key that is written only once.
pub(crate) fn fleet(seed: u64, nodes: usize, fault: Fault) -> World {
    fleet_with(seed, nodes, fault, &config(), secs(5))
}

pub(super) fn fleet_with(seed: u64, nodes: usize, fault: Fault, config: &MultiConfig, heartbeat: Duration) -> World {
    let mut world = World::new(seed, nodes, fault, config);
    world.late_permille = 20;
    world.stale_permille = 100;
    world.calm = [secs(14), secs(28)];
    for n in 0..nodes {
        world.watch(n, RING);
        world.watch(n, STATIC);
    }
    world.put(0, STATIC, "once");
    world.heartbeats(heartbeat);
    world
}

/// Builds a migrating fleet: nodes enable the mirror one by one, then flip within `skew` milliseconds of each other.
fn moving(seed: u64, nodes: usize, skew: u64) -> World {
    let mut world = fleet(seed, nodes, FAULT.get());
    moves(&mut world, skew);
    world
}

fn moves(world: &mut World, skew: u64) {
    for n in 0..world.nodes.len() {
        let at = secs(MIRROR) + world.upto(2000);
        world.plan(at, move |world| world.runtime(n, mirror(true)));
        let at = secs(FLIP) + world.upto(skew);
        world.plan(at, move |world| world.runtime(n, to(StoreName::MEMBERLIST)));
    }
}

/// Finishes the run. Checks that there were no violations and that every node uses `primary`.
fn ends(mut world: World, primary: Side) -> World {
    world.settle(true);
    for n in 0..world.nodes.len() {
        let node = &world.nodes[n];
        if node.alive && node.go.is_none() && !node.drained && node.view.primary != primary {
            let pending = node.core.status(world.now_of(n)).pending_flip;
            world.violations.push(format!("node {n} did not end on {primary:?}: {pending:?}"));
        }
    }
    world
}

/// A random node.
fn any(world: &mut World) -> usize {
    use rand::RngExt as _;
    let count = world.nodes.len();
    world.rng.random_range(0..count)
}

/// The statistics of all scenarios that ran in this process.
static FIGURES: Mutex<BTreeMap<&'static str, Stats>> = Mutex::new(BTreeMap::new());

/// Runs a scenario, and records its statistics for `totals`.
fn seeds(scenario: &'static str, run: impl Fn(u64) -> World) -> Stats {
    // Few seeds reveal some of the reintroduced bugs, and such a run ends at the first one that does.
    let count = if FAULT.get() == Fault::None { repetitions(50, 200) } else { 200 };
    let all = run_seeds(scenario, count, run);
    FIGURES.lock().unwrap_or_else(PoisonError::into_inner).insert(scenario, all.clone());
    all
}

/// Runs a scenario with `count` seeds and returns the statistics. Fails at the first seed with a violation.
pub(crate) fn run_seeds(scenario: &str, count: u64, run: impl Fn(u64) -> World) -> Stats {
    let mut all = Stats::default();
    for seed in seeds::seeds(0..count) {
        let world = run(seed);
        let shown: Vec<_> = world.violations.iter().take(4).collect();
        let count = world.violations.len();
        assert!(count == 0, "{scenario}, seed {seed}: {count} violations, {shown:#?}");
        all.add(&world.figures());
    }
    println!("{scenario}: {}", line(&all));
    all
}

fn line(tally: &Stats) -> String {
    let kinds: Vec<_> = tally.faults.iter().map(|(what, times)| format!("{times} × {what}")).collect();
    format!(
        "{} runs, {} flips, {} acknowledged writes, {} failed, {} lost, {} false LEFT, {} older reads, {} taken along \
         (at most {:.1} s old); {}",
        tally.runs,
        tally.flips,
        tally.acked,
        tally.failed,
        tally.lost,
        tally.false_left,
        tally.older,
        tally.taken,
        tally.taken_age.as_secs_f64(),
        kinds.join(", ")
    )
}

/// Pairs each scenario with its name.
macro_rules! named {
    ($($scenario:path,)*) => { &[$((stringify!($scenario), $scenario)),*] };
}

/// All scenarios.
const ALL: &[(&str, fn())] = named![
    flips::nodes_flip_together,
    flips::nodes_flip_within_10_seconds,
    flips::nodes_flip_within_100_seconds,
    flips::nodes_flip_within_600_seconds,
    flips::a_rollback_at_half_way,
    flips::fleet_converges_despite_conflicting_settings_from_two_coordinators,
    flips::a_join_a_leave_and_a_forget_in_the_second_of_the_flip,
    flips::a_clock_that_is_two_hours_off_on_one_node,
    central_store::late_consul_responses_never_mark_an_instance_as_left,
    central_store::the_primary_is_down_at_each_phase_boundary,
    central_store::the_secondary_is_down_at_each_phase_boundary,
    central_store::both_stores_are_down_at_each_phase_boundary,
    central_store::migration_survives_a_consul_snapshot_restore,
    central_store::migration_survives_a_consul_index_reset,
    central_store::etcd_compacts_while_it_is_watched,
    central_store::idle_unwatched_keys_are_backfilled,
    gossip::heartbeats_stay_fresh_in_consul_while_a_node_is_cut_off_from_gossip,
    gossip::gossip_is_split_in_half_during_the_flip,
    restarts::every_node_restarts_once_in_every_phase,
    restarts::every_node_restarts_with_the_stale_static_configuration,
    restarts::a_process_is_killed_at_every_step,
    restarts::an_actor_dies_at_every_step,
    restarts::fleet_restores_from_the_secondary_after_all_nodes_crash,
    restarts::fleet_recovers_after_all_nodes_crash_during_a_consul_outage,
    runtime_file::the_runtime_file_is_empty_half_written_missing_or_invalid,
    teardown::nodes_die_at_every_point_of_the_teardown,
    go_nodes::a_go_node_in_the_fleet,
];

/// Runs all scenarios in sequence and sums their statistics:
/// `ANNULUS_SOAK=whole cargo test -p annulus-core --lib totals -- --ignored --nocapture`.
#[test]
#[ignore = "runs every scenario once more, to add up what happened"]
fn totals() {
    for (_, scenario) in ALL {
        scenario();
    }
    let figures = FIGURES.lock().unwrap_or_else(PoisonError::into_inner);
    assert!(figures.len() >= ALL.len(), "every scenario records statistics");
    let mut total = Stats::default();
    figures.values().for_each(|tally| total.add(tally));
    let harm: u64 = total.faults.values().sum();
    println!("totals: {} scenarios, {harm} times harm, {}", figures.len(), line(&total));
}
