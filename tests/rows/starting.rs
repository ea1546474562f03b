//! The settings and stores that a start refuses, and the end of a gateway.

use annulus::rows::Replicated;
use annulus::testing::{Cluster, RING};
use annulus::{Config, Node};
use annulus_testkit::rows::{DiskState, MemoryDisk, TestRow};

use super::fleet::{CLEAN, Fleet, NAME, SECOND, assert_contains, central, in_zones, with_gateway};

#[test]
fn undeclared_rows_start_only_as_a_gateway_which_ends_with_its_last_handle() {
    let cluster = Cluster::new(1);
    let node = cluster.node(0);
    let builder = || Replicated::<TestRow>::builder(&node.ring(RING).unwrap(), NAME);
    assert_contains(cluster.run(builder().start(MemoryDisk::new())).unwrap_err(), "NodeBuilder::replicated_rows");

    let shop = cluster.run(async { builder().start_gateway() }).unwrap().tenant("shop");
    cluster.advance(20 * SECOND);
    assert_contains(format!("{:?}", node.ready()), "rows profiles: not every instance has said");
    let rows = std::sync::Arc::downgrade(&node.rows()[0]);

    drop(shop);
    cluster.advance(SECOND);
    assert_eq!(rows.strong_count(), 0);
    assert!(node.rows().is_empty() && node.ready().is_ok());
}

#[test]
fn rows_cannot_be_declared_in_a_ring_that_the_node_does_not_join() {
    let config = Config::builder("a").store(annulus::config::StoreKind::InMemory).build().unwrap();
    let error = Node::builder(config).replicated_rows("other", NAME).start_blocking().unwrap_err();
    assert_contains(error, "NodeBuilder::replicated_rows");
}

#[test]
fn a_replication_factor_below_three_is_refused() {
    for factor in [2, 3] {
        let builder = central(0).configure(move |_, config| config.rings[0].replication_factor = factor);
        let mut fleet = Fleet::start(with_gateway(builder, 1));
        for _ in 0..2 {
            let number = fleet.cluster.add();
            let error = fleet.outcome(number).err();
            assert_eq!(error.is_some(), factor == 2, "{error:?}");
            error.iter().for_each(|error| assert_contains(error, "replication_factor is 2"));
        }
    }
}

#[test]
fn a_gateway_needs_no_zone_in_a_ring_with_zones() {
    let builder = with_gateway(in_zones(central(4)), 3).configure(|number, config| {
        if number == 3 {
            config.node.zone.clear();
        }
    });
    assert_eq!(Fleet::filled(builder).all(3), Fleet::data());
}

#[test]
fn a_store_that_fails_or_has_a_damaged_or_foreign_record_is_refused_and_unchanged() {
    let mut fleet = Fleet::filled(central(3));
    let own = fleet.disk(2);
    let with_record = |record| {
        let disk = own.copy_of_rows();
        disk.set_record(record);
        disk
    };
    let failing = with_record(own.record());
    failing.set_state(DiskState::Failing);
    let damaged = with_record(own.record().map(|record| record[..record.len() - 1].to_vec()));
    let foreign = with_record(fleet.disk(1).record());
    for (disk, cause) in [
        (failing, "input/output error"),
        (damaged, "its checksum is wrong"),
        (foreign, "belongs to instance \"node-1\""),
    ] {
        let record = disk.record();
        fleet.replace_disk(2, disk.clone());
        assert_contains(fleet.outcome(2).unwrap_err(), cause);
        fleet.cluster.advance(5 * SECOND);
        assert_contains(format!("{:?}", fleet.cluster.node(2).ready()), "has not started them");
        assert_eq!(disk.record(), record);
    }

    assert_contains(fleet.cluster.leave(2).join("\n"), "keep this instance's disk, because the rows had not started");
    assert!(fleet.state(0, "node-2").is_some());
    fleet.attach(2, own);
    fleet.cluster.restart(2);
    fleet.settle();
}

#[test]
fn an_instance_without_a_layout_leaves_cleanly_only_with_an_empty_disk() {
    let mut fleet = Fleet::start(central(2));
    fleet.disk(1).insert("shop", Fleet::data());
    assert_eq!(fleet.cluster.leave(0), CLEAN);
    assert_contains(fleet.cluster.leave(1).join("\n"), "it has rows, and knows no layout");
}
