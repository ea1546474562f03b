//! Histories in which the leases move to another store, or a node has the wrong one.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt as _;

use super::Store;
use super::histories::{Faults, NODES, inject, seed_count};
use super::world::{LEASE, SHARDS, STORES, World, ms};
use crate::claims::lease_record::{Content, Lane, Record};
use crate::sharding::rules::Rule;
use crate::sharding::{Input, LeaseOrder, Operation, Request};
use crate::test_support::seeds::{assert_total, seeds};

const STEPS: usize = 9;
const FAULTS: usize = 7;

/// How often each fault has struck at each step.
pub(super) type Strikes = BTreeMap<(&'static str, usize), u32>;
type Outcome<T = ()> = Result<T, String>;
type Story = fn(u64, Option<Rule>) -> Outcome;

/// Returns the step of a move that a request performs.
pub(super) fn step_of(store: &Store, request: &Request) -> Option<&'static str> {
    let is_closed = matches!(store.table(), Some(Content::Closed(_)));
    let Operation::Write { record, expected } = &request.operation else {
        return (is_closed && request.operation == Operation::Delete).then_some("release");
    };
    match (store.table(), &record.0) {
        (_, Content::Mark) => Some("mark"),
        (_, Content::Closed(closed)) => Some(if closed.redirect.is_some() { "redirect" } else { "reserve" }),
        (_, Content::Session(_)) => (is_closed && expected.is_none()).then_some("twin"),
        (Some(Content::Table(old)), Content::Table(new)) => match (&old.moving, &new.moving) {
            (None, Some(_)) => Some("begin"),
            (Some(_), None) => Some("cancel"),
            (old, new) => (old != new).then_some("record"),
        },
        (_, Content::Table(_)) => is_closed.then_some("activate"),
    }
}

/// May inject a fault just after the store has applied a step. Returns `true` if the reply is lost.
pub(super) fn strike(world: &mut World, sender: usize, step: &'static str) -> bool {
    let chance = if matches!(step, "twin" | "record" | "release") { 0.08 } else { 0.4 };
    let Some(strikes) = world.strikes.as_mut().filter(|_| world.rng.random_bool(chance)) else { return false };
    let fault = world.rng.random_range(0..FAULTS);
    *strikes.entry((step, fault)).or_default() += 1;
    let victim = if world.rng.random() { sender } else { world.rng.random_range(0..NODES) };
    let store = world.rng.random_range(0..2_usize);
    let until = world.now + world.random(12_000);
    match fault {
        0 => world.kill(victim),
        1 => world.nodes[victim].paused_until = until,
        2 => world.nodes[victim].isolated_until = until,
        3 => world.nodes[victim].cut_from_until[store] = until,
        4 => world.nodes.iter_mut().for_each(|node| node.cut_from_until[store] = until),
        5 => world.stores[store].0.retain(|key, _| !key.starts_with("sessions/")),
        _ => return true,
    }
    false
}

fn ensure(holds: bool, what: &str) -> Outcome {
    holds.then_some(()).ok_or_else(|| format!("expected that {what}"))
}

/// Returns a running fleet whose nodes have both stores, unless `customise` changes that.
fn fleet(seed: u64, removed: Option<Rule>, customise: impl FnOnce(&mut World)) -> World {
    let mut world = World::new(seed, NODES, true);
    world.removed = removed;
    world.config.shards = if seed % 5 == 4 { 1 } else { SHARDS };
    world.nodes.iter_mut().for_each(|node| node.stores = vec![0, 1]);
    customise(&mut world);
    let mut world = world.started();
    world.nodes.iter_mut().for_each(|node| node.starts.clear());
    world
}

fn order_move(world: &mut World, node: usize, store: usize) {
    world.input(node, Input::Order(0, LeaseOrder::Move { to: STORES[store].to_owned(), dry_run: false }));
}

fn advance_checked(world: &mut World, time: Duration) -> Outcome {
    (0..time.as_millis() / 100).try_for_each(|_| {
        world.advance(ms(100));
        world.check_leases()
    })
}

fn move_to(world: &mut World, store: usize) -> Outcome {
    // Two operators give the order at once.
    (0..2).for_each(|node| order_move(world, node, store));
    advance_checked(world, LEASE * 4)?;
    let mut all = (0..NODES).map(|node| world.status(node).lease_stores.unwrap());
    if let Some(status) = all.find(|status| !status.has_moved_to(STORES[store])) {
        return Err(format!("the move has not finished: {}", status.progress(STORES[store])));
    }
    ensure(world.stores[store].sessions() == NODES, "each node has one session")?;
    world.check_settled()
}

