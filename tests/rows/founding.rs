//! The first layout.

use annulus::rows::RowsErrorKind::{Unavailable, Unfounded};
use annulus::rows::{RowsError, RowsHealth, ShardSizes};
use annulus::testing::{Cluster, RING};
use annulus_testkit::rows::{MemoryDisk, TestRow};

use super::fleet::{
    Fleet, NAME, SECOND, TENANT, assert_contains, assert_fails, both_stores, central, in_production, with_gateway,
};

fn found(fleet: &Fleet, number: usize) -> Result<(), RowsError> {
    fleet.cluster.run(fleet.rows(number).found(ShardSizes::default()))
}

#[test]
fn requests_fail_and_name_the_command_until_the_layout_is_founded() {
    for builder in both_stores(4) {
        let fleet = Fleet::start(in_production(with_gateway(builder, 3)));
        fleet.cluster.until("all nodes are ready", || fleet.cluster.nodes().all(|node| node.ready().is_ok()));
        fleet.cluster.advance(10 * SECOND);
        let command = format!("annulus rows found {RING} {NAME}");
        for number in [0, 3] {
            assert_fails(fleet.put(number, &Fleet::data()), Unfounded, &command);
            assert_fails(fleet.get(number, "row-0"), Unfounded, &command);
            assert_eq!(fleet.status(number).health, RowsHealth::Unfounded);
        }

        found(&fleet, 3).unwrap();
        fleet.put(0, &Fleet::data()).unwrap();
        let step = fleet.status(0).step;
        found(&fleet, 1).unwrap();
        assert_eq!(fleet.status(0).step, step);
        assert_eq!(fleet.all(3), Fleet::data());
    }
}

#[test]
fn a_new_fleet_in_development_is_ready_node_by_node_and_founds_itself_with_the_third() {
    for builder in both_stores(0) {
        let mut fleet = Fleet::start(builder);
        for _ in 0..2 {
            let number = fleet.cluster.add();
            fleet.cluster.until("the node is ready", || fleet.cluster.node(number).ready().is_ok());
        }
        assert_fails(fleet.put(0, &Fleet::data()), Unfounded, "3 replicas need 3 instances, but the ring has 2");
        assert_fails(found(&fleet, 0), Unavailable, "3 replicas need 3 instances");

        fleet.cluster.add();
        fleet.put(0, &Fleet::data()).unwrap();
        fleet.wait_for_copies(&Fleet::data());
    }
}

#[test]
fn a_fleet_in_development_does_not_found_itself_if_any_disk_has_rows() {
    let disks = [(); 3].map(|()| MemoryDisk::new());
    disks[2].insert(TENANT, Fleet::data());
    let fleet = Fleet::on_disks(central(3), disks);
    fleet.cluster.advance(30 * SECOND);
    assert_eq!(fleet.status(0).health, RowsHealth::Unfounded);
}

#[test]
fn no_layout_is_founded_while_an_instance_is_silent() {
    let mut fleet = Fleet::start(in_production(central(4)));
    fleet.cluster.kill(3);
    assert_fails(found(&fleet, 0), Unavailable, "node-3");
    assert_contains(fleet.ring(0).not_ready().unwrap(), "node-3");

    fleet.cluster.restart(3);
    found(&fleet, 0).unwrap();
}

#[test]
fn a_founding_puts_the_rows_of_disks_without_a_record_in_place_before_it_serves() {
    let mut fleet = Fleet::start(in_production(central(0)));
    let newer: Vec<_> = Fleet::data().into_iter().map(|row| TestRow { version: 2, ..row }).collect();
    fleet.disk(0).insert(TENANT, Fleet::data());
    for (index, row) in newer.iter().enumerate() {
        fleet.disk(index % 5).insert(TENANT, [row.clone()]);
    }
    (0..5).for_each(|_| _ = fleet.cluster.add());
    fleet.cluster.complete();

    found(&fleet, 0).unwrap();
    assert!(newer.iter().all(|row| fleet.copies(row) == 3));
    assert_eq!(fleet.all(4), newer);
}

#[test]
fn two_foundings_never_merge_until_the_record_of_one_is_removed() {
    let other = Fleet::filled(Cluster::builder(3).seed(2));
    let foreign = TestRow::new("foreign", 1);
    other.put(0, std::slice::from_ref(&foreign)).unwrap();
    other.wait_for_copies(std::slice::from_ref(&foreign));

    let mut fleet = Fleet::filled(central(3));
    fleet.replace_disk(2, other.disk(2));
    let status = fleet.wait_for(0, |status| status.health == RowsHealth::Failing);
    assert_contains(status.summary, "founded twice");
    fleet.cluster.advance(10 * SECOND);
    assert!(fleet.cluster.node(2).ready().is_err());
    assert_eq!(fleet.all(0), Fleet::data());

    fleet.replace_disk(2, other.disk(2).copy_of_rows());
    fleet.settle();
    fleet.wait_for_copies(&[foreign]);
}
