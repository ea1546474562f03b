//! Flips and rollbacks against the clock, while the old store fails or a node is slow.
//!
//! Each begins with equal stores and open gates, and must end in the time that [`crate::progress`] states. The operator
//! gives one order, and overrides nothing that the fault has closed.

mod stories;

use std::time::Duration;

use annulus::Node;
use annulus::kv::{StoreKind, StoreName};
use annulus::migration::Stage;
use annulus::node::GuideOrder;
use anyhow::{Result, ensure};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use crate::SECOND;
use crate::batch::{self, Outcome};
use crate::faults::{self, Hindrance, SlowNode};
use crate::fleet::{Method, NODES, Setup, Stores};
use crate::history::{Answer, Change};
use crate::operator::{self, await_parity, await_preflight, edit_file, guide, override_gates, rests_at};
use crate::progress::{ROLLBACK_TIME, describe_waits, flip_time};
use crate::world::World;

/// The key that every node must be able to write after the step.
const PROBE: &str = "app/map/probe";

/// The course of one step. Times count from the moment at which all gates are open.
#[derive(Clone, Copy, Debug)]
struct Course {
    goal: Stage,
    fault: Option<Strike>,
    /// When each node gets its file, or the leader its command.
    orders: [Duration; NODES],
}

#[derive(Clone, Copy, Debug)]
struct Strike {
    at: Duration,
    hindrance: Hindrance,
}

/// Flips or rolls back, with a fault if the seed has faults.
pub(crate) fn take_step(world: &mut World, goal: Stage) -> Result<()> {
    let faults = std::mem::take(&mut world.faults.enabled);
    let course = draw(world, goal);
    run(world, course)?;
    world.faults.enabled = faults;
    Ok(())
}

fn draw(world: &mut World, goal: Stage) -> Course {
    // A rollback needs the old store.
    let may_lose_old_store = goal == Stage::Flipped && world.setup.old != StoreKind::Memberlist;
    let is_guided = world.setup.method == Method::Guided;
    let rng = &mut world.rng;
    let mut up_to = |limit: Duration| Duration::from_millis(rng.random_range(0..=limit.as_millis() as u64));

    let spread = if is_guided { Duration::ZERO } else { up_to(8 * SECOND) };
    let offsets = [(); NODES].map(|()| up_to(spread));
    let lead = up_to(40 * SECOND);
    // A node is busy with its file only for a moment, and a guided step takes about two seconds.
    let lag = up_to(if is_guided { 2 * SECOND } else { SECOND / 4 });
    let slow_node = Hindrance::SlowNode(SlowNode {
        number: rng.random_range(0..NODES),
        slice: *[SECOND / 100, SECOND / 20].choose(rng).unwrap(),
    });
    let choices: &[_] = match may_lose_old_store {
        true => &[Hindrance::OldStoreDies, Hindrance::OldStoreHangs, Hindrance::OldStoreSlows, slow_node],
        false => &[slow_node],
    };
    let hindrance = *choices.choose(rng).unwrap();

    let has_fault = world.setup.faults && (goal == Stage::Flipped || rng.random());
    let strikes_first = has_fault && rng.random();
    let orders = offsets.map(|offset| if strikes_first { lead + offset } else { offset });
    let at = if strikes_first { Duration::ZERO } else { *orders.choose(rng).unwrap() + lag };
    Course { goal, fault: has_fault.then_some(Strike { at, hindrance }), orders }
}

/// Takes the step, checks that it ends in time and that all nodes then serve, and ends the fault.
fn run(world: &mut World, course: Course) -> Result<()> {
    let overrides = prepare(world, course.goal)?;
    world.note(format!("TIMED {course:?}"));
    let leader = world.rng.random_range(0..NODES);
    let ordered = give_orders(world, course, leader, overrides)?;

    let mut since = ordered;
    if let Some(Strike { hindrance: Hindrance::SlowNode(_), .. }) = course.fault {
        world.pass(20 * SECOND)?;
        faults::heal(world);
        since = world.now();
    }
    let limit = if course.goal == Stage::Flipped { flip_time(world.setup.method) } else { ROLLBACK_TIME };
    while !has_ended(world, course.goal, leader) {
        let left = (since + limit).saturating_sub(world.now());
        ensure!(!left.is_zero(), "{course:?} has not ended after {limit:?}: {}", describe_waits(world));
        world.tick_at_most(left.min(SECOND))?;
    }
    world.oracle.lock().count(format!("steps in time: {}", course.goal));

    check_service(world)?;
    if world.faults.is_hindered {
        faults::heal(world);
    }
    Ok(())
}

