//! Makes the planned copies in a model of a replicated service, and checks where its rows end up.

#![allow(clippy::unwrap_used)]

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::ring::RingOptions;
use crate::test_support::seeds::seeds;

const NOW: i64 = 1000;
const TENANTS: [&str; 4] = ["a", "b", "c", "d"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Row {
    tenant: &'static str,
    key: u32,
}

struct Fleet {
    rng: SmallRng,
    ring: Arc<Snapshot>,
    size: usize,
    started: usize,
    rows: BTreeMap<Arc<str>, BTreeSet<Row>>,
    written: Vec<Row>,
}

impl Fleet {
    /// Starts nine instances in three zones.
    fn new(seed: u64, options: &RingOptions, size: usize) -> Self {
        let ring = Arc::new(Snapshot::build(&Desc::default(), options, Duration::from_secs(NOW as u64)));
        let rng = SmallRng::seed_from_u64(seed);
        let mut fleet = Self { rng, ring, size, started: 0, rows: BTreeMap::new(), written: Vec::new() };
        (0..9).for_each(|number| fleet.join(&format!("zone-{}", number % 3)));
        fleet
    }

    /// Writes rows to a bare majority of their replicas.
    fn write(&mut self) {
        for tenant in TENANTS.repeat(5) {
            let row = Row { tenant, key: self.rng.random() };
            let shard = self.ring.shuffle_shard(tenant, self.size);
            let Ok(replicas) = shard.get(row.key, Operation::Write) else { continue };
            for id in replicas.ids().skip(replicas.max_errors()) {
                self.rows.entry(id.into()).or_default().insert(row);
            }
            self.written.push(row);
        }
    }

    fn copy(&mut self, plan: &TransferPlan, is_settled: bool) {
        for tenant in TENANTS {
            for transfer in plan.transfers(tenant, self.size, is_settled) {
                assert_ne!(transfer.from.id, transfer.to.id);
                let mut rows = self.rows.get(&transfer.from.id).cloned().unwrap_or_default();
                rows.retain(|row| row.tenant == tenant && transfer.ranges.iter().any(|range| range.contains(row.key)));
                self.rows.entry(transfer.to.id).or_default().extend(rows);
            }
        }
    }

    /// Changes the ring, and lets every ACTIVE instance follow.
    fn edit(&mut self, edit: impl FnOnce(&mut Desc)) {
        let before = self.ring.clone();
        self.ring = edited(&before, edit);
        self.follow(&before, true);
    }

    fn follow(&mut self, before: &Arc<Snapshot>, is_settled: bool) {
        let ring = self.ring.clone();
        for one in ring.instances().iter().filter(|one| one.state == InstanceState::Active) {
            self.copy(&TransferPlan::following(before.clone(), ring.clone(), &one.id), is_settled);
        }
    }

    fn set(&mut self, id: &str, entry: Instance) {
        self.edit(|ring| _ = ring.instances.insert(id.into(), entry));
    }

    fn entry(&self, id: &str) -> Instance {
        Instance::clone(self.ring.desc().instances.get(id).unwrap())
    }

    fn join(&mut self, zone: &str) {
        self.started += 1;
        let id = format!("n{}", self.started);
        let tokens: BTreeSet<u32> = (0..4).map(|_| self.rng.random()).collect();
        let tokens = tokens.into_iter().collect();
        let state = InstanceState::Joining;
        let entry = Instance { zone: zone.into(), tokens, state, timestamp: NOW, ..Instance::default() };
        self.set(&id, entry.clone());
        self.copy(&TransferPlan::joining(self.ring.clone(), &id, &entry), false);
        if self.started > 9 {
            self.write();
        }
        self.set(&id, Instance { state: InstanceState::Active, ..entry });
    }

    fn leave(&mut self, id: &str) {
        let entry = Instance { state: InstanceState::Leaving, ..self.entry(id) };
        self.set(id, entry.clone());
        self.copy(&TransferPlan::leaving(self.ring.clone(), id, &entry), false);
        self.write();
        self.forget(id);
    }

    fn forget(&mut self, id: &str) {
        self.rows.remove(id);
        self.edit(|ring| _ = ring.instances.remove(id));
    }

    fn check(&self, step: &str) {
        for row in &self.written {
            let replicas = self.ring.shuffle_shard(row.tenant, self.size).get(row.key, Operation::Read).unwrap();
            let copies = replicas.ids().filter(|id| self.rows.get(*id).is_some_and(|rows| rows.contains(row))).count();
            assert!(copies > replicas.len() / 2, "{row:?} has {copies} copies after {step}");
        }
    }
}

#[test]
fn every_row_stays_on_a_majority_of_its_replicas() {
    for seed in seeds(0..3) {
        for (replication_factor, zone_awareness) in [(3, true), (3, false), (1, false)] {
            for size in [0, 3, 6] {
                let options = RingOptions { replication_factor, zone_awareness, ..RingOptions::default() };
                replace_instances(Fleet::new(seed, &options, size));
            }
        }
    }
}

fn replace_instances(mut fleet: Fleet) {
    let setup = format!("{:?}, size {}", fleet.ring.options(), fleet.size);
    for number in 1..=9 {
        let id = format!("n{number}");
        fleet.write();
        fleet.join(&fleet.entry(&id).zone);
        fleet.check(&format!("a join; {setup}"));
        match number % 3 {
            0 if fleet.ring.options().replication_factor > 1 => fleet.forget(&id),
            1 => {
                fleet.set(&id, Instance { read_only: true, ..fleet.entry(&id) });
                fleet.forget(&id);
            }
            _ => fleet.leave(&id),
        }
        fleet.check(&format!("the removal of {id}; {setup}"));
    }
    fleet.size = if fleet.size == 3 { 6 } else { 3 };
    fleet.follow(&fleet.ring.clone(), false);
    fleet.check(&format!("a change of the size; {setup}"));
}

#[test]
fn a_joining_instance_avoids_one_failed_zone_but_not_two() {
    let options = RingOptions { zone_awareness: true, ..RingOptions::default() };
    let mut fleet = Fleet::new(1, &options, 0);
    let entry = Instance { zone: "zone-0".into(), tokens: [7].into(), ..Instance::default() };
    let mut asks_the_dead_without = |zone: &str| {
        for one in fleet.ring.clone().instances().iter().filter(|one| *one.zone == *zone) {
            fleet.set(&one.id, Instance { timestamp: 1, ..fleet.entry(&one.id) });
        }
        let plan = TransferPlan::joining(fleet.ring.clone(), "new", &entry);
        let senders = plan.transfers("a", 0, false).into_iter().map(|transfer| transfer.from);
        let is_dead = |one: &RingInstance| !fleet.ring.is_healthy(&one.id, Operation::Read);
        [senders.collect(), plan.sources()].map(|asked| asked.iter().any(is_dead))
    };
    assert_eq!(asks_the_dead_without("zone-0"), [false, false]);
    assert_eq!(asks_the_dead_without("zone-1"), [true, true]);
}

fn in_three_zones(size: usize) -> Fleet {
    Fleet::new(1, &RingOptions { zone_awareness: true, ..RingOptions::default() }, size)
}

#[test]
fn a_joining_instance_does_not_depend_on_its_own_zone() {
    let fleet = in_three_zones(0);
    let entry = Instance { zone: "zone-0".into(), tokens: [7, 1 << 31].into(), ..Instance::default() };
    let plan = TransferPlan::joining(fleet.ring, "new", &entry);
    let senders = plan.transfers("a", 0, false).into_iter().map(|transfer| transfer.from);
    for asked in [senders.collect(), plan.sources()] {
        let zones: BTreeSet<&str> = asked.iter().map(|one| &*one.zone).collect();
        assert_eq!(zones, BTreeSet::from(["zone-1", "zone-2"]));
    }
}

#[test]
fn only_an_instance_that_stays_sends_to_a_leaving_one() {
    let mut fleet = in_three_zones(3);
    let shard = fleet.ring.shuffle_shard("a", 3);
    let replica = shard.instances().next().unwrap().clone();
    let sender = fleet.ring.instances().iter().find(|one| one.zone == replica.zone && one.id != replica.id);
    let sender = sender.unwrap().id.clone();
    let mut receivers_after_leave_of = |id: &str| {
        fleet.set(id, Instance { state: InstanceState::Leaving, ..fleet.entry(id) });
        let plan = TransferPlan::following(fleet.ring.clone(), fleet.ring.clone(), &sender);
        Vec::from_iter(plan.transfers("a", 3, false).into_iter().map(|transfer| transfer.to.id))
    };
    assert_eq!(receivers_after_leave_of(&replica.id), std::slice::from_ref(&replica.id));
    assert!(receivers_after_leave_of(&sender).is_empty());
}

#[test]
fn the_first_instance_of_an_emptied_zone_fetches_rows_that_have_not_moved_yet() {
    let mut fleet = in_three_zones(3);
    fleet.write();
    // The shards grow in the other zones, but nothing is sent to their new members before the join.
    let lost = ["n1", "n4", "n7"];
    fleet.rows.retain(|id, _| !lost.contains(&&**id));
    fleet.ring = edited(&fleet.ring, |ring| {
        for id in lost {
            ring.instances.remove(id);
        }
    });
    fleet.join("zone-0");
    fleet.check("the replacement of a zone");
}
