//! Single scenarios with calls to and between rooms.

use annulus::sharding::{MessageErrorKind, OwnedShard, Sharding};
use annulus::testing::{Cluster, RING};
use futures_util::FutureExt as _;
use tokio::time::sleep;

use super::episodes::{farewells, large_messages, local_only_types, mutual_asks};
use super::fleet::{Fleet, GATEWAY};
use super::oracle::Allowed;
use super::room::{Atomic, Behaviour, Do, Reply, World};
use super::{SECOND, SHARDS};

fn start() -> Fleet {
    Fleet::start(0, World::default())
}

fn ask(fleet: &Fleet, shard: u32, message: Do) -> Reply {
    fleet.cluster.run(fleet.table(GATEWAY).ask_shard(shard, message)).map_err(|error| error.to_string())?
}

#[test]
fn shards_ask_each_other_and_themselves_during_a_move() {
    start().play(mutual_asks);
}

#[test]
fn shards_tell_each_other_and_themselves_as_they_stop() {
    start().play(farewells);
}

#[test]
fn a_small_message_passes_large_ones_to_another_shard() {
    start().play(large_messages);
}

#[test]
fn types_that_cannot_travel_are_explained() {
    start().play(local_only_types);
}

#[test]
fn overlapping_calls_between_shards_do_not_prolong_a_move() {
    let mut fleet = start();
    let moving = fleet.shards_on(1)[0];
    let staying = fleet.shards_on(2)[0];
    for step in 0..200 {
        let call = fleet.post(&[staying, moving, staying, moving], SECOND / 4);
        fleet.cluster.spawn(GATEWAY, async move {
            sleep(SECOND / 10 * step).await;
            call.await;
        });
    }
    fleet.cluster.advance(2 * SECOND);
    fleet.drain(1);
    fleet.cluster.advance(30 * SECOND);
    fleet.audit(&Allowed::default());
}

#[test]
fn an_atomic_handler_reaches_a_draining_shard_that_waits_for_it() {
    let fleet = start();
    let moving = fleet.shards_on(1)[0];
    let blocked = fleet.shards_on(2)[0];
    let entry = fleet.shards_on(3)[0];
    let table = fleet.table(GATEWAY);
    let calls = fleet.cluster.spawn(GATEWAY, async move {
        let atomic = table.ask_shard(blocked, Atomic(Do::List.at(moving).after(3 * SECOND)));
        let deeper = table.ask_shard(entry, Do::List.at(blocked).after(SECOND).at(moving));
        tokio::join!(atomic, deeper)
    });
    fleet.cluster.advance(SECOND / 2);
    fleet.drain(1);
    assert_eq!(fleet.cluster.run(calls).unwrap(), (Ok(Ok(vec![])), Ok(Ok(vec![]))));
}

#[test]
fn a_loop_of_tells_continues_after_a_move() {
    let mut fleet = start();
    let shard = fleet.shards_on(1)[0];
    ask(&fleet, shard, Do::Countdown(200)).unwrap();
    assert_eq!(fleet.leave(1), "");
    fleet.cluster.advance(25 * SECOND);
    assert_eq!(ask(&fleet, shard, Do::List), Ok(vec![0]));
}

#[test]
fn a_tell_from_a_stopping_shard_that_cannot_be_delivered_is_reported() {
    let mut fleet = start();
    let shard = fleet.shards_on(1)[0];
    fleet.world.lock().behaviour =
        Behaviour { farewells: vec![shard], hangs: Some(shard), stop_time: 2 * SECOND, ..Behaviour::default() };
    for report in [fleet.leave(1), fleet.problems("shard_state_lost")] {
        assert!(report.contains(&format!("shard {shard}: tells from a stopping shard")), "{report:?}");
    }
}

#[test]
fn a_handler_that_finishes_after_the_handover_does_not_count_as_done() {
    let mut fleet = start();
    let shard = fleet.shards_on(1)[0];
    fleet.world.lock().behaviour.stop_time = 3 * SECOND;
    fleet.cluster.run(fleet.table(GATEWAY).tell_shard(shard, Do::Post(7).after(13 * SECOND))).unwrap();
    let report = fleet.leave(1);
    assert_eq!(ask(&fleet, shard, Do::List), Ok(vec![]));
    assert!(report.contains(&format!("shard {shard}: it stopped with unfinished tells")), "{report:?}");
}

#[test]
fn the_handler_of_a_task_that_finishes_after_the_handover_is_reported() {
    let mut cluster = Cluster::new(1);
    let load = |shard: OwnedShard| {
        let task = async move {
            shard.stopping().await;
            shard.hand_over(&0).unwrap();
            sleep(3 * SECOND).await;
        };
        std::future::ready(Ok::<_, String>(((), task)))
    };
    let handler = |(), _: Do| async {
        sleep(13 * SECOND).await;
        Reply::Ok(Vec::new())
    };
    let tasks = Sharding::builder(&cluster.node(0).ring(RING).unwrap(), "tasks", 1).tasks(load).handle(handler);
    let table = cluster.run(tasks.start()).unwrap();
    cluster.run(table.tell_shard(0, Do::List)).unwrap();
    let report = cluster.leave(0).concat();
    assert!(report.contains("shard 0: a handler ended after hand_over"), "{report:?}");
}

