//! Tests when application values are repaired, with two cores on the same fake stores.

use super::super::*;
use super::fixtures::task;
use super::rules::Harness;
use super::stores::Stores;
use super::world::{millis, mirror, secs, to};
use crate::clock::Now;
use crate::kv::StoreName;
use crate::kv::{LwwSet, StoreError, Value};

struct Pair {
    nodes: [Harness; 2],
    stores: Stores,
    start: Now,
}

fn node(own: &str, now: Now) -> Harness {
    let own = own.to_owned();
    let prefixes = vec!["k".to_owned()];
    let record_key = Some("record".into());
    let config = MultiConfig { secondary: StoreName::ETCD, own, prefixes, record_key, ..MultiConfig::default() };
    let mut node = Harness::comparing(config, now);
    node.runtime(mirror(true));
    node
}

impl Pair {
    /// Starts two mirroring nodes, which copy the key `k` with the entries `x` and `y`.
    fn new() -> Self {
        let start = Now::read();
        let mut pair = Self { nodes: ["a", "b"].map(|own| node(own, start)), stores: Stores::default(), start };
        pair.put(Side::A, "k", "xy");
        pair.run(60);
        assert_eq!((pair.entries("k"), pair.objection()), ("xy/xy".to_owned(), None));
        pair
    }

    /// Changes one store without mirroring or tombstones. Each letter is an entry.
    fn put(&mut self, side: Side, key: &str, entries: &str) {
        let mut set = LwwSet::new();
        entries.chars().for_each(|name| set.insert(self.start, name.to_string()));
        self.stores.put(side, key, &Value::new(set));
    }

    fn entries(&self, key: &str) -> String {
        self.stores
            .sides
            .each_ref()
            .map(|store| store.get(key).map(Value::content).unwrap_or_default().concat())
            .join("/")
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..4 * seconds {
            for node in &mut self.nodes {
                self.stores.work(node);
                node.wait(millis(250));
                self.stores.work(node);
            }
        }
    }

    fn restart(&mut self) {
        let now = self.nodes[0].now;
        self.nodes = ["c", "d"].map(|own| node(own, now));
    }

    fn objection(&self) -> Option<Objection> {
        let Harness { core, now, .. } = &self.nodes[0];
        core.gates(*now).into_iter().find(|gate| gate.name == "parity").unwrap().objection
    }

    #[track_caller]
    fn assert_undecided(&mut self, entries: &str) {
        self.run(120);
        assert_eq!(self.entries("k"), entries);
        let objection = self.objection();
        assert!(
            matches!(&objection, Some(Objection::ValuesDiffer { such_as, repairing: false, .. }) if such_as == "k"),
            "{objection:?}"
        );
    }
}

#[test]
fn before_a_flip_the_copy_is_made_equal_even_after_all_nodes_restart() {
    let mut pair = Pair::new();
    pair.put(Side::A, "k", "yz");
    pair.restart();
    pair.run(60);
    assert_eq!((pair.entries("k"), pair.objection()), ("yz/yz".to_owned(), None));
}

#[test]
fn a_key_that_the_migration_did_not_copy_is_left_alone() {
    let mut pair = Pair::new();
    pair.put(Side::B, "k2", "f");
    pair.run(120);
    assert_eq!(pair.entries("k2"), "/f");
    assert!(matches!(pair.objection(), Some(Objection::ExtraKeys { keys: 1, .. })));
}

#[test]
fn nothing_is_removed_beside_a_member_that_cannot_report() {
    let mut pair = Pair::new();
    for node in &mut pair.nodes {
        node.input(Input::Members(vec![Peer { name: "mimir".into(), ip: None, kind: PeerKind::Foreign }]));
    }
    pair.put(Side::A, "k", "y");
    pair.assert_undecided("y/xy");
}

#[test]
fn a_flip_stops_repair_until_all_nodes_are_back_and_the_stores_are_equal() {
    let mut pair = Pair::new();
    pair.nodes[1].runtime(to(StoreName::ETCD));
    pair.put(Side::B, "k", "yz");
    pair.assert_undecided("xy/yz");
    pair.nodes[1].commit_flip(StoreName::CONSUL);
    pair.assert_undecided("xy/yz");
    pair.restart();
    pair.assert_undecided("xy/yz");
    let is_verified = |pair: &Pair| pair.nodes[0].core.status(pair.nodes[0].now).backfill.verified;
    assert!(!is_verified(&pair));
    pair.put(Side::A, "k", "yz");
    pair.run(60);
    assert!(is_verified(&pair));
    pair.put(Side::A, "k", "z");
    pair.run(60);
    assert_eq!(pair.entries("k"), "z/z");
}

#[test]
fn a_delete_that_another_node_has_queued_is_reported_only_after_that_node_has_died() {
    let mut pair = Pair::new();
    pair.nodes.iter_mut().for_each(|node| node.runtime(to(StoreName::ETCD)));
    pair.run(30);
    let Pair { nodes: [reader, deleter], stores, .. } = &mut pair;
    let is_reported =
        |node: &Harness| node.core.problems(node.now).iter().any(|one| one.code == MigrationFault::OnlyInOtherStore);

    deleter.input(Input::Op { id: OpId(1), key: "k".into(), kind: OpKind::Delete });
    stores[Side::B].remove("k");
    deleter.input(Input::OpDone { id: OpId(1), side: Side::B, result: Ok(OpEffect::Deleted) });
    for _ in 0..200 {
        let mut tasks = deleter.tasks();
        while let Some((id, side, asked)) = tasks.pop() {
            let result = match asked {
                Task::Delete { .. } => Err(StoreError::unavailable(StoreName::CONSUL, "429 Too Many Requests")),
                asked => Ok(stores.answer(side, &asked, deleter.now)),
            };
            deleter.task_done(id, result);
            tasks.extend(deleter.out.iter().filter_map(task));
        }
        deleter.wait(secs(1));
        reader.wait(secs(1));
        stores.work(reader);
        assert!(!is_reported(reader));
    }
    assert!(super::fixtures::closed(reader).contains(&"parity".into()));

    for _ in 0..100 {
        reader.wait(secs(1));
        stores.work(reader);
    }
    assert!(is_reported(reader));
}