fn check_undisturbed(world: &World) -> Outcome {
    let has_restarts = world.nodes.iter().any(|node| !node.starts.is_empty());
    ensure(!has_restarts && world.running() == world.config.shards as usize, "no shard stops")
}

fn faulty_moves(seed: u64, removed: Option<Rule>) -> Outcome<Strikes> {
    let mut world = fleet(seed, removed, |world| {
        world.nodes.iter_mut().for_each(|node| node.rate = [955, 1000, 1050][world.rng.random_range(0..3)]);
    });
    world.strikes = Some(Strikes::new());
    world.unreliable = seed % 2 == 1;
    while world.now < ms(70_000) {
        let node = world.rng.random_range(0..NODES);
        let delay = world.random(2000);
        match world.rng.random_range(0..8_usize) {
            _ if world.nodes[node].machine.is_none() => world.start(node),
            0 => inject(&mut world, Faults::All),
            1 => world.input(node, Input::Order(0, LeaseOrder::Cancel)),
            choice => order_move(&mut world, node, choice % 2),
        }
        advance_checked(&mut world, delay)?;
    }
    let strikes = world.strikes.take().unwrap();
    world.unreliable = false;
    advance_checked(&mut world, ms(30_000))?;
    for node in 0..NODES {
        match world.nodes[node].machine {
            Some(_) => world.input(node, Input::Drain(false)),
            None => world.start(node),
        }
    }
    advance_checked(&mut world, ms(20_000))?;
    // If a safety rule was removed, only violations count.
    if removed.is_none() {
        let other = usize::from(matches!(world.stores[0].table(), Some(Content::Table(_))));
        move_to(&mut world, other)?;
    }
    world.history.check(world.now).map(|()| strikes)
}

fn calm_moves(seed: u64, removed: Option<Rule>) -> Outcome {
    let mut world = fleet(seed, removed, |_| {});
    for store in [1, 0, 1] {
        order_move(&mut world, 2, store);
        let delay = world.random(2000);
        world.advance(delay);
        world.input(3, Input::Order(0, LeaseOrder::Cancel));
        world.advance(delay.max(ms(500)));
        move_to(&mut world, store)?;
        check_undisturbed(&world)?;
        ensure(world.stores[1 - store].sessions() == 0, "the old store has no session")?;
    }
    Ok(())
}

/// Node 0 loses a store or a session at the moment of the move at which that is most dangerous.
fn fault_at_the_worst_moment(seed: u64, removed: Option<Rule>) -> Outcome {
    let mut world = fleet(seed, removed, |_| {});
    let fault = seed % 4;
    let until = world.now + ms(30_000);
    match fault {
        // Its peers do not wait for it, and it cannot open a twin.
        0 => {
            world.nodes[0].isolated_until = until;
            world.nodes[0].cut_from_until[1] = until;
        }
        // Another node delays the redirect.
        1 => world.nodes[3].cut_from_until[1] = until,
        _ => {}
    }
    world.advance(LEASE * 2);
    order_move(&mut world, 1, 1);
    let end = world.now + LEASE;
    while world.now < end && matches!(world.stores[0].table(), Some(Content::Table(_))) {
        world.advance(ms(1));
    }
    match fault {
        1 => world.nodes[0].cut_from_until[0] = until,
        2 => world.nodes[0].cut_from_until[1] = until,
        // All twins are lost, and no node can read the redirect.
        3 => {
            world.stores[1].0.retain(|key, _| !key.starts_with("sessions/"));
            world.nodes.iter_mut().for_each(|node| node.cut_from_until[0] = until);
        }
        _ => {}
    }
    advance_checked(&mut world, ms(25_000))?;
    move_to(&mut world, 1)?;
    world.history.check(world.now)
}

fn copy_in_the_second_store(seed: u64, removed: Option<Rule>) -> Outcome {
    let mut world = fleet(seed, removed, |_| {});
    world.stores[1] = world.stores[0].clone();
    order_move(&mut world, 1, 1);
    world.nodes[0].cut_from_until[0] = ms(40_000);
    world.nodes[0].isolated_until = ms(40_000);
    world.advance(ms(30_000));
    ensure(matches!(&world.nodes[1].ordered[..], [Err(why)] if why.contains("copy")), "the move is refused")?;
    world.history.check(world.now)
}

