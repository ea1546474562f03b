//! Puts, gets and scans in a healthy fleet, and the rows that they refuse.

use std::slice::from_ref;
use std::time::UNIX_EPOCH;

use annulus::rows::RowsErrorKind::BadRow;
use annulus::rows::{Replicated, Row, RowKey, ShardSizes};
use annulus::testing::Cluster;
use annulus_testkit::rows::{MemoryDisk, TestRow};
use futures_util::TryStreamExt as _;
use serde::{Deserialize, Serialize};

use super::fleet::{Fleet, NAME, SECOND, TENANT, assert_fails, both_stores, central, in_zones, sorted, with_gateway};

const MIB: usize = 1 << 20;

#[test]
fn every_node_reads_the_merged_versions_of_a_row() {
    for builder in both_stores(5) {
        let fleet = Fleet::start(with_gateway(builder, 4));
        fleet.put(4, &[TestRow::new("alice", 1)]).unwrap();
        fleet.put(1, &[TestRow::new("alice", 3)]).unwrap();
        fleet.put(2, &[TestRow::new("alice", 2)]).unwrap();
        for number in 0..5 {
            assert_eq!(fleet.get(number, "alice"), Ok(Some(TestRow::new("alice", 3))));
            assert_eq!(fleet.get(number, "bob"), Ok(None));
        }
        assert_eq!(fleet.cluster.run(fleet.rows(0).tenant("other").get(RowKey::new("alice"))), Ok(None));
        fleet.wait_for_copies(&[TestRow::new("alice", 3)]);
        assert_eq!(fleet.disk(4).row_count(), 0);
    }
}

#[test]
fn a_scan_returns_all_pages_in_order_and_a_group_by_name() {
    let fleet = Fleet::start(central(4));
    let line = |group: &str, number: usize| TestRow::new(format!("{number:03}"), 1).in_group(group);
    let lines: Vec<_> = (0..300).map(|number| line("web", number)).collect();
    let rows = [TestRow::many(100), lines.clone(), vec![line("web2", 0), TestRow::new("web", 1)]].concat();
    fleet.put(0, &rows).unwrap();

    assert_eq!(fleet.all(1), sorted(rows));
    let shop = fleet.rows(2).tenant(TENANT);
    assert_eq!(fleet.cluster.run(shop.scan_group("web").try_collect::<Vec<_>>()), Ok(lines));
    assert_eq!(fleet.cluster.run(shop.scan_group("db").try_collect::<Vec<_>>()), Ok(Vec::new()));
}