/// Waits until nothing speaks against the step. Returns the gates that the second cluster closes.
fn prepare(world: &mut World, goal: Stage) -> Result<&'static [&'static str]> {
    await_parity(world)?;
    let overrides = operator::overrides(world)?;
    if goal == Stage::Flipped {
        if world.setup.method == Method::Guided {
            guide(world, GuideOrder::to(Stage::Shadow))?;
        }
        await_preflight(world)?;
        let now = world.now();
        world.oracle.lock().history.first_flip.get_or_insert(now);
    }
    Ok(overrides)
}

/// Gives the orders and starts the fault, each at its time. Returns the time of the last order.
fn give_orders(world: &mut World, course: Course, leader: usize, overrides: &[&str]) -> Result<Duration> {
    enum Event {
        Strike(Hindrance),
        Order(usize),
    }
    struct Planned {
        at: Duration,
        event: Event,
    }

    let recipients = (0..NODES).filter(|number| world.setup.method != Method::Guided || *number == leader);
    let orders = recipients.map(|number| Planned { at: course.orders[number], event: Event::Order(number) });
    let strike = course.fault.map(|Strike { at, hindrance }| Planned { at, event: Event::Strike(hindrance) });
    let mut plan: Vec<_> = strike.into_iter().chain(orders).collect();
    plan.sort_by_key(|planned| planned.at);

    let began = world.now();
    let mut ordered = began;
    for Planned { at, event } in plan {
        while world.now() < began + at {
            world.tick_at_most(began + at - world.now())?;
        }
        match event {
            Event::Strike(hindrance) => faults::hinder(world, hindrance),
            Event::Order(number) => {
                ordered = world.now();
                order(world, number, course.goal, overrides);
            }
        }
    }
    Ok(ordered)
}

fn order(world: &World, number: usize, goal: Stage, overrides: &[&str]) {
    if world.setup.method != Method::Guided {
        edit_file(world, number, true, primary_at(world, goal));
        return override_gates(world, number, overrides);
    }

    world.note(format!("the operator orders {goal} through node-{number}"));
    let overrides = overrides.iter().map(|gate| (gate.to_string(), "checked".into())).collect();
    let order = GuideOrder { back: goal < Stage::Flipped, overrides, ..GuideOrder::to(goal) };
    let client = world.client(number);
    world.fleet.cluster.spawn(number, async move {
        if let Err(error) = client.node.guide_strict(order).await {
            client.oracle.lock().fail("", &format!("the order was refused: {error}"));
        }
    });
}

fn primary_at(world: &World, stage: Stage) -> StoreName {
    if stage == Stage::Flipped { world.setup.new } else { world.setup.old }
}

fn has_ended(world: &World, goal: Stage, leader: usize) -> bool {
    let has_switched = |node: &Node| node.primary_store() == primary_at(world, goal);
    world.fleet.nodes().all(has_switched) && (world.setup.method != Method::Guided || rests_at(world, leader, goal))
}

/// Checks that every node takes a write, which the oracle does not require during a fault, and reads all keys.
fn check_service(world: &mut World) -> Result<()> {
    for number in 0..NODES {
        let client = world.client(number);
        let change = Change::Put(format!("node-{number}"), world.now().as_secs());
        world.ask(number, async move { client.write(PROBE, change).await })?;
        let answer = world.oracle.lock().history.of(PROBE).last().map(|write| write.answer);
        ensure!(answer == Some(Answer::Acknowledged), "node-{number} takes no write: {}", describe_waits(world));
    }
    world.audit(1)
}

/// Runs only a seed's way to the timed steps, and those steps. Every seed has faults.
fn run_seed(seed: u64) -> Outcome {
    let mut setup = Setup::of(2 * seed + 1);
    setup.pauses = false;
    let mut world = World::start(setup);
    let result = operator::roll_out(&mut world, Stores::Both)
        .and_then(|()| operator::mirror(&mut world))
        .and_then(|()| take_step(&mut world, Stage::Flipped))
        .and_then(|()| take_step(&mut world, Stage::Shadow));
    let name = format!("seed {seed} ({} to {}, {:?})", setup.old, setup.new, setup.method);
    Outcome::report_run(&name, &world.oracle.lock(), &world.fleet.cluster, &result)
}

#[test]
fn flips_and_rollbacks_end_in_time_under_faults() {
    batch::check(0..18, run_seed);
}
