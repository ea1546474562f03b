//! Disks that are lost in several domains.

use annulus::rows::RowsErrorKind::{Refused, Unavailable};
use annulus::rows::{RowsError, RowsHealth, ShardSizes};
use annulus_testkit::rows::{MemoryDisk, TestRow};

use super::fleet::{Fleet, SECOND, assert_contains, assert_fails, both_stores, central, in_production, with_gateway};

fn accept_loss(fleet: &Fleet, number: usize, disks: &[String]) -> Result<(), RowsError> {
    fleet.cluster.run(fleet.rows(number).accept_loss(disks))
}

/// Kills the nodes together, and starts them with empty disks.
fn lose_disks(fleet: &mut Fleet, numbers: &[usize]) {
    numbers.iter().for_each(|number| fleet.cluster.kill(*number));
    for number in numbers {
        fleet.attach(*number, MemoryDisk::new());
        fleet.cluster.restart(*number);
    }
    fleet.cluster.advance(20 * SECOND);
}

#[test]
fn a_loss_is_refused_if_it_names_no_member_or_the_others_have_every_row() {
    let mut fleet = Fleet::filled(central(3));
    let ids = fleet.disk_ids(0);
    fleet.cluster.kill(2);
    assert_fails(accept_loss(&fleet, 0, &[]), Refused, "name the disks");
    assert_fails(accept_loss(&fleet, 0, &["node-2".to_owned()]), Refused, "is not a disk id");
    assert_fails(accept_loss(&fleet, 0, &["0".to_owned()]), Refused, "no member has the disk");
    assert_fails(accept_loss(&fleet, 0, &ids[2..]), Refused, "the other members have every row");
    assert_eq!(fleet.disk_ids(0), ids);
}

#[test]
fn the_loss_of_all_disks_can_be_accepted_while_a_node_remembers_the_layout() {
    let mut fleet = Fleet::start(in_production(with_gateway(central(4), 3)));
    fleet.cluster.run(fleet.rows(3).found(ShardSizes::default())).unwrap();
    fleet.put(3, &Fleet::data()).unwrap();
    let ids = fleet.disk_ids(0);
    lose_disks(&mut fleet, &[0, 1, 2]);
    assert_fails(fleet.get(3, "row-0"), Unavailable, "it has another disk");
    assert_fails(fleet.cluster.run(fleet.rows(0).found(ShardSizes::default())), Unavailable, "rows accept-loss");

    accept_loss(&fleet, 3, &ids).unwrap();
    assert_eq!(fleet.all(3), []);
    fleet.put(3, &Fleet::data()).unwrap();
    fleet.settle();
    fleet.wait_for_copies(&Fleet::data());
}

#[test]
fn a_barred_disk_returns_as_a_new_member() {
    let mut fleet = Fleet::filled(central(3));
    let ids = fleet.disk_ids(0);
    let barred = fleet.disk(2);
    lose_disks(&mut fleet, &[1, 2]);
    accept_loss(&fleet, 0, &ids[1..]).unwrap();
    let newer = TestRow::new("row-0", 2);
    fleet.put(0, std::slice::from_ref(&newer)).unwrap();
    fleet.settle();

    fleet.replace_disk(2, barred);
    assert_eq!(fleet.get(2, "row-0"), Ok(Some(newer.clone())));
    fleet.settle();
    assert!(!fleet.disk_ids(0).contains(&ids[2]));
    assert_eq!(fleet.copies(&newer), 3);
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn requests_fail_after_the_loss_of_two_disks_until_it_is_accepted() {
        for builder in both_stores(3) {
            let mut fleet = Fleet::filled(builder);
            let ids = fleet.disk_ids(0);
            lose_disks(&mut fleet, &[1, 2]);
            assert_fails(fleet.get(0, "row-0"), Unavailable, "node-1");
            assert!(fleet.cluster.node(1).ready().is_err());
            let status = fleet.status(1);
            assert_eq!(status.health, RowsHealth::Failing);
            assert_contains(status.summary, "annulus rows accept-loss");

            assert_fails(accept_loss(&fleet, 0, &ids), Refused, "responds");
            assert_fails(accept_loss(&fleet, 0, &ids[2..]), Refused, "missing too");
            accept_loss(&fleet, 0, &ids[1..]).unwrap();
            assert_eq!(fleet.all(1), Fleet::data());
            fleet.settle();
            fleet.wait_for_copies(&Fleet::data());
        }
    }
}
