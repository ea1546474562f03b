//! A fleet of five with disks meets, in a random order, each situation in which a node must not trust what it sees, and
//! the ordinary operations that resemble one.
//!
//! After each, every node must be ready and read exactly the acknowledged values, and no doubt may remain. Only the
//! removal window is shorter than by default.

mod fleet;

use std::panic::{AssertUnwindSafe, catch_unwind};

use annulus::kv::StoreError;
use annulus::node::Concern;
use annulus::testing::RING;
use annulus::{Operation, ProblemCode};
use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use self::fleet::{ALL, Fleet, KEYS, SEEDS, WINDOW};
use crate::SECOND;
use crate::batch::{self, Outcome};

/// Longer than all attempts to join.
const RETRIES: u32 = 400;

type Episode = fn(&mut Fleet);

const EPISODES: [Episode; 17] = [
    a_new_node_has_the_wrong_key_or_label,
    a_new_node_is_cut_off_from_its_seeds,
    the_last_node_restarts,
    a_volume_is_not_writable,
    all_disks_are_full,
    a_minority_restarts,
    most_nodes_are_lost,
    a_disk_moves_from_another_cluster,
    an_outdated_disk_returns,
    most_instances_crash_in_turn,
    a_proxy_restarts,
    the_firewall_of_a_member_without_watches_reloads,
    a_replacement_has_a_new_name_and_address,
    a_new_fleet_starts,
    a_deploy_replaces_all_volumes,
    all_nodes_restart_with_a_new_key,
    the_key_is_rotated_while_a_node_is_down,
];

fn assert_withholds_values(fleet: &Fleet, node: usize) {
    fleet.cluster.advance(RETRIES * SECOND);
    assert!(!fleet.is_ready(node));
    assert!(matches!(fleet.keys(node), Err(StoreError::Unavailable { .. })));
}

fn a_new_node_has_the_wrong_key_or_label(fleet: &mut Fleet) {
    let node = fleet.any_node();
    fleet.cluster.leave(node);
    fleet.empty_volume(node);
    let right = fleet.pod(node).clone();
    match fleet.rng.random() {
        true => fleet.pod(node).keys = vec![KEYS[2]],
        false => fleet.pod(node).label = "wrong",
    }
    fleet.cluster.restart(node);
    assert_withholds_values(fleet, node);

    fleet.cluster.kill(node);
    *fleet.pod(node) = right;
    fleet.cluster.restart(node);
}

fn a_new_node_is_cut_off_from_its_seeds(fleet: &mut Fleet) {
    let node = fleet.rng.random_range(SEEDS..ALL.len());
    fleet.cluster.leave(node);
    fleet.empty_volume(node);
    fleet.cluster.cut(&[node], &others(&[node]));
    fleet.cluster.restart(node);
    assert_withholds_values(fleet, node);
    fleet.cluster.heal();
}

fn the_last_node_restarts(fleet: &mut Fleet) {
    let last = fleet.rng.random_range(0..SEEDS);
    for node in others(&[last]) {
        fleet.cluster.leave(node);
        fleet.cluster.advance(3 * SECOND);
    }
    fleet.cluster.leave(last);
    fleet.cluster.restart(last);
    fleet.cluster.advance(25 * SECOND);
    assert!(fleet.is_ready(last));
    fleet.assert_values();
    fleet.start(&others(&[last]));
}

fn a_volume_is_not_writable(fleet: &mut Fleet) {
    let node = fleet.any_node();
    fleet.cluster.leave(node);
    let volume = fleet.pod(node).volume.clone();
    fleet.pod(node).volume = volume.join("tokens/below a file");
    let refusal = catch_unwind(AssertUnwindSafe(|| fleet.cluster.restart(node))).unwrap_err();
    assert!(refusal.downcast_ref::<String>().unwrap().contains("node.data_dir: cannot write"));

    fleet.pod(node).volume = volume;
    fleet.cluster.restart(node);
}

fn all_disks_are_full(fleet: &mut Fleet) {
    let node = fleet.any_node();
    let deleted = fleet.put_new(node);
    fleet.device.set_full(true);
    fleet.put(node, &format!("large-{deleted}"), 2_000_000).unwrap();
    fleet.cluster.advance(30 * SECOND);
    assert!(matches!(fleet.put(node, "refused", 1), Err(StoreError::Unavailable { .. })));
    fleet.delete(node, &deleted);
    fleet.delete(node, &format!("large-{deleted}"));
    fleet.assert_exports(node);

    fleet.device.set_full(false);
    fleet.cluster.advance(40 * SECOND);
}

