//! A healthy owner's shards keep their state through partitions, outages of the lease store and firewalls.

use std::cell::Cell;
use std::time::Duration;

use annulus::sharding::ShardingBuilder;
use annulus::testing::{Cluster, MemoryBackend};
use annulus_core::test_support::seeds::{repetitions, seeds};
use annulus_testkit::faults::freezable::Freezable;

use super::counters::SECOND;
use super::journal::{Append, Do, Table, actors, builder, keys, keys_on, problem, start};

const LEASE: Duration = Duration::from_secs(10);

/// Gives every shard its first entry.
fn fill(cluster: &Cluster, table: &Table) {
    for key in keys(table) {
        assert_eq!(cluster.run(table.ask(key, Append(1))), Ok(1));
    }
}

#[track_caller]
fn assert_entries(cluster: &Cluster, table: &Table, keys: &[u32], entries: &str) {
    for &key in keys {
        let found = cluster.run(table.ask(key, Do::List)).unwrap();
        assert_eq!(found, entries, "shard {}: {:?}", table.shard_of(key), cluster.run(table.ask(key, Do::Missing)));
    }
}

fn problem_on(cluster: &Cluster, number: usize, code: &str) -> Option<String> {
    cluster.run(async { problem(cluster.node(number), code) })
}

/// Cuts off `count` of `N` owners for about a minute, and checks the state of the others' shards. Returns the number of
/// takeovers on the smaller side.
fn isolate<const N: usize>(seed: u64, count: usize, adjust: fn(ShardingBuilder) -> ShardingBuilder) -> u64 {
    println!("seed {seed}: {count} of {N}");
    let cluster = Cluster::builder(N).seed(seed).start();
    let tables: [Table; N] = start(&cluster, adjust);
    let numbers: Vec<usize> = (0..N).map(|at| (at + seed as usize) % N).collect();
    let (minority, majority) = numbers.split_at(count);
    let table = &tables[majority[0]];
    fill(&cluster, table);
    let healthy: Vec<u32> = majority.iter().flat_map(|number| keys_on(table, *number)).collect();

    cluster.cut(minority, majority);
    cluster.advance(SECOND * [60, 45, 90, 30, 20][seed as usize % 5]);
    let takeovers = minority.iter().map(|number| tables[*number].status().counters.takeovers).sum();

    cluster.heal();
    for _ in 0..90 {
        assert_entries(&cluster, table, &healthy, "[1]");
        cluster.advance(SECOND);
    }
    assert!(tables.iter().all(|one| one.table() == table.table() && !one.status().minority));
    takeovers
}

#[test]
fn a_busy_shard_gives_up_its_queue_to_keep_its_state_before_a_lapse() {
    let store = Freezable::default();
    let cluster = Cluster::new(1);
    let [table] = start(&cluster, |table| table.leases(store.clone(), LEASE));
    fill(&cluster, &table);
    let key = keys(&table)[0];
    (0..200).for_each(|_| cluster.run(table.tell(key, Do::Sleep(SECOND / 10))).unwrap());

    store.set_frozen(true);
    cluster.advance(12 * SECOND);
    store.set_frozen(false);
    assert_entries(&cluster, &table, &[key], "[1]");
    assert!(problem_on(&cluster, 0, "shard_state_lost").unwrap().contains("unhandled tells"));
}

#[test]
fn the_state_follows_the_shards_of_a_node_that_alone_loses_the_lease_store() {
    let store = Freezable::default();
    let cluster = Cluster::new(3);
    let first = Cell::new(Some(store.clone()));
    let [_, table, _] = start(&cluster, |table| table.leases(first.take().unwrap_or_else(|| store.client()), LEASE));
    fill(&cluster, &table);

    store.set_frozen(true);
    cluster.advance(20 * SECOND);
    for key in keys(&table) {
        assert_eq!(cluster.run(table.ask(key, Append(2))), Ok(2));
    }

    store.set_frozen(false);
    cluster.until("the node has shards again", || !keys_on(&table, 0).is_empty());
    assert_entries(&cluster, &table, &keys(&table), "[1, 2]");
}

