//! States that move over slow and broken links, and the reports of those that are lost, in virtual time.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use annulus::sharding::{OwnedShard, ShardRouter, StateError};
use annulus::testing::{Cluster, MemoryBackend};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::counters::SECOND;
use super::journal::{Append, Do, SHARDS, Table, builder, keys, keys_on, problem, start};

const MIB: usize = 1 << 20;

/// Starts `N` owners whose shards each hold one entry.
fn fleet<const N: usize>(leases: bool) -> (Cluster, [Table; N]) {
    let cluster = Cluster::new(N);
    let store = MemoryBackend::default();
    let tables: [Table; N] =
        start(&cluster, |table| if leases { table.leases(store.clone(), 10 * SECOND) } else { table });
    for key in keys(&tables[0]) {
        cluster.run(tables[0].ask(key, Append(7))).unwrap();
    }
    (cluster, tables)
}

/// Gives node 0 large states, and a link on which they take this many seconds.
fn burden(cluster: &Cluster, table: &ShardRouter, seconds: usize) {
    let keys = keys_on(table, 0);
    for key in &keys {
        cluster.run(table.ask(*key, Do::Pad(9 * MIB))).unwrap();
    }
    cluster.limit_bandwidth(0, (keys.len() * 9 * MIB / seconds) as u64);
}

fn emptied(cluster: &Cluster, table: &ShardRouter) -> Vec<u32> {
    let is_empty = |key: &u32| cluster.run(table.ask_within(*key, Do::List, 60 * SECOND)).unwrap() != "[7]";
    keys(table).into_iter().filter(is_empty).map(|key| table.shard_of(key)).collect()
}

fn losses(cluster: &Cluster, number: usize) -> String {
    cluster.advance(2 * SECOND);
    cluster.run(async { problem(cluster.node(number), "shard_state_lost") }).unwrap_or_default()
}

/// Returns the shards that a report names.
pub(super) fn named(text: &str) -> Vec<u32> {
    let text = text.replace(':', ",");
    (0..SHARDS).filter(|shard| text.contains(&format!("shard {shard},"))).collect()
}

/// Keeps calling all shards from node 1, and returns the time of the longest call so far.
fn time_calls(cluster: &Cluster, table: &ShardRouter) -> Rc<Cell<Duration>> {
    let longest = Rc::new(Cell::new(Duration::ZERO));
    for key in keys(table) {
        let table = table.clone();
        let longest = longest.clone();
        cluster.spawn(1, async move {
            loop {
                let began = Instant::now();
                let time = table.ask(key, Do::List).await.map_or(Duration::MAX, |_| began.elapsed());
                longest.set(longest.get().max(time));
                sleep(SECOND / 4).await;
            }
        });
    }
    longest
}

#[test]
fn successors_do_not_wait_for_a_process_that_was_killed_in_its_drain() {
    let (mut cluster, [old, new, _]) = fleet(false);
    burden(&cluster, &old, 20);
    cluster.spawn(0, async move { old.drain().await });
    cluster.advance(2 * SECOND);
    cluster.kill(0);

    let began = cluster.elapsed();
    let lost = emptied(&cluster, &new);
    assert!(!lost.is_empty() && cluster.elapsed() - began < 15 * SECOND);
    assert_eq!(named(&(losses(&cluster, 1) + &losses(&cluster, 2))), lost);
}

#[test]
fn a_leave_that_cannot_send_everything_ends_in_time_and_names_its_losses() {
    let (mut cluster, [old, new]) = fleet(false);
    let own = keys_on(&old, 0).len();
    // The deadline must fall within a transfer. At the end of one, the leaver cannot know whether the state has arrived.
    burden(&cluster, &old, 12 * own);
    let began = cluster.elapsed();
    let report = cluster.leave(0).concat();
    assert!(cluster.elapsed() - began < 33 * SECOND);

    let lost = emptied(&cluster, &new);
    assert!((1..own).contains(&lost.len()), "{lost:?}");
    assert_eq!(named(&report), lost);
    assert_eq!(named(&losses(&cluster, 1)), lost);
}

#[test]
fn a_slow_handler_and_dropped_tells_show_in_the_leave_report_and_on_the_survivor() {
    let (mut cluster, [old, new]) = fleet(false);
    let keys = keys_on(&old, 0);
    cluster.run(old.tell(keys[0], Do::Sleep(20 * SECOND))).unwrap();
    for _ in 0..500 {
        cluster.run(old.tell(keys[1], Do::Sleep(SECOND / 20))).unwrap();
    }

    for text in [cluster.leave(0).concat(), losses(&cluster, 1)] {
        assert_eq!(named(&text), [new.shard_of(keys[0]), new.shard_of(keys[1])], "{text}");
        assert!(text.contains("unhandled tells") && text.contains("did not stop in time"), "{text}");
    }
    assert_eq!(emptied(&cluster, &new), [new.shard_of(keys[0])]);
    assert_eq!(cluster.leave(1), [""; 0], "the stop of the last instance is no fault");
}

#[test]
fn a_leave_beside_a_drained_peer_reports_all_states_as_lost() {
    let (mut cluster, [_, drained]) = fleet(false);
    cluster.run(drained.drain()).unwrap();
    for text in [cluster.leave(0).concat(), losses(&cluster, 1)] {
        assert_eq!(named(&text), Vec::from_iter(0..SHARDS), "{text}");
    }
}

