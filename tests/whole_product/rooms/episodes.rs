//! The situations that a fleet goes through.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::time::Duration;

use futures_util::future::join_all;
use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use super::SECOND;
use super::fleet::{Fleet, GATEWAY};
use super::oracle::Allowed;
use super::room::{Atomic, Do, PRICES, Prices, Visitor};

/// Puts one owner into a situation, and ends that situation.
pub(super) type Episode = fn(&mut Fleet, usize) -> Allowed;

/// The episodes that must lose nothing. The two lists have coprime lengths, so that the seeds cover all pairs.
pub(super) const HARMLESS: [Episode; 13] = [
    frozen_store,
    slow_leave,
    cut_drain,
    large_state,
    firewall,
    mutual_asks,
    farewells,
    slow_stop,
    new_type,
    awkward_messages,
    overlapping_leaves,
    awaiting_stop,
    slow_catch_up,
];

pub(super) const LOSSY: [Episode; 7] = [isolation, crash, slow_handler, backlog, isolation, panic, undecodable_state];

pub(super) fn restart_cleanly(fleet: &mut Fleet, victim: usize) -> Allowed {
    let report = fleet.leave(victim);
    assert!(report.is_empty(), "the leave reports {report:?}");
    fleet.restart(victim);
    Allowed::default()
}

/// Moves a node's shards away and back, by a drain or a restart.
fn move_shards(fleet: &mut Fleet, victim: usize) -> Allowed {
    if fleet.rng.random() {
        return restart_cleanly(fleet, victim);
    }
    fleet.drain(victim);
    Allowed::default()
}

/// Limits a node's link, and pads its states so that sending all of them takes `seconds`.
fn slow_down(fleet: &Fleet, victim: usize, seconds: usize) {
    const BYTES_PER_SECOND: usize = 1 << 20;
    let shards = fleet.shards_on(victim);
    let bytes = seconds * BYTES_PER_SECOND / shards.len();
    fleet.world.lock().behaviour.padding = shards.into_iter().map(|shard| (shard, bytes)).collect();
    fleet.cluster.limit_bandwidth(victim, BYTES_PER_SECOND as u64);
}

pub(super) fn isolation(fleet: &mut Fleet, victim: usize) -> Allowed {
    let time = SECOND * [60, fleet.rng.random_range(3..60_u32)][fleet.rng.random_range(0..2)];
    let loses_store = fleet.has_leases && fleet.rng.random();
    fleet.begin(format!("node-{victim} is cut off for {time:?}, also from the leases: {loses_store}"));
    let shards = fleet.shards_on(victim);
    fleet.cluster.cut(&[victim], &fleet.others(victim));
    fleet.stores[victim].set_frozen(loses_store);
    fleet.cluster.advance(time);

    fleet.log("the network heals");
    fleet.cluster.heal();
    fleet.stores[victim].set_frozen(false);
    fleet.cluster.complete();
    Allowed::loss_of(shards)
}

pub(super) fn crash(fleet: &mut Fleet, victim: usize) -> Allowed {
    let time = SECOND * fleet.rng.random_range(0..30_u32);
    fleet.begin(format!("node-{victim} crashes, and restarts after {time:?}"));
    let shards = fleet.shards_on(victim);
    fleet.cluster.kill(victim);
    fleet.cluster.advance(time);
    fleet.cluster.restart(victim);
    Allowed::loss_of(shards)
}

fn frozen_store(fleet: &mut Fleet, victim: usize) -> Allowed {
    if !fleet.has_leases {
        return cut_drain(fleet, victim);
    }
    let time = SECOND * [4, 8, fleet.rng.random_range(5..40_u32)][fleet.rng.random_range(0..3)];
    fleet.begin(format!("the lease store freezes for {time:?}"));
    fleet.stores.iter().for_each(|store| store.set_frozen(true));
    fleet.cluster.advance(time);
    fleet.stores.iter().for_each(|store| store.set_frozen(false));
    Allowed { failed_calls: time > 4 * SECOND, ..Allowed::default() }
}

