//! Tests the gates that depend on observing other nodes, and the fleet-wide verdict on whether a flip is safe.

use super::super::*;
use super::fixtures::{report, task};
use super::rules::Harness;
use super::stores::Stores;
use super::world::{mirror, secs, to};
use crate::clock::Now;
use crate::kv::{StoreError, StoreName, Value};
use crate::migration::MigrationFault;
use crate::ring::{Desc, Instance, InstanceState};
use crate::swim::Mirroring;

const ON: PeerKind = PeerKind::Reports(Mirroring::On);

/// The seconds until the stores have been compared again after a change of the fleet.
const COMPARISON: u64 = 2;

/// Returns gossip members with these names, each of which reports that its mirror is on.
pub(crate) fn mirroring_peers(names: impl IntoIterator<Item = impl Into<String>>) -> Vec<Peer> {
    names.into_iter().map(|name| Peer { name: name.into(), ip: None, kind: ON }).collect()
}

/// One node that watches a ring of the instances `a`, `b` and `c`, which write a heartbeat every five seconds.
struct Scenario {
    bench: Harness,
    stores: Stores,
    /// The instances that write to the primary, and those that write to the secondary.
    writers: [Vec<&'static str>; 2],
    second: u64,
    /// The number of reads of side B.
    reads: usize,
    /// Whether requests to side B fail.
    is_down: bool,
}

impl Scenario {
    fn new(config: MultiConfig) -> Self {
        let bench = Harness::comparing(config, Now::read());
        let all = vec!["a", "b", "c"];
        let mut scenario = Self {
            bench,
            stores: Stores::default(),
            writers: [all.clone(), Vec::new()],
            second: 0,
            reads: 0,
            is_down: false,
        };
        scenario.set_kind_of_c(Some(ON));
        scenario.run(5);
        scenario.bench.runtime(mirror(true));
        scenario.stores.work(&mut scenario.bench);
        scenario.writers[1] = all;
        scenario
    }

    fn input(&mut self, input: Input) {
        self.bench.input(input);
        self.work();
    }

    fn work(&mut self) {
        if self.is_down {
            return self.work_without_side_b();
        }
        let is_read = |output: &&Output| matches!(output, Output::Task { side: Side::B, task: Task::Get { .. }, .. });
        self.reads += self.stores.work(&mut self.bench).iter().filter(is_read).count();
    }

    fn work_without_side_b(&mut self) {
        let mut tasks: Vec<_> = self.bench.out.iter().filter_map(task).collect();
        while let Some((id, side, request)) = tasks.pop() {
            let result = match side {
                Side::A => Ok(self.stores.answer(side, &request, self.bench.now)),
                Side::B => Err(StoreError::Unavailable { store: StoreName::ETCD, reason: "down".into() }),
            };
            self.bench.task_done(id, result);
            tasks.extend(self.bench.out.iter().filter_map(task));
        }
    }

    /// Sets the gossip members to `a`, `b` and `reader`. If `kind` is set, also adds a member of that kind for instance
    /// `c`.
    fn set_kind_of_c(&mut self, kind: Option<PeerKind>) {
        let mut peers = mirroring_peers(["a", "b", "reader"]);
        peers.extend(kind.map(|kind| Peer { name: "c-0badf00d".into(), ip: None, kind }));
        self.input(Input::Members(peers));
    }

    fn write(&mut self, side: Side, id: &str, state: InstanceState) {
        let stored = self.stores[side].get("ring").and_then(|value| value.downcast_ref::<Desc>());
        let mut ring = stored.cloned().unwrap_or_default();
        let number = id.as_bytes()[0];
        let instance = Instance {
            addr: format!("10.0.0.{number}:1").into(),
            timestamp: self.bench.now.unix_secs(),
            registered_timestamp: 1,
            state,
            tokens: [u32::from(number) << 24].into(),
            ..Instance::default()
        };
        ring.instances.insert(id.into(), instance);
        self.stores.put(side, "ring", &Value::new(ring));
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.second += 1;
            self.bench.now = self.bench.now + secs(1);
            if self.second.is_multiple_of(5) {
                for side in [Side::A, Side::B] {
                    for id in self.writers[side.index()].clone() {
                        self.write(side, id, InstanceState::Active);
                    }
                }
                let side = self.bench.view().primary;
                let value = self.stores[side].get("ring").cloned();
                self.input(Input::Delivered { key: "ring".into(), side, value });
            }
            self.input(Input::Tick);
        }
    }