/// Runs `task` for each shard of a node.
fn start_tasks<F>(cluster: &Cluster, number: usize, task: impl Fn(OwnedShard) -> F + Send + Sync + 'static)
where
    F: Future<Output = ()> + Send + 'static,
{
    let table = builder(cluster.node(number)).listen(([0, 0, 0, 0], 0).into());
    cluster.run(cluster.spawn(number, table.start(task))).unwrap().unwrap();
    cluster.advance(30 * SECOND);
}

/// Returns a shard's state, in which no two chunks are equal. That of shard 0 has 17 MiB.
fn text_of(shard: u32) -> String {
    let lines = if shard == 0 { 17 << 10 } else { 32 * shard };
    (0..lines).map(|line| format!("{line:8}").repeat(128)).collect()
}

#[test]
fn a_new_version_can_fall_back_to_the_old_type_and_a_state_that_is_never_decoded_is_lost() {
    let mut cluster = Cluster::new(2);
    start_tasks(&cluster, 0, |shard| async move {
        shard.stopping().await;
        shard.hand_over(&shard.id()).unwrap();
    });
    start_tasks(&cluster, 1, |shard| async move {
        if shard.id() % 3 < 2 {
            assert!(matches!(shard.take_state::<String>(), Err(StateError::Encoding(_))));
        }
        if shard.id().is_multiple_of(3) {
            assert_eq!(shard.take_state(), Ok(shard.id()));
            assert_eq!(shard.take_state::<u32>(), Err(StateError::Absent));
        }
        shard.stopping().await;
    });

    let table = cluster.node(1).shard_tables().remove(0);
    let is_lost = |shard: &u32| !shard.is_multiple_of(3);
    let in_leave: Vec<_> = keys_on(&table, 0).into_iter().map(|key| table.shard_of(key)).filter(is_lost).collect();
    assert_eq!(named(&cluster.leave(0).concat()), in_leave);
    let text = losses(&cluster, 1);
    assert_eq!(named(&text), Vec::from_iter((0..SHARDS).filter(is_lost)));
    assert!(text.contains("expected a string") && text.contains("did not call take_state"), "{text}");
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_large_leave_fills_its_link_while_the_other_shards_keep_serving() {
        for leases in [false, true] {
            let (mut cluster, [old, new]) = fleet(leases);
            burden(&cluster, &old, 14);
            let longest = time_calls(&cluster, &new);
            let began = cluster.elapsed();
            assert_eq!(cluster.leave(0), [""; 0]);

            let time = cluster.elapsed() - began;
            assert!((14..17).contains(&time.as_secs()), "{time:?}");
            assert_eq!(emptied(&cluster, &new), [0_u32; 0]);
            assert_eq!(losses(&cluster, 1), "");
            assert!(longest.get() < 6 * SECOND, "{longest:?}");
        }
    }

    #[test]
    fn a_drain_may_take_longer_than_the_handoff_timeout() {
        for (leases, seconds) in [(false, 70), (false, 250), (true, 250)] {
            let (cluster, [old, new]) = fleet(leases);
            burden(&cluster, &old, seconds);
            cluster.run(old.drain()).unwrap();
            assert_eq!(emptied(&cluster, &new), [0_u32; 0], "{}", losses(&cluster, 1));
            assert_eq!(losses(&cluster, 0), "");
        }
    }

    #[test]
    fn a_drain_or_leave_continues_after_a_cut() {
        for leases in [false, true] {
            for (leaves, cut) in [(false, 9), (false, 20), (true, 9)] {
                println!("leases: {leases}, leaves: {leaves}, cut: {cut} s");
                let (cluster, [old, new, _]) = fleet(leases);
                burden(&cluster, &old, 10);
                let departure =
                    cluster.spawn(0, async move { if leaves { old.stop().await } else { old.drain().await } });
                cluster.advance(2 * SECOND);
                cluster.cut(&[0], &[1, 2]);
                cluster.advance(cut * SECOND);
                cluster.heal();

                cluster.run(departure).unwrap().unwrap();
                assert_eq!([0, 1, 2].map(|number| losses(&cluster, number)), [""; 3]);
                assert_eq!(emptied(&cluster, &new), [0_u32; 0]);
            }
        }
    }

    #[test]
    fn a_state_outlives_a_successor_that_crashes_while_fetching_it() {
        for leases in [false, true] {
            let (mut cluster, tables) = fleet::<3>(leases);
            let large = keys_on(&tables[0], 0);
            burden(&cluster, &tables[0], 20);
            let old = tables[0].clone();
            let drain = cluster.spawn(0, async move { old.drain().await });
            cluster.advance(2 * SECOND);
            let victim = (1..=2).find(|number| keys_on(&tables[0], *number).contains(&large[0])).unwrap();
            let served = keys_on(&tables[0], victim).into_iter().filter(|key| !large.contains(key));
            cluster.kill(victim);

            cluster.run(drain).unwrap().unwrap();
            let own: Vec<_> = served.map(|key| tables[0].shard_of(key)).collect();
            assert_eq!(emptied(&cluster, &tables[0]), own);
            assert_eq!(named(&losses(&cluster, 3 - victim)), own);
        }
    }

    #[test]
    fn a_state_of_any_size_arrives_whole_even_if_the_stop_then_hangs_or_panics() {
        let mut cluster = Cluster::new(2);
        start_tasks(&cluster, 0, |shard| async move {
            shard.stopping().await;
            shard.hand_over(&text_of(shard.id())).unwrap();
            match shard.id() % 3 {
                0 => {}
                1 => sleep(60 * SECOND).await,
                _ => panic!("on request"),
            }
        });
        let whole = Arc::new(Mutex::new(0));
        let counter = whole.clone();
        start_tasks(&cluster, 1, move |shard| {
            *counter.lock() += u32::from(shard.take_state() == Ok(text_of(shard.id())));
            async move { drop(shard.stopping().await) }
        });

        assert_eq!(cluster.leave(0), [""; 0]);
        assert_eq!(losses(&cluster, 1), "");
        assert_eq!(*whole.lock(), SHARDS);
    }
}
