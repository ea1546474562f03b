//! The processes of a fleet that scales, and the checks on them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use annulus_testkit::PortLease;
use annulus_testkit::cluster::agent::{Agent, AgentBuilder, annulus_command};
use annulus_testkit::cluster::fleet::{RING, WAIT_TIMEOUT};
use annulus_testkit::limits::limited_agent;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::client::{self, SharedClient};

/// The number of slots that are seeds. They come first, keep their ports, and always have disks.
pub(super) const SEEDS: usize = 2;

/// The time in which a change that one disk has confirmed reaches the others.
const SPREAD_TIME: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
pub(super) struct Pod {
    slot: usize,
    id: usize,
    port: Option<u16>,
    pub(super) volume: Option<usize>,
}

struct Running {
    pod: Pod,
    agent: Agent,
}

pub(super) struct Fleet {
    pub(super) rng: StdRng,
    pub(super) kept_volumes: Vec<usize>,
    running: BTreeMap<usize, Running>,
    seed_ports: Vec<u16>,
    last_number: usize,
    client: SharedClient,
    leaves: usize,
    longest_leave: Duration,
    volumes: TempDir,
}

impl Fleet {
    pub(super) fn start() -> Self {
        let mut fleet = Self {
            rng: StdRng::seed_from_u64(1),
            kept_volumes: Vec::new(),
            running: BTreeMap::new(),
            seed_ports: PortLease::new(SEEDS).release(),
            last_number: SEEDS,
            client: client::start(),
            leaves: 0,
            longest_leave: Duration::ZERO,
            volumes: TempDir::new().unwrap(),
        };
        fleet.add();
        fleet.await_ready();
        fleet
    }

    pub(super) fn slots(&self) -> Vec<usize> {
        self.running.keys().copied().collect()
    }

    pub(super) fn durable_slots(&self) -> Vec<usize> {
        self.slots().into_iter().filter(|slot| self.running[slot].pod.volume.is_some()).collect()
    }

    pub(super) fn new_number(&mut self) -> usize {
        self.last_number += 1;
        self.last_number
    }

    /// Returns a pod with a new name, and with a new port unless it is a seed.
    pub(super) fn renamed(&mut self, pod: Pod) -> Pod {
        Pod { id: self.new_number(), port: self.seed_ports.get(pod.slot).copied(), ..pod }
    }

    /// Starts a new pod on a kept volume, on a new one, or without a disk.
    pub(super) fn add(&mut self) {
        let id = self.new_number();
        let slot = (0..SEEDS).find(|slot| !self.running.contains_key(slot)).unwrap_or(id);
        let index = self.rng.random_range(0..=self.kept_volumes.len());
        let is_durable = slot < SEEDS || self.rng.random_bool(0.8);
        let volume =
            is_durable.then(|| if index < self.kept_volumes.len() { self.kept_volumes.remove(index) } else { id });
        self.spawn(Pod { slot, id, port: self.seed_ports.get(slot).copied(), volume });
    }

    pub(super) fn spawn(&mut self, mut pod: Pod) {
        let id = format!("pod-{}", pod.id);
        let data_dir = pod.volume.map(|volume| self.volumes.path().join(volume.to_string()));
        let config = json!({
            "node": { "id": id, "address": format!("{id}.test:9095"), "data_dir": data_dir.unwrap_or_default() },
            "http": { "listen": "127.0.0.1:0" },
            "memberlist": {
                "bind_addr": ["127.0.0.1"],
                "bind_port": pod.port.unwrap_or(0),
                "join_members": Vec::from_iter(self.seed_ports.iter().map(|port| format!("127.0.0.1:{port}"))),
                "ready_without_seeds": "always",
                "durable": pod.volume.is_some(),
                "removal_window": "90s",
                "left_ingesters_timeout": "60s",
                "obsolete_entries_timeout": "60s",
                "pull_push_interval": "10s",
            },
            "rings": [{ "name": RING, "replication_factor": 1, "min_ready_duration": "0s" }],
        });
        let agent = AgentBuilder::new(limited_agent(annulus_command())).config(&config.to_string()).id(&id).start();
        pod.port = agent.gossip.as_ref().and_then(|address| address.rsplit_once(':')?.1.parse().ok());
        self.running.insert(pod.slot, Running { pod, agent });
    }