#[test]
fn an_owner_that_is_blocked_later_keeps_its_shards_and_gets_no_more() {
    let mut cluster = Cluster::new(3);
    let [blocked, _, _] = start(&cluster, |table| table);
    fill(&cluster, &blocked);
    let held = keys_on(&blocked, 0);

    cluster.block_message_ports(0, true);
    cluster.advance(30 * SECOND);
    assert!(problem_on(&cluster, 0, "sharding_degraded").unwrap().contains("message port 1"));
    assert_eq!(cluster.leave(2), [""; 0]);
    cluster.advance(60 * SECOND);
    assert_eq!(keys_on(&blocked, 0), held);
    assert_entries(&cluster, &blocked, &keys(&blocked), "[1]");
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn isolated_owners_do_not_replace_the_runs_of_the_majority() {
        for seed in seeds(0..repetitions(1, 100)) {
            let runs = ShardingBuilder::run_in_minority;
            let takeovers = isolate::<3>(seed, 1, runs) + isolate::<5>(seed, 2, runs);
            assert!(seed != 0 || takeovers > 0, "no shard ran twice");
        }
    }

    #[test]
    fn by_default_an_isolated_owner_takes_nothing_over() {
        for seed in seeds(0..repetitions(3, 100)) {
            assert_eq!(isolate::<3>(seed, 1, |table| table), 0);
            assert_eq!(isolate::<6>(seed, 1, |table| table), 0);
        }
    }

    #[test]
    fn an_isolated_owner_with_a_lease_does_not_intercept_the_moves_of_the_majority() {
        let store = MemoryBackend::default();
        let cluster = Cluster::new(3);
        let [_, table, drained] = start(&cluster, |table| table.leases(store.clone(), LEASE));
        fill(&cluster, &table);
        let healthy = [keys_on(&table, 1), keys_on(&table, 2)].concat();

        cluster.cut(&[0], &[1, 2]);
        cluster.advance(60 * SECOND);
        cluster.delay(&[1], &[2], SECOND / 5);
        for _ in 0..4 {
            let moving = drained.clone();
            cluster.spawn(2, async move { moving.drain().await });
            cluster.advance(10 * SECOND + SECOND / 4);
            assert!(keys_on(&table, 2).is_empty());
            drained.resume();
            cluster.advance(10 * SECOND);
        }
        assert_entries(&cluster, &table, &healthy, "[1]");
    }

    #[test]
    fn shards_resume_with_their_state_after_the_lease_store_was_frozen() {
        for seed in seeds(0..repetitions(2, 100)) {
            let store = Freezable::default();
            let cluster = Cluster::builder(3).seed(seed);
            let cluster = if seed % 2 == 0 { cluster } else { cluster.backend("central", store.clone()) }.start();
            let tables: [Table; 3] = start(&cluster, |table| table.leases(store.clone(), LEASE));
            let table = &tables[0];
            fill(&cluster, table);

            for seconds in [6, 8, 12, 100] {
                println!("seed {seed}: {seconds} s");
                cluster.advance(SECOND / 7 * (seed as u32 % 25));
                store.set_frozen(true);
                cluster.advance(seconds * SECOND);
                if seconds * SECOND > LEASE {
                    for key in keys(table) {
                        cluster.run(table.ask_within(key, Append(2), SECOND / 10)).unwrap_err();
                    }
                }

                store.set_frozen(false);
                cluster.advance(30 * SECOND);
                assert_entries(&cluster, table, &keys(table), "[1]");
            }
            assert_eq!([0, 1, 2].map(|number| problem_on(&cluster, number, "shard_state_lost")), [None, None, None]);
        }
    }

    #[test]
    fn a_freeze_of_four_seconds_stops_no_shard() {
        let store = Freezable::default();
        let cluster = Cluster::new(2);
        let tables: [Table; 2] = start(&cluster, |table| table.leases(store.clone(), LEASE));
        let stops = || tables.each_ref().map(|table| table.status().counters.stopped);
        let before = stops();
        fill(&cluster, &tables[0]);

        for phase in 1..15 {
            store.set_frozen(true);
            cluster.advance(4 * SECOND);
            assert_entries(&cluster, &tables[0], &keys(&tables[0]), "[1]");
            store.set_frozen(false);
            cluster.advance(4 * SECOND + SECOND / 4 * phase);
        }
        assert_eq!(stops(), before);
    }

    #[test]
    fn a_node_behind_a_firewall_names_its_port_and_gets_no_shards() {
        for seed in seeds(0..repetitions(4, 100)) {
            println!("seed {seed}");
            let store = MemoryBackend::default();
            let adjust =
                |table: ShardingBuilder| if seed % 2 == 0 { table } else { table.leases(store.clone(), LEASE) };
            let cluster = Cluster::builder(4).seed(seed);
            let mut cluster = if seed % 4 < 2 { cluster } else { cluster.backend("central", store.clone()) }.start();

            // Node 2 starts with the table, and node 3 joins later.
            cluster.block_message_ports(2, true);
            cluster.block_message_ports(3, true);
            let [table, _, early] = start(&cluster, adjust);
            fill(&cluster, &table);
            let late =
                cluster.run(cluster.spawn(3, actors(adjust(builder(cluster.node(3)))).start())).unwrap().unwrap();
            cluster.advance(40 * SECOND);
            for (number, blocked) in [(2, early), (3, late)] {
                assert_eq!(blocked.status().counters.started, 0);
                let text = problem_on(&cluster, number, "sharding_degraded").unwrap();
                assert!(text.contains("message port 1. This node accepts no shards"), "{text}");
            }

            assert_eq!(cluster.leave(3), [""; 0]);
            cluster.block_message_ports(2, false);
            cluster.until("the node has shards", || !keys_on(&table, 2).is_empty());
            cluster.advance(5 * SECOND);
            assert_eq!([0, 1, 2].map(|number| problem_on(&cluster, number, "sharding_degraded")), [None, None, None]);
            assert_entries(&cluster, &table, &keys(&table), "[1]");
        }
    }
}