    fn gates(&self) -> Vec<Gate> {
        self.bench.core.gates(self.bench.now)
    }

    /// Returns the name and state of each gate that is not open.
    fn blocking(&self) -> String {
        let gates = self.gates().into_iter().filter(|gate| !gate.open);
        gates.map(|gate| format!("{} {}", gate.name, gate.state())).collect::<Vec<_>>().join(", ")
    }

    fn reason(&self, name: &str) -> String {
        self.gates().into_iter().find(|gate| gate.name == name).unwrap().reason
    }
}

#[test]
fn a_healthy_fleet_is_safe_after_one_heartbeat_and_stays_safe() {
    let mut scenario = Scenario::new(MultiConfig::default());
    assert_eq!(scenario.blocking(), "heartbeats unknown");
    scenario.run(5 + COMPARISON);
    for _ in 0..200 {
        assert_eq!(scenario.blocking(), "");
        scenario.run(1);
    }
}

#[test]
fn a_missing_member_is_named_although_a_reader_makes_up_the_count() {
    let mut scenario = Scenario::new(MultiConfig::default());
    scenario.set_kind_of_c(None);
    scenario.run(10 + COMPARISON);
    assert_eq!(scenario.blocking(), "members closed, mirroring unknown");
    assert_eq!(scenario.reason("members"), "1 live instance is not in the gossip cluster: c");
    scenario.writers = [vec!["a", "b"], vec!["a", "b"]];
    scenario.run(60 + COMPARISON);
    assert_eq!(scenario.blocking(), "", "a dead instance needs no member");
}

#[test]
fn copies_by_this_node_are_no_evidence() {
    let mut scenario = Scenario::new(MultiConfig::default());
    scenario.writers[1].pop();
    for _ in 0..10 {
        scenario.run(10);
        // The secondary loses the ring, and this node copies it again with fresh heartbeats.
        scenario.stores[Side::B].clear();
        assert!(scenario.reason("heartbeats").ends_with(": c"), "{}", scenario.reason("heartbeats"));
    }
}

#[test]
fn one_copy_by_another_node_is_no_evidence_for_a_member_that_cannot_report() {
    let mut scenario = Scenario::new(MultiConfig::default());
    scenario.set_kind_of_c(Some(PeerKind::Foreign));
    scenario.run(5);
    scenario.writers[1].pop();
    scenario.run(20);
    assert_eq!(scenario.blocking(), "heartbeats unknown, mirroring unknown");
    scenario.run(20);
    assert_eq!(scenario.blocking(), "heartbeats closed, mirroring unknown");
    scenario.writers[1].push("c");
    scenario.run(10 + COMPARISON);
    assert_eq!(scenario.blocking(), "mirroring unknown");
}

#[test]
fn each_member_must_report_that_it_mirrors() {
    let mut scenario = Scenario::new(MultiConfig::default());
    scenario.run(10);
    for (kind, expected) in [
        (PeerKind::Reports(Mirroring::Off), "mirroring closed"),
        (PeerKind::Reports(Mirroring::GossipOnly), ""),
        (PeerKind::Foreign, "mirroring unknown"),
    ] {
        scenario.set_kind_of_c(Some(kind));
        assert_eq!(scenario.blocking(), expected, "{kind:?}");
    }
}

#[test]
fn unmirrored_keys_are_unknown_and_an_outage_keeps_the_last_listing() {
    let mut scenario = Scenario::new(MultiConfig { shared_prefix: Some(String::new()), ..MultiConfig::default() });
    scenario.run(5 + COMPARISON);
    assert_eq!(scenario.blocking(), "prefix unknown");
    let store = StoreName::CONSUL;
    scenario.input(Input::Unmirrored { store, keys: Ok(vec!["distributor".into()]) });
    assert_eq!(scenario.blocking(), "prefix unknown");
    assert!(scenario.reason("prefix").contains(": distributor."));
    scenario.input(Input::Unmirrored { store, keys: Ok(Vec::new()) });
    scenario.input(Input::Unmirrored { store, keys: Err("down".into()) });
    assert_eq!(scenario.blocking(), "");
}

