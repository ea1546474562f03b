//! Checks Cortex's placement and its state READONLY against results recorded from Cortex.

use std::sync::Arc;
use std::time::Duration;

use annulus::kv::Value;
use annulus::node::Health;
use annulus::ring::{
    Desc, InstanceState, Operation, Placement, Plan, PlannedChange, ReplicationSet, RingError, RingOptions, Snapshot,
};
use annulus::testing::{Cluster, RING};
use annulus_core::kv::CasAction;
use annulus_core::ring::Instance;
use serde::Deserialize;

const NOW: Duration = Duration::from_secs(1000);

fn read(name: &str) -> String {
    std::fs::read_to_string(annulus_testkit::root().join("tests/data/cortex").join(name)).unwrap()
}

/// A line of `lookups.jsonl`, whose README describes the fields.
#[derive(Debug, Deserialize)]
struct Recording {
    factor: usize,
    zone_aware: bool,
    instances: Vec<(String, String, InstanceState, i64, i64, Vec<u32>)>,
    get: Vec<(u32, [String; 4])>,
    all: [String; 4],
    shards: Vec<RecordedShard>,
}

#[derive(Debug, Deserialize)]
struct RecordedShard {
    tenant: String,
    size: usize,
    lookback: u64,
    members: String,
    key: u32,
    write: String,
    read_all: String,
}