fn slow_leave(fleet: &mut Fleet, victim: usize) -> Allowed {
    fleet.begin(format!("node-{victim} leaves over a slow link"));
    // A shard pauses for about 6 s on this link, so a call that waits for two shards in turn can miss its deadline.
    fleet.world.lock().behaviour.posts_directly = true;
    slow_down(fleet, victim, 14.min(2 * fleet.shards_on(victim).len()));
    let allowed = restart_cleanly(fleet, victim);
    fleet.cluster.limit_bandwidth(victim, 0);
    allowed
}

fn cut_drain(fleet: &mut Fleet, victim: usize) -> Allowed {
    let start = Duration::from_millis(fleet.rng.random_range(500..2500));
    fleet.begin(format!("node-{victim} drains, and is cut off for 9 s after {start:?}"));
    slow_down(fleet, victim, 3);
    let table = fleet.table(victim);
    fleet.cluster.spawn(victim, async move { table.drain().await });
    fleet.cluster.advance(start);
    fleet.cluster.cut(&[victim], &fleet.others(victim));
    fleet.cluster.advance(9 * SECOND);

    fleet.log("the network heals");
    fleet.cluster.heal();
    fleet.cluster.complete();
    fleet.cluster.advance(5 * SECOND);
    fleet.cluster.limit_bandwidth(victim, 0);
    fleet.drain(victim);
    Allowed::failed_calls()
}

fn large_state(fleet: &mut Fleet, victim: usize) -> Allowed {
    let shard = fleet.shards_on(victim)[0];
    fleet.begin(format!("shard {shard} moves from node-{victim} with 17 MiB"));
    fleet.world.lock().behaviour.padding.insert(shard, 17 << 20);
    move_shards(fleet, victim)
}

fn firewall(fleet: &mut Fleet, victim: usize) -> Allowed {
    fleet.begin(format!("node-{victim} restarts behind a firewall"));
    assert_eq!(fleet.leave(victim), "");
    fleet.cluster.block_message_ports(victim, true);
    fleet.restart(victim);
    for _ in 0..25 {
        fleet.cluster.advance(SECOND);
        assert!(fleet.shards_on(victim).is_empty(), "the node has taken shards");
    }
    let problems = fleet.problems("sharding_degraded");
    assert!(problems.contains("message port 1"), "no problem names the port: {problems:?}");

    if fleet.rng.random() {
        restart_cleanly(fleet, victim);
    }
    fleet.cluster.block_message_ports(victim, false);
    Allowed::default()
}

pub(super) fn mutual_asks(fleet: &mut Fleet, victim: usize) -> Allowed {
    fleet.begin(format!("the shards of node-{victim} ask each other as they move"));
    let moving = fleet.shards_on(victim);
    let staying = fleet.shards_on(fleet.others(victim)[0])[0];
    let mut calls = Vec::new();
    for (&shard, &partner) in moving.iter().zip(moving.iter().rev()) {
        for route in [&[shard, shard][..], &[shard, partner, shard], &[shard, staying, shard, partner]] {
            let pause = Duration::from_millis(fleet.rng.random_range(300..1000));
            calls.push(fleet.cluster.spawn(GATEWAY, fleet.post(route, pause)));
        }
    }
    let allowed = move_shards(fleet, victim);
    fleet.cluster.run(join_all(calls));
    allowed
}

pub(super) fn farewells(fleet: &mut Fleet, victim: usize) -> Allowed {
    fleet.begin(format!("the shards of node-{victim} tell each other as they stop"));
    fleet.world.lock().behaviour.farewells = fleet.shards_on(victim);
    move_shards(fleet, victim)
}

/// The shards exceed the time limit of a stop, but only after they have handed over their states.
fn slow_stop(fleet: &mut Fleet, victim: usize) -> Allowed {
    fleet.begin(format!("the shards of node-{victim} take 20 s to stop after their handover"));
    fleet.world.lock().behaviour.stop_time = 20 * SECOND;
    move_shards(fleet, victim);
    Allowed::failed_calls()
}

