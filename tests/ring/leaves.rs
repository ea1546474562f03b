//! Checks that a leave is clean only if the fleet that stays has it, in virtual time.

use std::time::Duration;

use annulus::testing::{Cluster, MemoryBackend, RING};

const SECOND: Duration = Duration::from_secs(1);

fn cluster(size: usize) -> Cluster {
    Cluster::builder(size).configure(|_, config| config.rings[0].num_tokens = 4).start()
}

fn has_instance(cluster: &Cluster, observer: usize, number: usize) -> bool {
    cluster.node(observer).ring(RING).unwrap().snapshot().instance(&format!("node-{number}")).is_some()
}

/// Stops these nodes at once, and checks that their leaves are clean and quick.
fn leave_cleanly(cluster: &mut Cluster, numbers: &[usize]) {
    let began = cluster.elapsed();
    numbers.iter().for_each(|number| cluster.begin_leave(*number));
    for number in numbers {
        assert_eq!(cluster.leave(*number), [""; 0], "node-{number}");
    }
    let time = cluster.elapsed() - began;
    assert!(time < 2 * SECOND, "{time:?}");
}

#[test]
fn a_leave_behind_a_cut_is_not_clean_however_old_the_cut_is() {
    let mut cluster = cluster(3);
    for cut_for in [0, 15, 150] {
        cluster.cut(&[2], &[0, 1]);
        cluster.advance(cut_for * SECOND);
        let report = cluster.leave(2).concat();
        assert!(report.contains("only 0 of 2 members responded") && report.contains("ring forget"), "{report}");
        assert!(has_instance(&cluster, 0, 2));
        cluster.heal();
        cluster.restart(2);
        cluster.complete();
    }
    leave_cleanly(&mut cluster, &[2]);
}

#[test]
fn nodes_behind_the_same_cut_do_not_confirm_each_other() {
    for is_at_once in [true, false] {
        let mut cluster = cluster(5);
        cluster.cut(&[3, 4], &[0, 1, 2]);
        if is_at_once {
            cluster.begin_leave(4);
        }
        for number in [3, 4] {
            let report = cluster.leave(number).concat();
            assert!(report.contains("the leave is not confirmed"), "node-{number}: {report}");
        }
        leave_cleanly(&mut cluster, &[2]);
    }
}

#[test]
fn a_cut_that_heals_during_the_leave_leaves_no_instance_behind() {
    let mut cluster = cluster(3);
    for _ in 0..2 {
        cluster.cut(&[2], &[0, 1]);
        cluster.begin_leave(2);
        cluster.advance(12 * SECOND);
        cluster.heal();
        leave_cleanly(&mut cluster, &[2]);
        cluster.advance(3 * SECOND);
        assert!(!has_instance(&cluster, 0, 2) && !has_instance(&cluster, 1, 2));
        cluster.restart(2);
        cluster.complete();
    }
}

#[test]
fn leaves_are_clean_after_a_crash_and_when_all_nodes_stop() {
    let mut cluster = cluster(5);
    cluster.kill(4);
    leave_cleanly(&mut cluster, &[3]);
    cluster.advance(20 * SECOND);
    leave_cleanly(&mut cluster, &[2]);
    cluster.run(cluster.node(0).ring(RING).unwrap().forget("node-4")).unwrap();
    cluster.advance(SECOND);
    leave_cleanly(&mut cluster, &[0, 1]);
    cluster.restart(0);
    cluster.complete();
    leave_cleanly(&mut cluster, &[0]);
}

fn cluster_with_random_names(size: usize) -> Cluster {
    let builder = Cluster::builder(size).configure(|_, config| {
        config.rings[0].num_tokens = 4;
        config.memberlist.randomize_node_name = true;
    });
    builder.start()
}

#[test]
fn a_crashed_member_does_not_count_after_its_successor_has_left() {
    for (size, downtime) in [(3, 1), (3, 45), (2, 3)] {
        let mut cluster = cluster_with_random_names(size);
        cluster.advance(2 * SECOND);
        cluster.kill(size - 1);
        cluster.advance(downtime * SECOND);
        cluster.restart(size - 1);
        cluster.advance(SECOND);
        (0..size).rev().for_each(|number| leave_cleanly(&mut cluster, &[number]));
    }
}

#[test]
fn a_member_behind_a_cut_counts_although_its_predecessor_has_left() {
    let mut cluster = cluster_with_random_names(2);
    leave_cleanly(&mut cluster, &[1]);
    cluster.restart(1);
    cluster.complete();
    cluster.cut(&[0], &[1]);
    cluster.advance(20 * SECOND);
    let report = cluster.leave(0).concat();
    assert!(report.contains("only 0 of 1 members responded"), "{report}");
}

#[test]
fn a_dead_observer_delays_no_leave() {
    let builder = Cluster::builder(3).configure(|number, config| {
        config.node.observer = number == 2;
        config.rings[0].join = number != 2;
    });
    let mut cluster = builder.start();
    cluster.kill(2);
    cluster.advance(10 * SECOND);
    leave_cleanly(&mut cluster, &[1]);
    leave_cleanly(&mut cluster, &[0]);
}

#[test]
fn nodes_may_stop_in_turn_if_packets_are_blocked() {
    let mut cluster = cluster_with_random_names(4);
    (0..4).for_each(|number| cluster.block_packets(number, true));
    for number in 0..4 {
        leave_cleanly(&mut cluster, &[number]);
        cluster.advance(10 * SECOND);
    }
}

#[test]
fn a_central_store_confirms_a_leave_behind_a_cut() {
    let mut cluster = Cluster::builder(3).backend("central", MemoryBackend::default()).start();
    cluster.cut(&[2], &[0, 1]);
    leave_cleanly(&mut cluster, &[2]);
    cluster.complete();
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn all_nodes_may_stop_together_if_packets_are_blocked() {
        for seed in 0..12 {
            let cluster = Cluster::builder(4).seed(seed).configure(|_, config| config.rings[0].num_tokens = 4);
            let mut cluster = cluster.start();
            let blocked = if seed % 3 == 0 { 1 } else { 4 };
            for number in 0..4 {
                cluster.delay(&[number], &Vec::from_iter(0..number), SECOND / 1000 * number as u32);
                cluster.block_packets(number, number < blocked);
            }
            cluster.advance(2 * SECOND);

            let began = cluster.elapsed();
            for number in 0..4 {
                cluster.begin_leave(number);
                cluster.advance(Duration::from_millis(seed * seed * 2));
            }
            for number in 0..4 {
                assert_eq!(cluster.leave(number), [""; 0], "node-{number}, seed {seed}");
            }
            let time = cluster.elapsed() - began;
            assert!(time < 5 * SECOND, "seed {seed}: {time:?}");
        }
    }
}
