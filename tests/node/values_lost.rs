//! Checks that a node with a data directory reports values that a full stop has lost, and nothing else.

use std::convert::Infallible;
use std::time::Duration;

use annulus::config::Config;
use annulus::kv::LwwMap;
use annulus::testing::Cluster;
use annulus::{Node, ProblemCode};

type Map = LwwMap<u32>;

const PREFIX: &str = "limits/";
const ALL: [usize; 3] = [0, 1, 2];
const SETTLE: Duration = Duration::from_secs(10);

/// Starts three nodes that hold the key `a`.
fn start(more: fn(usize, &mut Config)) -> Cluster {
    let directory = tempfile::tempdir().unwrap();
    let builder = Cluster::builder(3).configure(move |number, config| {
        config.node.data_dir = directory.path().join(number.to_string()).display().to_string();
        config.memberlist.durable = false;
        config.rings[0].num_tokens = 4;
    });
    let cluster = builder.configure(more).build_with(|_, builder| builder.values::<Map>(PREFIX)).start();
    write(&cluster, "a");
    cluster.advance(SETTLE);
    cluster
}

fn write(cluster: &Cluster, key: &str) {
    let node = cluster.node(0);
    let change = |map: &mut Map| {
        map.insert(node.now(), "rate", 1);
        Ok::<_, Infallible>(())
    };
    cluster.run(node.kv::<Map>(PREFIX).update(key, change)).unwrap();
}

fn delete(cluster: &Cluster, key: &str) {
    cluster.run(cluster.node(0).kv::<Map>(PREFIX).delete(key)).unwrap();
}

fn restart(cluster: &mut Cluster, numbers: &[usize]) {
    numbers.iter().for_each(|number| drop(cluster.leave(*number)));
    numbers.iter().for_each(|number| cluster.restart(*number));
}

fn power_cut(cluster: &mut Cluster) {
    ALL.iter().for_each(|number| cluster.kill(*number));
    ALL.iter().for_each(|number| cluster.restart(*number));
}

/// Returns the nodes that report the loss a little later.
fn reporters(cluster: &Cluster) -> Vec<usize> {
    cluster.advance(SETTLE);
    let reports = |node: &Node| {
        let mut problems = cluster.run(async { node.problems() });
        problems.retain(|problem| problem.code == ProblemCode::ValuesLost.as_str());
        assert!(problems.iter().all(|problem| problem.text.contains(PREFIX)), "{problems:?}");
        !problems.is_empty()
    };
    ALL.into_iter().filter(|number| reports(cluster.node(*number))).collect()
}

#[test]
fn a_loss_is_reported_through_new_writes_and_restarts_until_it_is_accepted() {
    let mut cluster = start(|_, _| {});
    power_cut(&mut cluster);
    write(&cluster, "default");
    assert_eq!(reporters(&cluster), ALL);

    delete(&cluster, "default");
    restart(&mut cluster, &[0, 1]);
    assert_eq!(reporters(&cluster), ALL);

    cluster.run(cluster.node(0).skip_catch_up());
    restart(&mut cluster, &[0, 1]);
    assert!(reporters(&cluster).is_empty());

    write(&cluster, "b");
    restart(&mut cluster, &ALL);
    assert_eq!(reporters(&cluster), ALL, "a second loss is reported too");
}

#[test]
fn deleting_all_values_just_before_a_full_stop_is_no_loss() {
    let mut cluster = start(|_, _| {});
    delete(&cluster, "a");
    restart(&mut cluster, &ALL);
    assert!(reporters(&cluster).is_empty());
}

#[test]
fn the_problem_ends_when_a_member_brings_the_values() {
    let mut cluster = start(|_, _| {});
    cluster.cut(&[0], &[1, 2]);
    restart(&mut cluster, &[1, 2]);
    cluster.until("the restarted nodes report a loss", || reporters(&cluster) == [1, 2]);
    cluster.heal();
    cluster.until("the problem has ended", || reporters(&cluster).is_empty());
}

#[test]
fn a_durable_fleet_reports_no_loss() {
    let mut cluster = start(|_, config| config.memberlist.durable = true);
    power_cut(&mut cluster);
    assert!(reporters(&cluster).is_empty());
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn deleting_all_values_while_a_node_is_stopped_is_no_loss() {
        const WINDOW: Duration = Duration::from_secs(600);
        for absence in [SETTLE, 2 * WINDOW] {
            let mut cluster = start(|_, config| config.memberlist.removal_window = WINDOW);
            cluster.kill(2);
            delete(&cluster, "a");
            cluster.advance(absence);
            cluster.restart(2);
            assert!(reporters(&cluster).is_empty(), "{absence:?}");
        }
    }

    #[test]
    fn a_rolling_restart_is_no_loss_even_on_a_node_without_seeds() {
        let mut cluster = start(|number, config| config.memberlist.join_members.truncate(number));
        for number in ALL {
            restart(&mut cluster, &[number]);
            (0..8).for_each(|_| assert!(reporters(&cluster).is_empty(), "after the restart of node {number}"));
        }
    }
}