/// The rooms' timers fall due while their stops await.
fn awaiting_stop(fleet: &mut Fleet, victim: usize) -> Allowed {
    let stop_time = fleet.draw(&[50, 500, 2000]);
    let delay = fleet.draw(&[0, 20, 80]);
    fleet.begin(format!("the shards of node-{victim} take {stop_time:?} to stop, with delays of up to {delay:?}"));
    fleet.world.lock().behaviour.stop_time = stop_time;
    fleet.delay_links(delay);
    move_shards(fleet, victim)
}

/// Several owners leave at about the same time, and usually all of them.
pub(super) fn overlapping_leaves(fleet: &mut Fleet, _: usize) -> Allowed {
    let mut leavers = fleet.owners.clone();
    leavers.shuffle(&mut fleet.rng);
    if fleet.rng.random_bool(0.2) {
        leavers.pop();
    }
    let gap = fleet.draw(&[20, 250, 500, 1000, 2000]);
    let delay = fleet.draw(&[0, 5, 40, 200]);
    let stop_time = fleet.draw(&[0, 20, 300, 2000]);
    fleet.begin(format!(
        "{leavers:?} leave up to {gap:?} apart, with delays of up to {delay:?} and stops of {stop_time:?}"
    ));
    fleet.world.lock().behaviour.stop_time = stop_time;
    fleet.delay_links(delay);

    for &number in &leavers {
        fleet.log(format!("node-{number} begins to leave"));
        fleet.cluster.begin_leave(number);
        fleet.cluster.advance(fleet.rng.random_range(Duration::ZERO..=gap));
    }
    for &number in &leavers {
        let report = fleet.leave(number);
        assert!(report.is_empty(), "the leave of node-{number} reports {report:?}");
    }
    leavers.into_iter().for_each(|number| fleet.restart(number));
    Allowed::failed_calls()
}

fn slow_catch_up(fleet: &mut Fleet, victim: usize) -> Allowed {
    fleet.begin(format!("node-{victim} restarts, and catches up slowly"));
    let gateway = fleet.cluster.node(GATEWAY).clone();
    for key in 0..fleet.rng.random_range(24..40_u32) {
        let text: String = (0..32 << 10).map(|_| fleet.rng.random_range('!'..='~')).collect();
        let change = |prices: &mut Prices| {
            prices.insert(gateway.now(), "list", text.clone());
            Ok::<_, Infallible>(())
        };
        fleet.cluster.run(async { gateway.kv::<Prices>(PRICES).update(&key.to_string(), change).await.unwrap() });
    }
    fleet.cluster.advance(20 * SECOND);
    assert_eq!(fleet.leave(victim), "");

    fleet.world.lock().behaviour.reads_prices = true;
    let sources = fleet.others(victim);
    sources.iter().for_each(|source| fleet.cluster.limit_bandwidth(*source, 128 << 10));
    fleet.restart(victim);
    fleet.settle();
    sources.iter().for_each(|source| fleet.cluster.limit_bandwidth(*source, 0));
    Allowed::default()
}

/// Queues tells that each take `time`, and restarts their node.
fn leave_with_tells(fleet: &mut Fleet, victim: usize, count: usize, time: Duration, is_atomic: bool) -> Allowed {
    let shard = fleet.shards_on(victim)[0];
    fleet.begin(format!("node-{victim} leaves with {count} tells of {time:?} in shard {shard}, atomic: {is_atomic}"));
    let table = fleet.table(victim);
    let posts: Vec<_> = (0..count).map(|_| fleet.world.lock().new_post()).collect();
    fleet.cluster.run(async {
        for &post in &posts {
            let message = Do::Post(post).after(time);
            match is_atomic {
                true => table.tell_shard(shard, Atomic(message)).await.unwrap(),
                false => table.tell_shard(shard, message).await.unwrap(),
            }
        }
    });
    fleet.world.lock().confirmed.entry(shard).or_default().extend(&posts);

    let leave_report = Some(fleet.leave(victim));
    fleet.restart(victim);
    // A handler that excludes all others for half of the handoff timeout also excludes `StopShard`.
    let shards = Vec::from_iter((is_atomic && time > 15 * SECOND).then_some(shard));
    Allowed { posts, leave_report, ..Allowed::loss_of(shards) }
}