fn a_minority_restarts(fleet: &mut Fleet) {
    let minority = others(&[3, 4, fleet.rng.random_range(0..SEEDS)]);
    fleet.cluster.cut(&minority, &others(&minority));
    minority.iter().for_each(|node| fleet.cluster.kill(*node));
    fleet.start(&minority);
    fleet.cluster.advance(30 * SECOND);
    for concern in [Concern::Majority, Concern::MajorityOfZones] {
        assert_eq!(fleet.confirmations(minority[0], concern), 0, "{concern:?}");
    }
    assert_eq!(fleet.confirmations(4, Concern::Majority), 2);
    fleet.cluster.heal();
}

fn most_nodes_are_lost(fleet: &mut Fleet) {
    let survivors = [fleet.rng.random_range(0..SEEDS), fleet.rng.random_range(SEEDS..ALL.len())];
    let lost = others(&survivors);
    lost.iter().for_each(|node| fleet.cluster.kill(*node));
    fleet.cluster.advance(60 * SECOND);
    assert_eq!(fleet.confirmations(survivors[0], Concern::Majority), 0);

    fleet.cluster.run(fleet.cluster.node(survivors[1]).skip_catch_up());
    assert_eq!(fleet.confirmations(survivors[1], Concern::Majority), 2);
    fleet.cluster.advance(SECOND);
    assert_eq!(fleet.confirmations(survivors[0], Concern::Majority), 2);
    lost.iter().for_each(|node| fleet.empty_volume(*node));
    fleet.start(&lost);
}

fn a_disk_moves_from_another_cluster(fleet: &mut Fleet) {
    let mut other = Fleet::new(fleet.rng.random(), KEYS[2]);
    other.put(0, "password", 1).unwrap();
    other.cluster.leave(0);

    let node = fleet.any_node();
    fleet.cluster.leave(node);
    fleet.empty_volume(node);
    std::fs::rename(&other.pod(0).volume, &fleet.pod(node).volume).unwrap();
    std::fs::remove_file(fleet.pod(node).volume.join("tokens")).unwrap();
    // The seeds may be out of reach at first.
    fleet.cluster.cut(&[node], &others(&[node]));
    fleet.cluster.restart(node);
    fleet.cluster.advance(*[0, 10].choose(&mut fleet.rng).unwrap() * SECOND);
    fleet.cluster.heal();
    fleet.await_ready();
    fleet.assert_values();
    assert!(fleet.has_problem(ProblemCode::DiskSetAside));
    fleet.accept_loss(node);
}

fn an_outdated_disk_returns(fleet: &mut Fleet) {
    let node = fleet.any_node();
    let writer = others(&[node])[0];
    let revoked = fleet.put_new(writer);
    fleet.cluster.advance(30 * SECOND);
    assert_eq!(fleet.confirmations(node, Concern::Nodes(ALL.len())), 2);
    fleet.cluster.kill(node);
    fleet.delete(writer, &revoked);
    fleet.cluster.advance(2 * WINDOW);

    fleet.cluster.restart(node);
    fleet.await_ready();
    fleet.assert_values();
    assert!(!fleet.has_problem(ProblemCode::DiskOutdated));
    fleet.accept_loss(writer);
}

fn most_instances_crash_in_turn(fleet: &mut Fleet) {
    let mut nodes = ALL.to_vec();
    nodes.shuffle(&mut fleet.rng);
    for (earlier, node) in nodes[..3].iter().enumerate() {
        fleet.cluster.kill(*node);
        fleet.cluster.advance(3 * SECOND);
        for survivor in fleet.cluster.nodes() {
            let healthy = survivor.ring(RING).unwrap().snapshot().healthy_count(Operation::WriteNoExtend);
            assert_eq!(healthy, ALL.len() - earlier - 1, "{}", survivor.id());
        }
    }
    fleet.start(&nodes[..3]);
}

/// Refuses the node's traffic for less than a suspicion.
fn assert_survives_refusals(fleet: &Fleet, node: usize) {
    fleet.cluster.reject(&[node], &others(&[node]));
    for _ in 0..15 {
        fleet.cluster.advance(SECOND / 10);
        let mut views = fleet.cluster.nodes().map(|node| node.members());
        assert!(views.all(|view| view.list.iter().filter(|member| member.is_live()).count() == ALL.len()));
    }
    fleet.cluster.heal();
}

fn a_proxy_restarts(fleet: &mut Fleet) {
    let node = fleet.rng.random_range(SEEDS..ALL.len());
    fleet.cluster.leave(node);
    fleet.cluster.add_proxy(node, 2 * SECOND);
    fleet.cluster.restart(node);
    // The proxy closes the first watches while it refuses connections.
    fleet.cluster.complete();
    fleet.cluster.advance(3 * SECOND / 2);
    assert_survives_refusals(fleet, node);

    fleet.await_ready();
    fleet.cluster.leave(node);
    fleet.cluster.relocate(node);
    fleet.cluster.restart(node);
}

