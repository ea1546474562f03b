//! Restarts without leases in which the new process is alone, or could be mistaken for the old one.

use std::convert::identity;

use annulus::testing::Cluster;

use super::counters::{SECOND, Service};

/// Starts three nodes. The first has no seeds, and a fourth would reuse the id of the third.
fn start() -> (Cluster, Service) {
    let builder = Cluster::builder(3).configure(|number, config| match number {
        0 => config.memberlist.join_members.clear(),
        3 => config.node.id = "node-2".to_owned(),
        _ => {}
    });
    let cluster = builder.start();
    let service = Service::default();
    (0..3).for_each(|number| service.join(&cluster, number, identity));
    service.settle(&cluster, &[0, 1, 2]);
    cluster.advance(SECOND * 10);
    (cluster, service)
}

#[test]
fn seedless_node_is_found_before_it_takes_shards() {
    for (crash, downtime) in [(false, 3), (false, 100), (true, 0), (true, 100)] {
        let (mut cluster, service) = start();
        if crash {
            cluster.kill(0);
        } else {
            assert_eq!(cluster.leave(0), Vec::<String>::new());
        }
        cluster.advance(SECOND * downtime);
        cluster.restart(0);
        service.join(&cluster, 0, identity);
        service.settle(&cluster, &[0, 1, 2]);
        assert_eq!(service.check_history(), Ok(()), "crash: {crash}, down for {downtime} s");
    }
}

#[test]
fn successor_on_another_address_runs_no_shard_twice() {
    for downtime in [0, 3] {
        let (mut cluster, service) = start();
        cluster.kill(2);
        cluster.advance(SECOND * downtime);
        let successor = cluster.add();
        service.join(&cluster, successor, identity);
        let table = service.table(successor);
        service.tables.lock().insert(2, table);
        cluster.advance(SECOND * 6);
        assert!(service.has_settled(&[0, 1]), "the peers stand in, down for {downtime} s");
        cluster.advance(SECOND * 64);
        assert!(service.has_settled(&[0, 1, 2]), "down for {downtime} s");
        assert_eq!(service.check_history(), Ok(()), "down for {downtime} s");
    }
}

#[test]
fn second_process_with_the_same_id_disturbs_no_shard() {
    let (mut cluster, service) = start();
    let second = cluster.add();
    service.join(&cluster, second, identity);
    cluster.advance(SECOND * 90);
    assert!(service.has_settled(&[0, 1, 2]));
    assert_eq!(service.check_history(), Ok(()));
}