#[test]
fn require_parity_waits_for_heartbeats_but_not_for_gates_that_need_an_override() {
    let config = MultiConfig { shared_prefix: Some(String::new()), ..MultiConfig::default() };
    let mut scenario = Scenario::new(config);
    scenario.set_kind_of_c(Some(PeerKind::Foreign));
    scenario.writers[1].pop();
    scenario.input(Input::RuntimeLoaded(to(StoreName::MEMBERLIST)));
    scenario.run(60);
    assert_eq!(scenario.bench.view().primary, Side::A);
    scenario.writers[1].push("c");
    scenario.run(15);
    assert_eq!(scenario.bench.view().primary, Side::B);
    scenario.run(35);
    assert_eq!(scenario.bench.core.rollback(scenario.bench.now), Rollback::Safe);
}

#[test]
fn without_gossip_heartbeats_are_the_only_evidence() {
    let mut scenario = Scenario::new(MultiConfig { secondary: StoreName::ETCD, ..MultiConfig::default() });
    scenario.input(Input::Members(Vec::new()));
    scenario.run(COMPARISON);
    assert_eq!(scenario.blocking(), "heartbeats unknown");
    scenario.run(15);
    assert_eq!(scenario.blocking(), "");
}

/// Returns a migration to etcd after 15 s, in which periodic comparisons are too rare to matter.
fn between_servers() -> Scenario {
    let rings = [("ring".to_owned(), crate::ring::RingOptions::default())].into();
    let config =
        MultiConfig { secondary: StoreName::ETCD, rings, parity_period: secs(100_000), ..MultiConfig::default() };
    let mut scenario = Scenario::new(config);
    scenario.run(15);
    scenario
}

#[test]
fn mirrored_writes_replace_samples_of_a_server_and_still_reveal_a_stalled_instance() {
    let mut scenario = between_servers();
    // Runs for a minute, optionally with a write by this node every second. Returns the reads of the secondary.
    let run_minute = |scenario: &mut Scenario, writes: bool| {
        scenario.reads = 0;
        for _ in 0..60 {
            if writes {
                let ring = scenario.stores[Side::A]["ring"].downcast_ref::<Desc>().unwrap();
                let instances = [("a".into(), ring.instances["a"].clone())].into_iter().collect();
                let delta = Value::new(Desc { instances, ..Desc::default() });
                scenario.bench.op(OpKind::Join(delta.clone()));
                scenario.bench.done(Side::A, Ok(OpEffect::Written(delta)));
                scenario.work();
            }
            scenario.run(1);
        }
        scenario.reads
    };
    let is_stalled = |scenario: &Scenario| scenario.blocking().contains("heartbeats closed");
    assert_eq!(run_minute(&mut scenario, false), 12, "the check for a store mismatch shares these samples");
    assert_eq!((run_minute(&mut scenario, true), is_stalled(&scenario)), (0, false));
    scenario.writers[1].pop();
    assert_eq!((run_minute(&mut scenario, true), is_stalled(&scenario)), (1, true), "the stall starts one comparison");
    assert!(scenario.reason("heartbeats").ends_with(": c"), "{}", scenario.reason("heartbeats"));
    scenario.writers[1].push("c");
    assert!(matches!((run_minute(&mut scenario, false), is_stalled(&scenario)), (12 | 13, false)));
}

#[test]
fn a_foreign_instance_blocks_steadily_although_it_is_usually_marked_as_left() {
    let mut scenario = Scenario::new(MultiConfig::default());
    for round in 0..12 {
        // Simulate a dskit member that keeps overwriting the heartbeats of `z` with tombstones.
        scenario.write(Side::B, "z", if round % 4 == 0 { InstanceState::Active } else { InstanceState::Left });
        scenario.run(5);
        assert_ne!(scenario.blocking(), "", "round {round}");
        if round >= 3 {
            scenario.bench.input(Input::ParityRequested { id: round });
            let report = report(&scenario.stores.work(&mut scenario.bench));
            assert!(!report.equal && report.rings["ring"].only_secondary.ids == ["z"], "{report:?}");
        }
    }
    let troubles = scenario.bench.core.problems(scenario.bench.now);
    assert!(matches!(&troubles[..], [one] if one.code == MigrationFault::ForeignInstances && one.text.contains("(z)")));
    scenario.run(65);
    assert_eq!((scenario.blocking(), scenario.bench.core.problems(scenario.bench.now)), (String::new(), Vec::new()));
}