fn recordings() -> Vec<Recording> {
    read("lookups.jsonl").lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

impl Recording {
    fn snapshot(&self, placement: Placement) -> Arc<Snapshot> {
        let mut desc = Desc::default();
        for (id, zone, state, timestamp, registered_timestamp, tokens) in self.instances.iter().cloned() {
            let addr = id.as_str().into();
            let zone = zone.into();
            let tokens = tokens.into();
            let one = Instance { addr, zone, state, timestamp, registered_timestamp, tokens, ..Instance::default() };
            desc.instances.insert(id.into(), one);
        }
        let options = RingOptions {
            replication_factor: self.factor,
            zone_awareness: self.zone_aware,
            placement,
            ..RingOptions::default()
        };
        // Start from an empty ring, as a node does.
        Arc::new(Snapshot::build(&Desc::default(), &options, NOW).with_health(&desc, NOW))
    }

    fn check_lookups(&self, ring: &Arc<Snapshot>) {
        for (key, expected) in &self.get {
            assert_eq!(&Operation::ALL.map(|op| result(ring.get(*key, op))), expected, "key {key} in {self:?}");
        }
        assert_eq!(Operation::ALL.map(|op| result(ring.get_all(op))), self.all, "{self:?}");
    }

    fn check_shards(&self, ring: &Arc<Snapshot>, applies: impl Fn(&RecordedShard) -> bool) {
        for one in self.shards.iter().filter(|one| applies(one)) {
            let shard = ring.shuffle_shard_with_lookback(&one.tenant, one.size, Duration::from_secs(one.lookback), NOW);
            assert_eq!(shard.ids().collect::<String>(), one.members, "{one:?} in {self:?}");
            assert_eq!(result(shard.get(one.key, Operation::Write)), one.write, "{one:?} in {self:?}");
            assert_eq!(result(shard.get_all(Operation::Read)), one.read_all, "{one:?} in {self:?}");
        }
    }
}

fn result(set: Result<ReplicationSet, RingError>) -> String {
    match set {
        Ok(set) => format!("{}/{}/{}", set.ids().collect::<String>(), set.max_errors(), set.max_unavailable_zones()),
        Err(error) => error.to_string(),
    }
}

#[test]
fn cortex_placement_matches_cortex() {
    for recording in recordings() {
        let ring = recording.snapshot(Placement::Cortex);
        recording.check_lookups(&ring);
        recording.check_shards(&ring, |_| true);
    }
}

#[test]
fn readonly_matches_cortex_under_the_default_placement() {
    let mut compared = 0;
    for recording in recordings() {
        let ring = recording.snapshot(Placement::Dskit);
        // Leave out the rings in which the placements differ for another reason.
        let states = [InstanceState::Active, InstanceState::READONLY];
        if ring.instances().iter().any(|one| one.tokens.is_empty() || !states.contains(&one.state))
            || (recording.zone_aware && ring.zones() < recording.factor)
        {
            continue;
        }
        recording.check_lookups(&ring);
        recording.check_shards(&ring, |shard| shard.size < ring.instances().len());
        compared += usize::from(ring.instances().iter().any(|one| one.state == InstanceState::READONLY));
    }
    assert!(compared >= 5, "only {compared} rings have a READONLY instance");
}

#[test]
fn owned_ranges_agree_with_lookups_under_cortex_placement() {
    for recording in recordings() {
        let ring = recording.snapshot(Placement::Cortex);
        for ((key, _), op) in recording.get.iter().zip([Operation::Write, Operation::Read]) {
            let Ok(set) = ring.get(*key, op) else { continue };
            for one in ring.instances().iter().filter(|one| ring.is_healthy(&one.id, op)) {
                let owns = ring.owned(&one.id, op).iter().any(|range| range.contains(*key));
                assert_eq!(owns, set.ids().any(|id| id == &*one.id), "{} and key {key} in {recording:?}", one.id);
            }
        }
    }
}

#[test]
fn recorded_fleet_with_a_readonly_ingester_serves_every_key() {
    #[derive(Deserialize)]
    struct Page {
        shards: Vec<Ingester>,
    }
    #[derive(Deserialize)]
    struct Ingester {
        id: String,
        state: InstanceState,
        tokens: Vec<u32>,
    }
    let mut desc = Desc::default();
    for Ingester { id, state, tokens } in serde_json::from_str::<Page>(&read("ring-with-readonly.json")).unwrap().shards
    {
        let one = Instance { state, tokens: tokens.into(), timestamp: 1000, ..Instance::default() };
        desc.instances.insert(id.into(), one);
    }
    for replication_factor in 1..=3 {
        let ring = Snapshot::build(&desc, &RingOptions { replication_factor, ..RingOptions::default() }, NOW);
        let shares = ring.availability();
        let state = ring.instance("cx3").unwrap().state;
        assert_eq!((shares.unwritable, shares.unreadable, ring.counts().writable), (0.0, 0.0, 2));
        assert_eq!((state, &*state.to_string()), (InstanceState::Unknown(5), "READONLY"));
        assert_eq!(serde_json::to_value(state).unwrap(), "UNKNOWN(5)", "released clients parse only this form");
        assert!(ring.is_healthy("cx3", Operation::Read) && !ring.is_healthy("cx3", Operation::Write));
    }
}

#[test]
fn two_zones_hold_three_replicas_and_tolerate_a_readonly_instance() {
    let cluster = Cluster::builder(4)
        .configure(|number, config| {
            config.node.zone = ["a", "b"][number % 2].to_owned();
            config.rings[0].zone_awareness_enabled = true;
            config.rings[0].placement = Placement::Cortex;
        })
        .start();
    let node = cluster.node(0);
    let ring = cluster.node(0).ring(RING).unwrap();
    cluster.until("the ring is healthy", || node.verdict().health == Health::Healthy);
    cluster.advance(Duration::from_secs(120));
    assert!(node.problems().is_empty(), "{:?}", node.problems());
    let set = ring.get(7, Operation::Write).unwrap();
    assert_eq!((set.ids().count(), set.max_errors()), (3, 1));

    let snapshot = ring.snapshot();
    let changes = [PlannedChange::Remove { id: "node-3".to_owned() }];
    let plan = Plan::of(snapshot.desc(), snapshot.options(), &changes).unwrap();
    assert_eq!(plan.instances.iter().map(|one| one.keys_after).collect::<Vec<_>>(), [1 << 32, 1 << 32, 1 << 32, 0]);

    let template = snapshot.desc().instances.get("node-0").unwrap();
    let readonly = Instance { state: InstanceState::READONLY, tokens: [8].into(), ..Instance::clone(template) };
    let add = Box::new(move |current: Option<&Value>| {
        let mut desc = current.unwrap().downcast_ref::<Desc>().unwrap().clone();
        desc.instances.insert("cx".into(), readonly.clone());
        CasAction::Write(Value::new(desc))
    });
    let key = format!("{}{}", node.config().kv.prefix, node.config().rings[0].key);
    cluster.run(node.store().cas(&key, add)).unwrap();
    cluster.until("the instance is in the ring", || ring.snapshot().instance("cx").is_some());
    let ids = |op| ring.get(7, op).unwrap().ids().map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(ids(Operation::Write), set.ids().collect::<Vec<_>>());
    assert_eq!(ids(Operation::Read)[0], "cx");
    let verdict = ring.verdict();
    assert_eq!(verdict.health, Health::Healthy);
    assert_eq!(verdict.summary, "cx is READONLY. Writes work, and would survive one failure.");
    assert!(node.metrics().contains(r#"ring_members{name="ring",state="READONLY"} 1"#), "{}", node.metrics());
}