fn old_store_is_wiped_or_off(seed: u64, removed: Option<Rule>) -> Outcome {
    let mut world = fleet(seed, removed, |_| {});
    move_to(&mut world, 1)?;
    world.stores[0] = Store::default();
    (0..NODES).for_each(|node| world.kill(node));
    (0..NODES).for_each(|node| world.start(node));
    if seed % 2 == 1 {
        world.nodes.iter_mut().for_each(|node| node.cut_from_until[0] = Duration::MAX);
    }
    world.advance(LEASE * 5);
    world.check_settled()?;
    ensure((0..NODES).all(|node| world.summary(node).problem.is_none()), "no node misses the old store")?;
    world.history.check(world.now)
}

fn one_node_has_another_destination(seed: u64, removed: Option<Rule>) -> Outcome {
    let mut world = fleet(seed, removed, |world| world.nodes[0].stores = vec![0, 2]);
    order_move(&mut world, 1, 1);
    world.advance(LEASE * 4);
    check_undisturbed(&world)?;
    let problem = |node| world.summary(node).problem.unwrap_or_default();
    ensure(problem(0).contains("reservation") && problem(1).contains("n0 has no session in b"), "nodes report it")?;
    world.input(2, Input::Order(0, LeaseOrder::Cancel));
    world.advance(LEASE);
    ensure(world.stores[1].sessions() == 0 && world.summary(1).problem.is_none(), "the move is cancelled")?;
    check_undisturbed(&world)
}

/// A node returns with another store, which is empty or has a fresh copy of the table or of all keys.
fn store_changes_without_a_move(seed: u64, removed: Option<Rule>) -> Outcome {
    let copied = ["nothing", "table", ""][seed as usize % 3];
    let mut world = fleet(seed, removed, |world| world.nodes.iter_mut().for_each(|node| node.stores = vec![0]));
    world.input(0, Input::Leave);
    world.advance(LEASE * 2);
    world.stores[1] = world.stores[0].clone();
    world.stores[1].0.retain(|key, _| key.starts_with(copied));
    world.nodes[0].stores = vec![1];
    world.start(0);
    world.advance(LEASE * 3);
    let running = world.running();
    let peer = world.summary(1);
    world.nodes[0].isolated_until = Duration::MAX;
    world.advance(LEASE * 6);
    world.history.check(world.now)?;
    ensure(world.summary(0).wrong_store && world.nodes[0].starts.is_empty(), "the node refuses its store")?;
    ensure(running == world.config.shards as usize, "the peers keep all shards running")?;
    ensure(peer.problem.is_some_and(|text| text.contains("instance n0")), "the peers warn")
}

/// All participants leave while a router keeps their claims. One of them keeps returning with an empty store.
fn store_is_empty_after_a_full_stop(seed: u64, removed: Option<Rule>) -> Outcome {
    let mut world = fleet(seed, removed, |_| {});
    world.input(3, Input::Leave);
    world.advance(LEASE * 2);
    let weight = world.config.weight.take();
    world.start(3);
    (0..3).for_each(|node| world.input(node, Input::Leave));
    world.advance(LEASE * 4);
    world.config.weight = weight;
    world.nodes[0].stores = vec![2];
    for epoch_base in [0, 0, 100] {
        world.config.epoch_base = epoch_base;
        world.restart(0);
        world.advance(LEASE * 3);
        ensure(world.summary(0).wrong_store == (epoch_base == 0), "only a higher epoch base is accepted")?;
    }
    ensure(world.running() == world.config.shards as usize, "all shards run")?;
    world.history.check(world.now)
}

fn holds(story: Story) {
    seeds(0..seed_count(200) / 10).for_each(|seed| assert_eq!(story(seed, None), Ok(()), "seed {seed}"));
}

#[test]
fn moves_are_safe_and_finish_with_faults_at_each_step() {
    let count = seed_count(100);
    let mut total = Strikes::new();
    for seed in seeds(0..count) {
        let strikes = faulty_moves(seed, None).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        strikes.into_iter().for_each(|(kind, times)| *total.entry(kind).or_default() += times);
    }
    println!("SOAK shards: {count} histories of lease moves, {} faults at their steps", total.values().sum::<u32>());
    assert_total!(total.len() == STEPS * FAULTS, "a fault never struck at some step: {total:?}");
}

/// In this seed, the table moves on while a node is between its reads of the two stores.
#[test]
fn a_move_between_two_reads_causes_no_refusal() {
    faulty_moves(324, None).unwrap();
}

#[test]
fn moves_and_cancellations_without_faults_stop_no_shard() {
    holds(calm_moves);
}

#[test]
fn a_move_survives_the_loss_of_either_store_or_of_the_twins() {
    holds(fault_at_the_worst_moment);
}

#[test]
fn a_copy_in_the_second_store_is_never_used() {
    holds(copy_in_the_second_store);
}

