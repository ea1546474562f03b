//! Failing disks, unreadable rows and crashing actors.

use annulus::Fault;
use annulus::config::ReadyWithoutSeeds;
use annulus::rows::RowsErrorKind::{BadRow, Unavailable};
use annulus::rows::{RowKey, RowsHealth, ShardSizes};
use annulus::testing::{Cluster, RING};
use annulus_testkit::rows::{DiskState, MemoryDisk, TestRow};

use super::fleet::{Fleet, NAME, SECOND, TENANT, assert_contains, assert_fails, both_stores, central, with_gateway};

#[test]
fn one_faulty_disk_fails_no_request_and_gets_its_rows_when_it_works_again() {
    for (state, cause) in [(DiskState::Failing, "input/output error"), (DiskState::Hanging, "has not returned")] {
        let fleet = Fleet::filled(central(3));
        fleet.disk(1).set_state(state);
        let rows = [TestRow::new("alice", 1)];
        fleet.put(1, &rows).unwrap();
        assert_eq!(fleet.get(1, "alice"), Ok(Some(TestRow::new("alice", 1))));
        let status = fleet.wait_for(0, |status| status.summary.contains(cause));
        assert_eq!(status.health, RowsHealth::Degraded);
        assert_eq!(fleet.copies(&rows[0]), 2);

        fleet.disk(1).set_state(DiskState::Working);
        fleet.wait_for_copies(&rows);
        fleet.settle();
    }
}

#[test]
fn two_faulty_disks_fail_a_request_with_their_cause_or_at_its_deadline() {
    let fleet = Fleet::filled(central(3));
    let set_state = |state| [1, 2].into_iter().for_each(|number| fleet.disk(number).set_state(state));
    set_state(DiskState::Full);
    assert_fails(fleet.put(0, &[TestRow::new("alice", 1)]), Unavailable, "no space left on device");
    assert_eq!(fleet.get(0, "row-0"), Ok(Some(TestRow::new("row-0", 1))));
    let summary = fleet.wait_for(0, |status| status.health == RowsHealth::Failing).summary;
    assert!(summary.contains("keep their disks") && !summary.contains("accept-loss"), "{summary}");

    set_state(DiskState::Hanging);
    let shop = fleet.rows(0).with_timeout(2 * SECOND).tenant(TENANT);
    let began = fleet.cluster.elapsed();
    assert_fails(fleet.cluster.run(shop.get(RowKey::new("row-0"))), Unavailable, "node-1");
    assert_eq!((fleet.cluster.elapsed() - began).as_secs(), 2);
}

#[test]
fn a_row_that_one_replica_cannot_read_is_served_and_restored() {
    let fleet = Fleet::filled(central(3));
    assert!(fleet.disk(1).corrupt(TENANT, &RowKey::new("row-7")));
    assert_eq!(fleet.get(1, "row-7"), Ok(Some(TestRow::new("row-7", 1))));
    fleet.wait_for_copies(&Fleet::data());
    fleet.settle();
}

#[test]
fn a_row_that_two_replicas_cannot_read_fails_alone_until_it_is_written_again() {
    let fleet = Fleet::filled(central(3));
    assert!([1, 2].into_iter().all(|number| fleet.disk(number).corrupt(TENANT, &RowKey::new("row-7"))));
    assert_fails(fleet.get(0, "row-7"), BadRow, "its checksum is wrong");
    assert!(!fleet.get(0, "row-7").unwrap_err().is_invalid_request());
    let scanned = fleet.scan(0);
    assert_eq!((scanned.len(), scanned.iter().flatten().count()), (40, 39));
    assert_contains(fleet.wait_for(0, |status| status.health == RowsHealth::Degraded).summary, "row-7");

    fleet.put(0, &[TestRow::new("row-7", 2)]).unwrap();
    assert_eq!(fleet.get(0, "row-7"), Ok(Some(TestRow::new("row-7", 2))));
    fleet.settle();
}

#[test]
fn the_actor_restarts_with_its_state_and_fails_no_request() {
    let fleet = Fleet::filled(central(3));
    let before = fleet.status(0).members;
    let has_failed = || fleet.cluster.node(0).problems().iter().any(|one| one.code == "instance_actor_failed");
    assert!(!has_failed());
    for (version, fault) in [(2, Fault::Panic), (3, Fault::Stop)] {
        fleet.cluster.nodes().for_each(|node| node.drill(&format!("rows/{RING}/{NAME}"), fault).unwrap());
        fleet.put(0, &[TestRow::new("row-0", version)]).unwrap();
        fleet.cluster.advance(SECOND);
        assert!(has_failed());
        fleet.wait_for_copies(&[TestRow::new("row-0", version)]);
    }
    fleet.settle();
    assert_eq!(fleet.status(0).members, before);
    assert!(fleet.cluster.node(0).drill(&format!("rows/{RING}/other"), Fault::Stop).is_err());
}

#[test]
fn a_fleet_of_slow_stores_grows_and_never_looks_hung() {
    let slow = || {
        let disk = MemoryDisk::new();
        disk.set_time_per_row(15 * SECOND / 1000);
        disk
    };
    let rows = TestRow::many(900);
    let disks = [(); 3].map(|()| slow());
    disks.iter().for_each(|disk| disk.insert(TENANT, rows.clone()));
    let mut fleet = Fleet::on_disks(central(3), disks);
    fleet.cluster.run(fleet.rows(0).found(ShardSizes::default())).unwrap();

    fleet.add(slow());
    while (0..4).map(|number| fleet.disk(number).row_count()).sum::<usize>() != 3 * rows.len()
        || fleet.cluster.node(3).ready().is_err()
    {
        let status = fleet.status(0);
        assert!(!format!("{status:?}").contains("has not returned"), "{status:?}");
        assert!(fleet.cluster.elapsed() < 900 * SECOND, "{status:?}");
        fleet.cluster.advance(3 * SECOND);
    }
    assert!(rows.iter().all(|row| fleet.copies(row) == 3));
}

#[test]
fn a_roll_that_waits_for_readiness_may_empty_every_disk() {
    for builder in both_stores(3) {
        let mut fleet = Fleet::filled(builder);
        for number in 0..3 {
            fleet.replace_disk(number, MemoryDisk::new());
            fleet.cluster.until("the node is ready", || fleet.cluster.node(number).ready().is_ok());
            assert_eq!(fleet.disk(number).rows(TENANT), Fleet::data());
        }
        assert_eq!(fleet.all(0), Fleet::data());
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn an_empty_instance_or_a_gateway_that_is_cut_off_is_not_ready_and_reports_no_missing_layout() {
        for number in [2, 3] {
            let builder = with_gateway(Cluster::builder(4), 3);
            let ready = ReadyWithoutSeeds::Always;
            let mut fleet =
                Fleet::filled(builder.configure(move |_, config| config.memberlist.ready_without_seeds = ready));
            let others: Vec<usize> = (0..4).filter(|other| *other != number).collect();
            fleet.cluster.cut(&[number], &others);
            fleet.replace_disk(number, MemoryDisk::new());
            fleet.cluster.advance(60 * SECOND);
            assert_contains(format!("{:?}", fleet.cluster.node(number).ready()), "has not read the ring");
            assert_fails(fleet.get(number, "row-0"), Unavailable, "has not read the ring");

            fleet.cluster.heal();
            fleet.cluster.until("the node is ready", || fleet.cluster.node(number).ready().is_ok());
            assert_eq!(fleet.copies(&TestRow::new("row-0", 1)), 3);
            assert_eq!(fleet.all(number), Fleet::data());
        }
    }
}