#[test]
fn a_restore_of_the_primary_stops_repair_even_if_no_node_saw_it() {
    for restarts in [false, true] {
        let mut pair = Pair::new();
        let snapshot = pair.stores[Side::A].clone();
        pair.put(Side::A, "k", "yz");
        pair.put(Side::B, "k", "yz");
        pair.run(10);
        pair.stores[Side::A] = snapshot;
        if restarts {
            pair.restart();
        }
        pair.run(5);
        assert!(pair.objection().is_some(), "the gate is still open");
        pair.assert_undecided("xy/yz");
    }
}

#[test]
fn a_node_that_starts_skips_the_gates_only_if_another_has_flipped() {
    for (fleet, expected) in [(StoreName::CONSUL, Side::A), (StoreName::ETCD, Side::B)] {
        let mut pair = Pair::new();
        pair.nodes[0].runtime(to(fleet));
        pair.put(Side::B, "k2", "f");
        pair.run(5);
        let config = MultiConfig { wait_for_runtime: true, ..pair.nodes[1].core.shared.config.clone() };
        pair.nodes[1] = Harness::comparing(config, pair.nodes[0].now);
        pair.nodes[1].runtime(RuntimeMulti { primary: Some(StoreName::ETCD), mirror_enabled: Some(true) });
        pair.run(60);
        assert_eq!((pair.nodes[1].view().primary, pair.nodes[1].view().waiting_for_runtime), (expected, false));
    }
}

#[test]
fn a_restart_on_the_other_store_counts_as_a_flip() {
    let mut pair = Pair::new();
    pair.nodes[1].runtime(to(StoreName::ETCD));
    pair.run(10);
    let before = pair.nodes[0].core.shared.durable.record.stops();
    pair.nodes[1] = node("b", pair.nodes[0].now);
    pair.run(10);
    assert!(pair.nodes[0].core.shared.durable.record.stops() > before, "an earlier sweep could resume repair");
}

#[test]
fn a_node_that_restarts_with_an_earlier_clock_replaces_its_report() {
    let mut pair = Pair::new();
    let earlier = Now { unix: pair.start.unix - secs(60), ..pair.nodes[0].now };
    pair.nodes[1] = node("b", earlier);
    pair.run(1);
    for side in [Side::A, Side::B] {
        let record = pair.stores[side]["record"].downcast_ref::<Record>().unwrap();
        assert!(record.nodes["b"].since < pair.start.unix_millis(), "{side:?}: {record:?}");
    }
}

#[test]
fn an_old_store_that_is_wiped_after_the_flip_is_refilled() {
    let mut pair = Pair::new();
    pair.nodes.iter_mut().for_each(|node| node.runtime(to(StoreName::ETCD)));
    pair.run(30);
    pair.stores[Side::A].clear();
    pair.run(60);
    assert_eq!((pair.entries("k"), pair.objection()), ("xy/xy".to_owned(), None));
}

#[test]
fn records_obey_the_merge_laws_and_reports_of_departed_nodes_expire() {
    let record = |pair: &Pair| pair.stores[Side::A]["record"].downcast_ref::<Record>().unwrap().clone();
    let mut pair = Pair::new();
    let mut other = Pair::new();
    let first = record(&pair);
    pair.restart();
    pair.run(5000);
    other.nodes[0].runtime(to(StoreName::ETCD));
    other.run(10);
    crate::kv::laws::check(&[first, record(&pair), record(&other)], pair.start).unwrap();
    assert!(pair.entries("record").contains("nodes/c") && !pair.entries("record").contains("nodes/a"));
}

#[test]
fn a_node_that_left_flipped_may_return_to_the_old_store_without_stopping_repair() {
    let mut pair = Pair::new();
    pair.nodes[1].runtime(to(StoreName::ETCD));
    pair.run(10);
    pair.nodes[1].input(Input::Shutdown { drain: millis(5000) });
    pair.run(120);

    pair.put(Side::A, "k", "yz");
    pair.nodes[1] = node("b", pair.nodes[0].now);
    pair.run(120);
    assert_eq!(pair.entries("k"), "yz/yz");
}

#[test]
fn a_fleet_that_leaves_and_is_replaced_on_the_other_store_has_flipped() {
    let mut pair = Pair::new();
    pair.nodes.iter_mut().for_each(|node| node.input(Input::Shutdown { drain: millis(5000) }));
    pair.run(10);

    pair.put(Side::B, "k", "xyz");
    let config = MultiConfig { own: "c".into(), wait_for_runtime: true, ..pair.nodes[0].core.shared.config.clone() };
    pair.nodes[0] = Harness::comparing(config, pair.nodes[0].now);
    pair.nodes[0].core.set_guided(true);
    pair.nodes[0].runtime(RuntimeMulti { primary: Some(StoreName::ETCD), mirror_enabled: Some(true) });
    pair.assert_undecided("xy/xyz");
}