    /// Takes nodes out of the client's rotation, and out of the fleet.
    fn drain(&mut self, slots: &[usize]) -> Vec<Running> {
        self.client.lock().nodes.retain(|slot, _| !slots.contains(slot));
        slots.iter().map(|slot| self.running.remove(slot).unwrap()).collect()
    }

    pub(super) fn leave(&mut self, slots: &[usize]) -> Vec<Pod> {
        let mut leaving = self.drain(slots);
        let began = Instant::now();
        leaving.iter().for_each(|one| one.agent.child.signal("TERM"));
        for Running { agent, .. } in &mut leaving {
            assert_eq!(agent.ends_with(), Some(0), "{}", agent.log());
        }
        self.leaves += leaving.len();
        self.longest_leave = self.longest_leave.max(began.elapsed());
        leaving.iter().map(|one| one.pod).collect()
    }

    pub(super) fn kill(&mut self, slots: &[usize]) -> Vec<Pod> {
        let mut killed = self.drain(slots);
        std::thread::sleep(SPREAD_TIME);
        killed.iter_mut().for_each(|one| one.agent.child.kill().unwrap());
        killed.iter().map(|one| one.pod).collect()
    }

    /// Waits until a killed pod is declared dead, and removes its instance from the ring.
    pub(super) fn forget(&mut self, pod: Pod) {
        self.await_ready();
        self.any_agent().text(&["ring", "forget", RING, &format!("pod-{}", pod.id)]);
    }

    /// Waits until every node is ready and knows exactly the others, and gives them to the client.
    pub(super) fn await_ready(&self) {
        for Running { pod, agent } in self.running.values() {
            let is_ready = || {
                let members: Value =
                    serde_json::from_str(&agent.blocking_request("GET", "/api/v1/members", "").1).unwrap();
                let members = members["members"].as_array().unwrap().iter();
                let live = members.filter(|member| member["state"] == "alive" || member["state"] == "suspect").count();
                live == self.running.len() && agent.blocking_request("GET", "/ready", "").0 == 200
            };
            assert!(eventually(is_ready), "{} is not ready:\n{}", agent.id, agent.log());
            self.client.lock().nodes.insert(pod.slot, agent.url.clone());
        }
    }

    fn any_agent(&mut self) -> &Agent {
        let index = self.rng.random_range(0..self.running.len());
        &self.running.values().nth(index).unwrap().agent
    }

    pub(super) fn check(&mut self) {
        let shared = self.client.clone();
        let is_alone = self.running.len() == 1;
        let agent = self.any_agent();
        let client = shared.lock();
        assert_eq!(client.failures, [""; 0]);
        let backup: Vec<Value> =
            serde_json::from_str(&agent.text(&["kv", "export", "annulus/kv/", "--format", "consul"])).unwrap();
        let keys = BTreeSet::from_iter(backup.iter().map(|entry| entry["key"].as_str().unwrap().to_owned()));
        assert_eq!(Vec::from_iter(keys.symmetric_difference(&client.keys)), [""; 0], "{}", agent.log());
        drop(client);

        // A single node has the problem `alone`.
        let is_healthy = || is_alone || agent.ask(&["status"]).status.success();
        assert!(eventually(is_healthy), "{}", String::from_utf8_lossy(&agent.ask(&["status"]).stdout));
        for Running { agent, .. } in self.running.values() {
            let log = agent.log();
            for code in ["export_blocked", "values_lost", "disk_outdated", "disk_set_aside", "catch_up_stalled"] {
                assert!(!log.contains(code), "{} has raised {code}:\n{log}", agent.id);
            }
        }
    }

    pub(super) fn summary(&self) -> String {
        let changes = self.client.lock().changes;
        format!("{changes} changes, {} clean leaves of at most {:.1?}", self.leaves, self.longest_leave)
    }
}

fn eventually(condition: impl Fn() -> bool) -> bool {
    let end = Instant::now() + WAIT_TIMEOUT;
    while !condition() {
        if Instant::now() >= end {
            return false;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    true
}