fn the_firewall_of_a_member_without_watches_reloads(fleet: &mut Fleet) {
    let node = fleet.any_node();
    let redeploy = |fleet: &mut Fleet, is_compact| {
        fleet.cluster.leave(node);
        fleet.pod(node).is_compact = is_compact;
        fleet.cluster.restart(node);
    };
    redeploy(fleet, false);
    for _ in 0..4 {
        fleet.await_ready();
        assert_survives_refusals(fleet, node);
    }
    redeploy(fleet, true);
}

fn a_new_fleet_starts(fleet: &mut Fleet) {
    let mut new = Fleet::new(fleet.rng.random(), KEYS[0]);
    for node in ALL {
        new.cluster.kill(node);
        new.empty_volume(node);
    }
    let mut order = ALL;
    order.shuffle(&mut fleet.rng);
    let waits_for_each = order[0] < SEEDS && fleet.rng.random();
    for node in order {
        new.cluster.restart(node);
        new.cluster.advance(*[0, 2, RETRIES].choose(&mut fleet.rng).unwrap() * SECOND);
        if waits_for_each {
            new.cluster.advance(RETRIES * SECOND);
            assert!(new.is_ready(node));
        }
    }
    new.await_ready();
    new.put_new(order[0]);
}

fn a_deploy_replaces_all_volumes(fleet: &mut Fleet) {
    for node in ALL {
        fleet.cluster.leave(node);
        fleet.empty_volume(node);
        fleet.cluster.restart(node);
        fleet.cluster.until("the node is ready", || fleet.is_ready(node));
    }
}

fn a_replacement_has_a_new_name_and_address(fleet: &mut Fleet) {
    let node = fleet.rng.random_range(SEEDS..ALL.len());
    let tokens = |fleet: &Fleet, id: &str| {
        let ring = fleet.cluster.node(0).ring(RING).unwrap().snapshot();
        ring.instance(id).map(|instance| instance.tokens.to_vec())
    };
    let old = fleet.pod(node).id.clone();
    let new = format!("{old}-successor");
    let before = tokens(fleet, &old);
    fleet.cluster.kill(node);
    fleet.cluster.advance(fleet.rng.random_range(0..20) * SECOND);

    fleet.pod(node).id.clone_from(&new);
    fleet.cluster.relocate(node);
    fleet.cluster.restart(node);
    fleet.cluster.advance(30 * SECOND);
    fleet.cluster.run(fleet.cluster.node(0).ring(RING).unwrap().forget(&old)).unwrap();
    fleet.await_ready();
    assert_eq!(tokens(fleet, &new), before);
}

/// Returns the key of [`KEYS`] that the fleet will use next.
fn next_key(fleet: &Fleet) -> &'static str {
    if fleet.pod(0).keys == [KEYS[0]] { KEYS[1] } else { KEYS[0] }
}

fn all_nodes_restart_with_a_new_key(fleet: &mut Fleet) {
    let key = next_key(fleet);
    for node in ALL {
        fleet.cluster.kill(node);
        fleet.pod(node).keys = vec![key];
    }
    let first = fleet.rng.random_range(0..SEEDS);
    if fleet.rng.random() {
        fleet.empty_volume(first);
    }
    fleet.cluster.restart(first);
    fleet.cluster.advance(*[0, 10, RETRIES].choose(&mut fleet.rng).unwrap() * SECOND);
    fleet.start(&others(&[first]));
}

fn the_key_is_rotated_while_a_node_is_down(fleet: &mut Fleet) {
    let old = fleet.pod(0).keys[0];
    let new = next_key(fleet);
    let down = fleet.any_node();
    fleet.cluster.leave(down);
    for keys in [vec![old, new], vec![new, old], vec![new]] {
        for node in others(&[down]) {
            fleet.cluster.leave(node);
            fleet.pod(node).keys.clone_from(&keys);
            fleet.cluster.restart(node);
            fleet.cluster.advance(3 * SECOND);
        }
    }
    fleet.pod(down).keys = vec![new];
    fleet.cluster.restart(down);
}

fn others(nodes: &[usize]) -> Vec<usize> {
    ALL.into_iter().filter(|node| !nodes.contains(node)).collect()
}

fn run(seed: u64) -> Outcome {
    let mut fleet = Fleet::new(seed, KEYS[0]);
    let mut order = Vec::from_iter(0..EPISODES.len());
    order.shuffle(&mut fleet.rng);
    for episode in order {
        if batch::is_only_seed() {
            println!("episode {episode} at {:?}", fleet.cluster.elapsed());
        }
        let writer = fleet.any_node();
        fleet.put_new(writer);
        fleet.cluster.advance(10 * SECOND);
        EPISODES[episode](&mut fleet);

        fleet.await_ready();
        fleet.assert_values();
        fleet.assert_exports(writer);
    }
    Outcome { passed: true, ..Outcome::default() }
}

#[cfg(feature = "slow")]
mod slow {
    #[test]
    fn a_node_trusts_only_what_it_knows() {
        crate::batch::check(0..8, super::run);
    }
}
