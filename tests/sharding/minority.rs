//! A table without leases stops in a minority, and resumes without an operator if enough instances return.

use annulus::sharding::ShardingBuilder;
use annulus::testing::{Cluster, RING};

use super::counters::SECOND;
use super::journal::{Append, Table, actors, builder, keys, problem, start};

fn add(cluster: &mut Cluster) -> Table {
    let number = cluster.add();
    let started = cluster.spawn(number, actors(builder(cluster.node(number))).start());
    cluster.advance(10 * SECOND);
    cluster.run(started).unwrap().unwrap()
}

/// Returns the number of shards that have an owner.
fn owned(table: &Table) -> usize {
    keys(table).into_iter().filter(|key| table.owner(*key).is_some()).count()
}

#[track_caller]
fn assert_serves(cluster: &Cluster, table: &Table) {
    cluster.advance(60 * SECOND);
    assert!(!table.status().minority);
    for key in keys(table) {
        cluster.run(table.ask(key, Append(1))).unwrap();
    }
}

#[test]
fn the_problem_names_the_command_that_ends_the_minority() {
    let mut cluster = Cluster::new(3);
    let [survivor, _, _] = start(&cluster, |table| table);
    cluster.kill(1);
    cluster.kill(2);
    cluster.advance(60 * SECOND);
    assert_eq!(owned(&survivor), 0);
    let text = cluster.run(async { problem(cluster.node(0), "sharding_degraded") }).unwrap();
    assert!(text.contains(&format!("annulus ring forget {RING} --unhealthy --force")), "{text}");

    for id in ["node-1", "node-2"] {
        assert!(cluster.run(cluster.node(0).ring(RING).unwrap().forget(id)).unwrap());
    }
    assert_serves(&cluster, &survivor);
}

#[test]
fn crashes_one_after_another_do_not_stop_the_last_node() {
    let mut cluster = Cluster::new(3);
    let [survivor, _, _] = start(&cluster, ShardingBuilder::stop_in_minority);
    for number in [2, 1] {
        cluster.kill(number);
        assert_serves(&cluster, &survivor);
    }
}

#[test]
fn one_crash_in_a_fleet_of_two_does_not_stop_the_other_node() {
    for crashed in [0, 1] {
        let mut cluster = Cluster::new(2);
        let tables: [Table; 2] = start(&cluster, |table| table);
        cluster.kill(crashed);
        assert_serves(&cluster, &tables[1 - crashed]);
        assert_eq!(tables[1 - crashed].status().counters.stopped, 0);
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn an_isolated_node_runs_no_shards_unless_it_is_told_to() {
        for runs in [false, true] {
            let cluster = Cluster::new(3);
            let [isolated, other, _] = start(&cluster, |table| if runs { table.run_in_minority() } else { table });
            cluster.cut(&[0], &[1, 2]);
            assert_serves(&cluster, &other);
            assert!(isolated.status().minority);
            assert_eq!(owned(&isolated), if runs { keys(&isolated).len() } else { 0 });

            cluster.heal();
            assert_serves(&cluster, &isolated);
        }
    }

    #[test]
    fn a_fleet_that_scales_down_at_once_keeps_its_state() {
        let cluster = Cluster::new(5);
        let [last, ..]: [Table; 5] = start(&cluster, |table| table);
        assert_serves(&cluster, &last);
        (1..5).for_each(|number| cluster.begin_leave(number));
        for _ in 0..600 {
            cluster.advance(SECOND / 10);
            assert!(!last.status().minority);
        }
        for key in keys(&last) {
            assert_eq!(cluster.run(last.ask(key, Append(2))), Ok(2));
        }
    }

    #[test]
    fn replacements_with_new_names_wait_until_they_make_up_half_of_the_fleet() {
        let mut cluster = Cluster::new(5);
        let [survivor, ..]: [Table; 5] = start(&cluster, |table| table);
        (1..5).for_each(|number| cluster.kill(number));
        cluster.advance(90 * SECOND);

        // The survivor cannot tell these crashes from a partition, so a node that joins it must not start the shards.
        let first = add(&mut cluster);
        cluster.advance(60 * SECOND);
        assert!(first.status().minority);
        assert_eq!(first.status().counters.started, 0);

        let second = add(&mut cluster);
        for table in [&survivor, &first, &second] {
            assert_serves(&cluster, table);
        }
    }
}