fn slow_handler(fleet: &mut Fleet, victim: usize) -> Allowed {
    let is_atomic = fleet.rng.random();
    leave_with_tells(fleet, victim, 1, 20 * SECOND, is_atomic)
}

fn backlog(fleet: &mut Fleet, victim: usize) -> Allowed {
    leave_with_tells(fleet, victim, 500, SECOND / 20, true)
}

fn panic(fleet: &mut Fleet, victim: usize) -> Allowed {
    let shard = fleet.shards_on(victim)[0];
    fleet.begin(format!("shard {shard} panics on node-{victim}"));
    fleet.cluster.run(fleet.table(GATEWAY).ask_shard(shard, Do::Panic)).unwrap_err();
    let problems = fleet.problems("shard_panicked");
    assert!(problems.contains(&format!("shard {shard} panicked while handling the message \"do\"")), "{problems:?}");
    Allowed::loss_of(vec![shard])
}

fn new_type(fleet: &mut Fleet, victim: usize) -> Allowed {
    fleet.begin(format!("the shards of node-{victim} fall back to the old type of their state"));
    fleet.world.lock().behaviour.has_new_type = true;
    move_shards(fleet, victim)
}

fn undecodable_state(fleet: &mut Fleet, victim: usize) -> Allowed {
    let shard = fleet.shards_on(victim)[0];
    fleet.begin(format!("node-{victim} leaves, and shard {shard} cannot decode its state"));
    fleet.world.lock().behaviour.has_new_type = true;
    fleet.world.lock().behaviour.lacks_fallback = Some(shard);
    let leave_report = Some(fleet.leave(victim));
    fleet.restart(victim);
    Allowed { shards: vec![shard], leave_report, ..Allowed::default() }
}

fn awkward_messages(fleet: &mut Fleet, victim: usize) -> Allowed {
    large_messages(fleet, victim);
    local_only_types(fleet, victim)
}

pub(super) fn large_messages(fleet: &mut Fleet, _: usize) -> Allowed {
    let victim = fleet.owners.iter().copied().find(|owner| fleet.shards_on(*owner).len() > 1).unwrap();
    fleet.begin(format!("node-{victim} gets large messages"));
    let shards = fleet.shards_on(victim);
    let table = fleet.table(GATEWAY);
    let large = (0..5).map(|_| (shards[0], Do::Upload("x".repeat(900_000))));
    let messages = large.chain([(shards[0], Do::List), (shards[1], Do::List)]);
    let calls = messages.map(async |(shard, message)| {
        table.ask_shard(shard, message).await.unwrap().unwrap();
        tokio::time::Instant::now()
    });
    fleet.cluster.limit_bandwidth(GATEWAY, 4 << 20);
    let finished = fleet.cluster.run(join_all(calls));
    fleet.cluster.limit_bandwidth(GATEWAY, 0);
    assert!(finished[..6].is_sorted(), "the messages to one shard changed their order");
    assert!(finished[6] < finished[1], "the small message waited for the large ones");
    Allowed::default()
}

pub(super) fn local_only_types(fleet: &mut Fleet, victim: usize) -> Allowed {
    fleet.begin(format!("node-{victim} gets types that cannot travel"));
    let shard = fleet.shards_on(victim)[0];
    let ask = |sender, message| fleet.cluster.run(fleet.table(sender).ask_shard(shard, Atomic(message)));
    let greeting = || Do::Greet(Visitor::Guest { address: Ipv4Addr::LOCALHOST.into() });
    for (message, advice) in [(greeting(), "such as IpAddr"), (Do::Pay(u128::MAX), "larger u128")] {
        let error = ask(GATEWAY, message).unwrap_err();
        assert!(error.to_string().contains(advice) && !error.may_have_been_handled(), "{error}");
    }

    ask(victim, greeting()).unwrap().unwrap();
    let problems = fleet.problems("shard_message_local_only");
    assert_eq!(problems.contains("\"atomic\" would fail"), cfg!(debug_assertions), "{problems:?}");
    Allowed::default()
}