#[test]
fn a_foreign_instance_expires_while_the_secondary_is_down() {
    let mut scenario = Scenario::new(MultiConfig { secondary: StoreName::ETCD, ..MultiConfig::default() });
    let is_reported = |scenario: &Scenario| {
        scenario.bench.core.problems(scenario.bench.now).iter().any(|one| one.code == MigrationFault::ForeignInstances)
    };
    scenario.writers[1].push("z");
    scenario.run(60);
    scenario.is_down = true;
    scenario.run(30);
    assert!(is_reported(&scenario));
    scenario.run(40);
    assert!(!is_reported(&scenario));
}

#[test]
fn a_slow_sample_does_not_replace_a_newer_one() {
    let mut scenario = between_servers();
    scenario.bench.wait(secs(5));
    let slow: Vec<_> = scenario.bench.out.iter().filter_map(task).collect();
    assert!(slow.iter().any(|one| matches!(one, (_, Side::B, Task::Get { .. }))), "{slow:?}");
    let answer = |(id, side, request)| (id, scenario.stores.answer(side, &request, scenario.bench.now));
    let responses: Vec<_> = slow.into_iter().map(answer).collect();

    // A comparison finds a removal before the responses arrive.
    let before = scenario.reason("heartbeats");
    scenario.write(Side::B, "c", InstanceState::Left);
    scenario.input(Input::ParityRequested { id: 1 });
    let removed = scenario.reason("heartbeats");
    assert!(removed != before && scenario.blocking().contains("heartbeats closed"), "{removed}");
    for (id, response) in responses {
        scenario.bench.task_done(id, Ok(response));
        assert_eq!(scenario.reason("heartbeats"), removed);
    }
}

#[test]
fn the_verdict_needs_every_gate_of_every_member_unless_overridden() {
    let mut scenario = Scenario::new(MultiConfig::default());
    scenario.run(10);
    let open = scenario.gates();
    scenario.set_kind_of_c(Some(PeerKind::Foreign));
    let unknown = scenario.gates();
    let incomplete: Vec<_> = open.iter().filter(|gate| gate.name != "heartbeats").cloned().collect();
    let blocking = |b: &[Gate], members: &[&str], overrides: &[&str]| {
        let verdict = FlipVerdict::of(&[("a", &open), ("b", b)], members, overrides);
        verdict.blockers.iter().map(|one| format!("{} {}", one.gate, one.state)).collect::<Vec<_>>().join(", ")
    };
    assert_eq!(blocking(&open, &["a", "b"], &[]), "");
    assert_eq!(blocking(&unknown, &["a", "b", "c"], &[]), "mirroring unknown, others unknown");
    assert_eq!(blocking(&unknown, &["a", "b", "c"], &["mirroring"]), "others unknown");
    assert_eq!(blocking(&unknown, &["a", "b", "c"], &["mirroring", "others"]), "");
    assert_eq!(blocking(&incomplete, &[], &[]), "heartbeats unknown");
    assert!(!FlipVerdict::of(&[], &[], &["others"]).is_safe());
    let gate = unknown.iter().find(|gate| !gate.open).unwrap();
    let json = serde_json::to_value(gate).unwrap();
    assert_eq!((&json["open"], &json["state"]), (&false.into(), &"unknown".into()));
    assert_eq!(serde_json::from_value::<Gate>(json).unwrap(), *gate);
}

#[test]
fn an_earlier_version_decodes_new_blockers_in_acknowledgements() {
    use crate::kv::{CborCodec, Codec as _, LwwRegister};

    #[derive(Clone, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
    #[serde(tag = "code", rename_all = "snake_case")]
    enum Earlier {
        MirrorOff,
        #[serde(other)]
        Unknown,
    }
    let mut register = LwwRegister::default();
    register.set(Now::read(), Objection::MirroringUnknown { instances: 1, such_as: "c".into() });
    let bytes = CborCodec::<LwwRegister<Objection>>::new("ack").encode(&Value::new(register)).unwrap();
    let decoded = CborCodec::<LwwRegister<Earlier>>::new("ack").decode(&bytes).unwrap();
    assert_eq!(decoded.downcast_ref::<LwwRegister<Earlier>>().unwrap().get(), Some(&Earlier::Unknown));
}