#[test]
fn a_fleet_restarts_after_a_move_without_its_old_store() {
    holds(old_store_is_wiped_or_off);
}

#[test]
fn a_node_with_another_destination_blocks_the_move() {
    holds(one_node_has_another_destination);
}

#[test]
fn a_joining_node_refuses_a_changed_store_even_after_a_partition() {
    holds(store_changes_without_a_move);
}

#[test]
fn epochs_do_not_restart_after_a_full_stop() {
    holds(store_is_empty_after_a_full_stop);
}

#[test]
fn a_joining_node_whose_store_has_higher_epochs_stops_no_holder() {
    for seed in seeds(0..10) {
        let mut world = fleet(seed, None, |_| {});
        let [higher, ..] = fleet(seed + 100, None, |world| world.config.epoch_base = 100).stores;
        world.input(0, Input::Leave);
        world.advance(LEASE * 2);
        world.stores[2] = higher;
        world.nodes[0].stores = vec![2];
        world.start(0);
        world.advance(LEASE * 4);
        assert!(world.summary(0).wrong_store && world.nodes[0].starts.is_empty(), "seed {seed}");
        assert!((1..NODES).all(|node| world.status(node).counters.cancelled == 0), "seed {seed}");
    }
}

#[test]
fn a_saved_epoch_sum_reveals_an_empty_store_when_no_claim_is_left() {
    let mut world = fleet(0, None, |_| {});
    assert_eq!((0..NODES).filter(|node| world.summary(*node).created_table).count(), 1);
    let saved = world.summary(0).epoch_sum;
    (0..NODES).for_each(|node| world.kill(node));
    for (store, running) in [(2, 0), (0, SHARDS as usize)] {
        world.nodes[0].stores = vec![store];
        world.restart(0);
        world.input(0, Input::SavedEpochSum(saved));
        world.advance(LEASE * 4);
        assert_eq!((world.running(), world.summary(0).wrong_store), (running, running == 0));
    }
}

#[test]
fn participants_that_cannot_follow_block_the_move_by_name() {
    let mut world = fleet(0, None, |world| {
        world.nodes[1].stores = vec![0];
        world.nodes[2].stores = vec![0];
    });
    order_move(&mut world, 0, 1);
    world.advance(LEASE);
    let reason = world.nodes[0].ordered.pop().unwrap().unwrap_err();
    assert!(reason.contains("n1 has no lease store b") && reason.contains("n2 has no lease store b"), "{reason}");
    assert_eq!(world.stores[1], Store::default());
}

#[test]
fn the_records_of_a_move_have_a_pinned_format() {
    let table = r#""creator":7,"epochs":[3],"owners":[{"session":{"id":7,"lease_ms":1},"shards":[0]}]"#;
    let closed =
        |seal: &str| format!(r#"{{"creator":null,"epochs":[],"owners":[],"closed":{{"id":5,"seal":{seal}}}}}"#);
    for (stored, is_closed) in [
        (closed("null"), true),
        (closed(&format!(r#"{{"target":4,"successor":{{{table},"arrival":4}}}}"#)), true),
        (format!(r#"{{{table},"moving":{{"target":4,"twins":{{"7":{{"id":8,"lease_ms":1}}}}}}}}"#), false),
    ] {
        let record = Record::decode(Lane::Table, stored.as_bytes()).unwrap();
        assert_eq!((record.encode(), record.is_closed()), (stored.into_bytes(), is_closed));
    }
}

mod slow {
    use super::*;

    #[test]
    fn the_checker_fails_without_each_rule_of_a_move() {
        let stories: [(Story, &[Rule]); 7] = [
            (calm_moves, &[Rule::Poll, Rule::Translate, Rule::Identity, Rule::SameStore, Rule::Rebind]),
            (copy_in_the_second_store, &[Rule::Mark]),
            (old_store_is_wiped_or_off, &[Rule::BothEmpty]),
            (one_node_has_another_destination, &[Rule::SameDestination]),
            (store_changes_without_a_move, &[Rule::Witness]),
            (store_is_empty_after_a_full_stop, &[Rule::Remember]),
            (fault_at_the_worst_moment, &[Rule::AllTwins, Rule::NeedOld, Rule::NeedTwin, Rule::LoseBoth]),
        ];
        for (story, rules) in stories {
            for &rule in rules {
                let found = (0..200).find_map(|seed| Some((seed, story(seed, Some(rule)).err()?)));
                let (seed, error) = found.unwrap_or_else(|| panic!("no history fails without {rule:?}"));
                println!("without {rule:?}, seed {seed}: {error}");
            }
        }
    }
}
