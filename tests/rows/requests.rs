//! Puts, gets and scans in a healthy fleet, and the rows that they refuse.

use std::collections::BTreeMap;
use std::slice::from_ref;
use std::time::UNIX_EPOCH;

use annulus::rows::RowsErrorKind::{BadRow, Refused};
use annulus::rows::{Replicated, Row, RowKey, RowStore as _, ShardSizes};
use annulus::testing::Cluster;
use annulus_testkit::rows::{MemoryDisk, TestRow};
use futures_util::{FutureExt as _, TryStreamExt as _};
use serde::{Deserialize, Serialize};

use super::fleet::{
    Fleet, NAME, SECOND, TENANT, assert_contains, assert_fails, both_stores, central, in_zones, included, sorted,
    with_gateway,
};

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
    assert!(fleet.put(0, &[large(MIB)]).unwrap_err().is_invalid_request());
    assert_eq!(fleet.all(1), []);

    fleet.put(0, &[large(MIB - 100)]).unwrap();
    assert!(fleet.get(1, "large") == Ok(Some(large(MIB - 100))));
}

#[test]
fn sizes_that_leave_no_room_for_two_layouts_are_refused_and_a_change_that_lacks_room_says_so() {
    let mut fleet = Fleet::filled(central(3));
    let resize = |fleet: &Fleet, bytes: usize| {
        let tenants = BTreeMap::from([("t".repeat(bytes), 3)]);
        fleet.cluster.run(fleet.rows(0).resize_shards(|sizes| sizes.tenants.clone_from(&tenants)))
    };
    let refusal = resize(&fleet, 2 * MIB).unwrap_err();
    assert_eq!((refusal.kind(), refusal.is_invalid_request()), (Refused, true));
    let needed: usize = refusal.to_string().split(' ').find_map(|word| word.parse().ok()).unwrap();

    // The largest sizes leave no room for another member.
    resize(&fleet, 2 * MIB - (needed - 4 * MIB) / 2 - 10).unwrap();
    fleet.add(MemoryDisk::new());
    let status = fleet.wait_for(0, |status| status.change.is_some());
    assert_contains(status.change.unwrap().obstacle.unwrap(), "more than the limit of 4194304");
    fleet.wait_for(3, |status| status.not_ready.as_ref().is_some_and(|reason| reason.contains("4194304")));

    resize(&fleet, 1).unwrap();
    fleet.settle();
    assert_eq!(fleet.members(0).len(), 4);
}

/// A later version of [`TestRow`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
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

#[test]
fn the_included_store_moves_a_field_that_it_does_not_know_and_refuses_to_drop_it() {
    let row = NewRow { name: "row-0".into(), version: 1, email: Some("a@example.com".into()) };
    let disks = Vec::from_iter(included(3));
    let store = |disk: &MemoryDisk| disk.volume().unwrap().store::<NewRow>();
    store(&disks[0]).merge(TENANT, vec![row.clone()]).now_or_never().unwrap().unwrap();
    let fleet = Fleet::on_disks(central(3), disks);
    fleet.cluster.run(fleet.rows(0).found(ShardSizes::default())).unwrap();
    fleet.settle();

    let refusal = fleet.put(0, &[TestRow::new("row-0", 2)]).unwrap_err();
    assert_contains(&refusal, "would drop");
    assert!(!refusal.is_invalid_request());
    for number in 0..3 {
        let stored = fleet.cluster.run(store(&fleet.disk(number)).scan(TENANT, &RowKey::default(), 9));
        assert_eq!(stored.unwrap(), [Ok(row.clone())]);
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn an_expired_row_is_hidden_at_once_and_removed_later_although_an_instance_is_down() {
        let mut fleet = Fleet::on_disks(central(3), included(1));
        fleet.settle();
        let session = TestRow::new("session", 1).expiring(UNIX_EPOCH + fleet.cluster.node(0).now().unix + 5 * SECOND);
        let lasting = TestRow::new("lasting", 1);
        fleet.put(0, &[session.clone(), lasting.clone()]).unwrap();
        assert_eq!(fleet.get(1, "session"), Ok(Some(session.clone())));

        fleet.cluster.kill(2);
        fleet.cluster.advance(5 * SECOND);
        assert_eq!(fleet.get(1, "session"), Ok(None));
        assert_eq!(fleet.all(1), from_ref(&lasting));
        fleet.cluster.until("the row is removed", || fleet.copies(&session) == 0);
        assert_eq!(fleet.copies(&lasting), 2);
    }
}