#[test]
fn a_panic_names_its_own_message_among_those_in_progress() {
    let fleet = start();
    let shards = fleet.shards_on(1);
    let table = fleet.table(GATEWAY);
    let assert_blames = |shard: u32, name: &str| {
        fleet.cluster.advance(2 * SECOND);
        let expected =
            format!("shard table rooms: shard {shard} panicked while handling the message {name:?}: on request");
        assert_eq!(fleet.problems("shard_panicked"), expected);
    };

    fleet.cluster.run(table.tell_shard(shards[0], Do::Panic.after(SECOND))).unwrap();
    fleet.cluster.run(table.tell_shard(shards[0], Atomic(Do::List.after(SECOND)))).unwrap();
    assert_blames(shards[0], "do");

    fleet.cluster.run(table.tell_shard(shards[1], Do::List.after(5 * SECOND))).unwrap();
    fleet.cluster.run(table.tell_shard(shards[1], Atomic(Do::Panic.after(SECOND)))).unwrap();
    assert_blames(shards[1], "atomic");
}

#[test]
fn cancelling_the_current_handle_does_not_end_delivery() {
    let fleet = start();
    ask(&fleet, 0, Do::Post(7)).unwrap();
    ask(&fleet, 0, Do::CancelHandle).unwrap();
    fleet.cluster.run(fleet.table(GATEWAY).ask_shard(0, Atomic(Do::CancelHandle))).unwrap().unwrap();
    assert_eq!(ask(&fleet, 0, Do::List), Ok(vec![7]));
}

#[test]
fn a_shard_number_reaches_the_same_shard_as_its_keys() {
    let fleet = start();
    let table = fleet.table(GATEWAY);
    fleet.cluster.run(table.tell(12_345, Do::Post(7))).unwrap();
    assert_eq!(ask(&fleet, table.shard_of(12_345), Do::List), Ok(vec![7]));

    let error = fleet.cluster.run(table.ask_shard(SHARDS, Do::List)).unwrap_err();
    assert_eq!(error.kind(), MessageErrorKind::UnknownShard);
    assert!(error.to_string().ends_with("was not delivered: the table has the shards 0 to 23"), "{error}");
}

#[test]
fn metrics_show_messages_errors_mailboxes_and_states() {
    let fleet = start();
    let shard = fleet.shards_on(1)[0];
    let label = format!("shard=\"{shard}\"");
    let table = fleet.table(GATEWAY);
    let sum = |name: &str, label: &str| -> u64 {
        let text: String = fleet.cluster.run(async { fleet.cluster.nodes().map(annulus::Node::metrics).collect() });
        let lines = text.lines().filter(|line| line.starts_with(name) && line.contains(label));
        lines.map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap()).sum()
    };

    for _ in 0..3 {
        fleet.cluster.run(table.tell_shard(shard, Atomic(Do::Upload("x".repeat(1000)).after(SECOND)))).unwrap();
    }
    ask(&fleet, shard, Do::Pay(u128::MAX)).unwrap_err();
    assert_eq!(sum("annulus_shard_message_errors_total", "kind=\"encoding\""), 1);
    assert_eq!(sum("annulus_shard_mailbox_messages", &label), 3);
    assert_eq!(sum("annulus_shard_mailbox_bytes", &label) / 1000, 3);

    fleet.world.lock().behaviour.padding.insert(shard, 50_000);
    fleet.cluster.run(fleet.table(1).drain()).unwrap();
    ask(&fleet, shard, Do::List).unwrap();
    assert_eq!(sum("annulus_shard_messages_total", "table=\"rooms\""), 4);
    assert_eq!(sum("annulus_shard_mailbox_messages", &label), 0);
    assert_eq!(sum("annulus_shard_state_bytes", &label) / 1000, 50);
}

#[test]
fn a_dropped_start_runs_no_shard_and_can_be_repeated_at_once() {
    let cluster = Cluster::new(1);
    let ring = cluster.node(0).ring(RING).unwrap();
    let start =
        || Sharding::builder(&ring, "jobs", 8).start(|shard: OwnedShard| async move { drop(shard.stopping().await) });
    cluster.run(async { assert!(start().now_or_never().is_none()) });
    cluster.advance(20 * SECOND);
    assert!(cluster.node(0).shard_tables().iter().all(|table| table.status().counters.started == 0));

    cluster.run(async {
        assert!(start().now_or_never().is_none());
        start().await.unwrap().settled().await.unwrap();
    });
}