#[test]
fn handles_and_their_futures_can_move_to_other_threads() {
    fn shared(_: &(impl Send + Sync + 'static)) {}
    fn owned(_: impl Send + 'static) {}
    fn sent(_: impl Send) {}

    let rows = Fleet::start(central(1)).rows(0);
    let shop = rows.tenant(TENANT);
    shared(&rows);
    shared(&shop);
    owned(shop.put(&[]));
    owned(shop.get(RowKey::default()));
    owned(shop.scan());
    sent(rows.found(ShardSizes::default()));
    sent(rows.resize_shards(|_| {}));
    sent(rows.accept_loss(&[]));
    sent(rows.status());
}

#[test]
fn a_resize_moves_a_tenant_onto_its_shard() {
    let fleet = Fleet::filled(in_zones(central(6)));
    let used_disks = || (0..6).filter(|number| fleet.disk(*number).row_count() > 0).count();
    assert_eq!(used_disks(), 6);

    fleet.cluster.run(fleet.rows(0).resize_shards(|sizes| sizes.default = 3)).unwrap();
    assert_eq!(fleet.status(5).shard_sizes.default, 3);
    assert_eq!(fleet.all(5), Fleet::data());
    fleet.cluster.until("the other disks are empty", || used_disks() == 3);
    fleet.wait_for_copies(&Fleet::data());
}

#[test]
fn an_oversized_row_key_or_tenant_is_refused_and_nothing_is_written() {
    let fleet = Fleet::start(central(3));
    let small = TestRow::new("small", 1);
    let large = |bytes| TestRow::new("large", 1).padded(bytes);
    assert_fails(fleet.put(0, &[small.clone(), large(MIB)]), BadRow, "more than the limit of 1048576");
    assert_fails(fleet.put(0, &[small.clone(), TestRow::new("k".repeat(1025), 1)]), BadRow, "1,024 bytes");
    assert_fails(fleet.cluster.run(fleet.rows(0).tenant("t".repeat(1025)).put(&[small])), BadRow, "1,024 bytes");
    assert_eq!(fleet.all(1), []);

    fleet.put(0, &[large(MIB - 100)]).unwrap();
    assert!(fleet.get(1, "large") == Ok(Some(large(MIB - 100))));
}

#[test]
fn a_stored_row_is_read_and_copied_up_to_four_mebibytes_and_harms_no_other_beyond() {
    let mut fleet = Fleet::filled(central(3));
    // A merge can leave such rows on the disks.
    let grown = |bytes| TestRow::new("grown", bytes as u64).padded(bytes);
    (0..3).for_each(|number| fleet.disk(number).insert(TENANT, [grown(2 * MIB)]));
    assert!(fleet.get(0, "grown") == Ok(Some(grown(2 * MIB))));
    fleet.replace_disk(2, MemoryDisk::new());
    fleet.settle();
    assert_eq!(fleet.copies(&grown(2 * MIB)), 3);

    (0..3).for_each(|number| fleet.disk(number).insert(TENANT, [grown(4 * MIB)]));
    assert_fails(fleet.get(0, "grown").map(drop), BadRow, "more than the limit of 4194304");
    assert_eq!(fleet.scan(0).into_iter().flatten().collect::<Vec<_>>(), Fleet::data());
}

/// A later version of [`TestRow`].
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct NewRow {
    name: String,
    version: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    email: Option<String>,
}

impl Row for NewRow {
    fn key(&self) -> RowKey {
        RowKey::new(&self.name)
    }

    fn merge(&mut self, other: Self) {
        if (other.version, &other.email) > (self.version, &self.email) {
            *self = other;
        }
    }
}

#[test]
fn old_instances_accept_a_new_row_type_unless_they_would_drop_a_field() {
    let fleet = Fleet::filled(with_gateway(Cluster::builder(4), 3));
    let builder = Replicated::<NewRow>::builder(&fleet.ring(3), NAME);
    let shop = fleet.cluster.run(async { builder.start_gateway() }).unwrap().tenant(TENANT);
    let row = |version, email: Option<&str>| NewRow { name: "row-0".into(), version, email: email.map(Into::into) };
    assert_eq!(fleet.cluster.run(shop.get(RowKey::new("row-0"))), Ok(Some(row(1, None))));

    fleet.cluster.run(shop.put(&[row(2, None)])).unwrap();
    assert_fails(fleet.cluster.run(shop.put(&[row(3, Some("a@example.com"))])), BadRow, "would drop");
    assert_eq!(fleet.get(0, "row-0"), Ok(Some(TestRow::new("row-0", 2))));
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn an_expired_row_is_hidden_at_once_and_removed_later() {
        let fleet = Fleet::start(central(3));
        fleet.settle();
        let session = TestRow::new("session", 1).expiring(UNIX_EPOCH + fleet.cluster.node(0).now().unix + 5 * SECOND);
        let lasting = TestRow::new("lasting", 1);
        fleet.put(0, &[session.clone(), lasting.clone()]).unwrap();
        assert_eq!(fleet.get(1, "session"), Ok(Some(session.clone())));

        fleet.cluster.advance(5 * SECOND);
        assert_eq!(fleet.get(1, "session"), Ok(None));
        assert_eq!(fleet.all(1), from_ref(&lasting));
        fleet.cluster.until("the row is removed", || fleet.copies(&session) == 0);
        assert_eq!(fleet.copies(&lasting), 3);
    }
}
