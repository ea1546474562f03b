//! Agent processes that keep their gossip addresses and data directories through restarts.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;
use tempfile::TempDir;

use crate::cluster::agent::{Agent, AgentBuilder, annulus_command};
use crate::cluster::fleet::{RING, WAIT_TIMEOUT};
use crate::limits::limited_agent;
use crate::{PortLease, wait_until};

/// Returns the live keys in a file of values.
pub fn keys_in(file: &Path) -> Vec<String> {
    let mut keys = Vec::new();
    let mut visit = |pair: annulus_core::kv::pair::KeyValuePair| {
        keys.push(pair.key);
        Ok(())
    };
    annulus::internal::read_disk(file, &mut visit).unwrap();
    keys
}

/// A fleet with one ring, whose agents are numbered from 0. Every agent is a seed of the others.
pub struct DiskFleet {
    /// The value of `memberlist.durable` for new processes.
    pub durable: bool,
    /// Whether new processes have the limits that apply between hosts.
    pub limited: bool,
    running: BTreeMap<usize, Agent>,
    gossip_ports: Vec<u16>,
    disks: TempDir,
}

impl DiskFleet {
    /// Prepares a durable fleet, without starting it.
    pub fn new(size: usize) -> Self {
        Self {
            durable: true,
            limited: true,
            running: BTreeMap::new(),
            gossip_ports: PortLease::new(size).release(),
            disks: TempDir::new().unwrap(),
        }
    }

    pub fn data_dir(&self, number: usize) -> PathBuf {
        self.disks.path().join(number.to_string())
    }

    pub fn values_file(&self, number: usize) -> PathBuf {
        self.data_dir(number).join("values.redb")
    }

    /// Returns a running agent.
    pub fn agent(&self, number: usize) -> &Agent {
        &self.running[&number]
    }

    /// Iterates over the running agents.
    pub fn agents(&self) -> impl Iterator<Item = &Agent> {
        self.running.values()
    }

    /// Starts an agent with `command`, which runs `annulus`, and returns at once.
    pub fn spawn(&mut self, number: usize, command: Command) {
        let id = format!("n{number}");
        let port = self.gossip_ports[number];
        // Members that share an address would get the sum of their limits.
        let ip = |number: usize| format!("127.0.0.{}", number + 1);
        let others = self.gossip_ports.iter().enumerate().filter(|(other, _)| *other != number);
        let command = if self.limited { limited_agent(command) } else { command };
        let config = json!({
            "node": { "id": id, "address": format!("{id}.test:9095"), "data_dir": self.data_dir(number) },
            "http": { "listen": "127.0.0.1:0" },
            "memberlist": {
                "bind_addr": [ip(number)],
                "bind_port": port,
                "join_members": Vec::from_iter(others.map(|(other, port)| format!("{}:{port}", ip(other)))),
                "durable": self.durable,
            },
            "rings": [{ "name": RING, "heartbeat_period": "1s", "min_ready_duration": "0s" }],
        });
        self.running.insert(number, AgentBuilder::new(command).config(&config.to_string()).id(&id).spawn());
    }

    /// Starts the agents that are not running, and waits until all are ready.
    pub async fn start(&mut self) {
        for number in 0..self.gossip_ports.len() {
            if !self.running.contains_key(&number) {
                self.spawn(number, annulus_command());
            }
        }
        self.ready().await;
    }

    /// Waits until every running agent is ready and sees the others in its ring.
    pub async fn ready(&mut self) {
        for agent in self.running.values_mut() {
            agent.listening().await;
        }
        for agent in self.agents() {
            let is_ready = wait_until(WAIT_TIMEOUT, async || {
                agent.is_ready().await && agent.active_instances(RING).await.len() == self.running.len()
            });
            assert!(is_ready.await, "{} is not ready: {}\n{}", agent.id, agent.get("/ready").await.1, agent.log());
        }
    }

    /// Kills one agent with SIGKILL.
    pub fn kill(&mut self, number: usize) {
        self.running.remove(&number);
    }

    /// Sends SIGKILL to every agent before it waits for the first to exit.
    pub fn kill_all(&mut self) {
        for agent in self.running.values_mut() {
            agent.child.kill().unwrap();
        }
        self.running.clear();
    }
}
