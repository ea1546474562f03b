//! The nodes: their configuration files, ports, starts and restarts.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use annulus::stores::memory::Memory;
use anyhow::Context;
use arc_swap::ArcSwapOption;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD as BASE64;
use hyper::Method;

use crate::multi_node::peer::{Agent, Peer, RING, agent_binary};
use crate::multi_node::{Options, http};

/// The store that the ring starts in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OldStore {
    Memory,
    Consul(String),
    Etcd(String),
}

impl std::str::FromStr for OldStore {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            None if text == "memory" => Ok(Self::Memory),
            Some((store @ ("consul" | "etcd"), url)) => {
                let host = url.strip_prefix("http://").unwrap_or(url).trim_end_matches('/');
                if host.is_empty() || host.contains('/') {
                    return Err(format!("{url:?} is not of the form http://host:port"));
                }
                match store {
                    "consul" => Ok(Self::Consul(host.to_owned())),
                    _ if cfg!(feature = "etcd") => Ok(Self::Etcd(host.to_owned())),
                    _ => Err("this program was built without etcd: add --features etcd".to_owned()),
                }
            }
            _ => Err("expected memory, consul=http://host:port or etcd=http://host:port".to_owned()),
        }
    }
}

impl OldStore {
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Memory => "inmemory",
            Self::Consul(_) => "consul",
            Self::Etcd(_) => "etcd",
        }
    }
}

/// The stores in a node's static configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wiring {
    /// Only the old store.
    Old,
    /// Both stores. The old one is primary until the runtime file changes that.
    Both,
    /// Only gossip. `teardown` sets `migration.teardown`, which marks the old store as being removed.
    Gossip { teardown: bool },
}

/// The intervals and timeouts of this run.
#[derive(Clone, Copy, Debug)]
pub struct Timings {
    pub reload: Duration,
    pub heartbeat_period: Duration,
    pub heartbeat_timeout: Duration,
    pub probe_interval: Duration,
    /// A pause after each step, so that a reader can follow.
    pub pause: Duration,
}

impl Timings {
    const fn of(fast: bool) -> Self {
        let ms = Duration::from_millis;
        if fast {
            Self {
                reload: ms(250),
                heartbeat_period: ms(1_000),
                heartbeat_timeout: ms(4_000),
                probe_interval: ms(300),
                pause: ms(300),
            }
        } else {
            Self {
                reload: ms(1_000),
                heartbeat_period: ms(1_000),
                heartbeat_timeout: ms(6_000),
                probe_interval: ms(1_000),
                pause: ms(3_500),
            }
        }
    }
}

/// One position in the fleet. A restart replaces the node in it.
pub struct Slot {
    pub id: String,
    pub zone: String,
    /// The node's runtime file. Each node has its own, as it would on a separate host.
    pub runtime_file: PathBuf,
    gossip_port: u16,
    http_port: u16,
    /// The workload holds a read lock during each operation, so that a restart can wait for operations in flight.
    pub working: tokio::sync::RwLock<()>,
    pub peer: ArcSwapOption<Peer>,
    /// Whether this node's view of the ring must now contain every expected instance.
    pub settled: AtomicBool,
    /// Whether the node was killed. Failures on a killed node are not counted.
    pub killed: AtomicBool,
}

pub struct Fleet {
    pub slots: Vec<Arc<Slot>>,
    pub timings: Timings,
    pub old: OldStore,
    directory: tempfile::TempDir,
    memory: Memory,
    processes: bool,
    pub guided: bool,
    binary: tokio::sync::OnceCell<PathBuf>,
    /// The nodes' `kv.root`. It is unique to this run, because others may use the same Consul or etcd.
    root: String,
}

impl Slot {
    /// Returns the URL of the node's status pages.
    pub fn page(&self) -> String {
        format!("http://127.0.0.1:{}/", self.http_port)
    }
}

impl Fleet {
    pub fn prepare(options: &Options) -> anyhow::Result<Self> {
        let directory = tempfile::Builder::new().prefix("annulus-demo-").tempdir()?;
        let mut slots = Vec::new();
        let mut ports = free_ports();
        let mut free_port = || ports.next().context("no port is free for both UDP and TCP");
        for number in 1..=options.nodes {
            let id = format!("node-{number}");
            let runtime_file = directory.path().join(format!("{id}.runtime.yaml"));
            std::fs::write(&runtime_file, "multi_kv_config: {}\n")?;
            slots.push(Arc::new(Slot {
                id,
                runtime_file,
                zone: format!("zone-{}", ["a", "b", "c"][usize::from(number - 1) % 3]),
                gossip_port: free_port()?,
                http_port: free_port()?,
                working: tokio::sync::RwLock::new(()),
                peer: ArcSwapOption::empty(),
                settled: AtomicBool::new(false),
                killed: AtomicBool::new(false),
            }));
        }
        Ok(Self {
            slots,
            timings: Timings::of(options.fast),
            old: options.old_store.clone(),
            directory,
            memory: Memory::new(),
            processes: options.processes,
            guided: options.guided,
            binary: tokio::sync::OnceCell::new(),
            root: format!("annulus-demo-{}-{:x}/", std::process::id(), started()),
        })
    }

    /// Returns the nodes that were not killed.
    pub fn live_slots(&self) -> Vec<Arc<Slot>> {
        self.slots.iter().filter(|slot| !slot.killed.load(Ordering::Acquire)).cloned().collect()
    }

    /// Replaces the runtime file of these nodes atomically, by a rename.
    pub fn write_runtime(&self, slots: &[Arc<Slot>], text: &str) -> anyhow::Result<()> {
        for slot in slots {
            let temporary = slot.runtime_file.with_extension("new");
            std::fs::write(&temporary, text)?;
            std::fs::rename(&temporary, &slot.runtime_file)?;
        }
        Ok(())
    }

    /// Deletes this run's keys from Consul or etcd.
    pub async fn clean_up(&self) -> anyhow::Result<()> {
        let root = &self.root;
        match &self.old {
            OldStore::Memory => {}
            OldStore::Consul(host) => {
                http::request(Method::DELETE, &format!("http://{host}/v1/kv/{root}?recurse"), None).await?;
            }
            OldStore::Etcd(host) => {
                // Delete the root's key range through etcd's JSON gateway. The range ends at the incremented root.
                let mut end = root.clone().into_bytes();
                if let Some(last) = end.last_mut() {
                    *last += 1;
                }
                let range = serde_json::json!({ "key": BASE64.encode(root), "range_end": BASE64.encode(&end) });
                http::request(Method::POST, &format!("http://{host}/v3/kv/deleterange"), Some(&range)).await?;
            }
        }
        Ok(())
    }

    /// Starts the node of a slot.
    pub async fn start(&self, slot: &Slot, wiring: Wiring) -> anyhow::Result<()> {
        let path = self.directory.path().join(format!("{}.yaml", slot.id));
        std::fs::write(&path, self.config_for(slot, wiring))?;
        let peer = if self.processes {
            let binary = self.binary.get_or_try_init(agent_binary).await?;
            let log = self.directory.path().join(format!("{}.log", slot.id));
            let started = Agent::start(binary, &path, slot.http_port, &log).await;
            Peer::Agent(started.with_context(|| {
                format!(
                    "{} did not start; its log ends: {}",
                    slot.id,
                    tail(&std::fs::read_to_string(&log).unwrap_or_default())
                )
            })?)
        } else {
            Peer::start_local(&path, self.memory.clone()).await?
        };
        slot.peer.store(Some(Arc::new(peer)));
        Ok(())
    }

    /// Returns a node's static configuration, which uses the setting names of Mimir and Loki.
    fn config_for(&self, slot: &Slot, wiring: Wiring) -> String {
        let millis = |duration: Duration| format!("{}ms", duration.as_millis());
        let t = &self.timings;
        let join: Vec<_> = self.slots.iter().map(|slot| format!("127.0.0.1:{}", slot.gossip_port)).collect();
        let old = self.old.name();
        let store = match wiring {
            Wiring::Old => format!("  store: {old}"),
            Wiring::Both => format!("  store: multi\n  multi: {{ primary: {old}, secondary: memberlist }}"),
            Wiring::Gossip { .. } => "  store: memberlist".to_owned(),
        };
        let server = match &self.old {
            OldStore::Consul(host) => {
                format!("\n  consul: {{ host: \"{host}\", watch_rate_limit: 10, watch_burst_size: 2 }}")
            }
            OldStore::Etcd(host) => format!("\n  etcd: {{ endpoints: [\"{host}\"] }}"),
            OldStore::Memory => String::new(),
        };
        format!(
            "node: {{ id: {id}, zone: {zone}, address: \"127.0.0.1:{http}\", data_dir: {data_dir} }}\n\
             memberlist:\n  bind_addr: [127.0.0.1]\n  bind_port: {gossip}\n  join_members: {join:?}\n\
             \x20 cluster_label: demo\n  gossip_interval: 100ms\n  probe_interval: {probe}\n  probe_timeout: {timeout}\n\
             \x20 suspicion_mult: 3\n  leave_timeout: 5s\n\
             kv:\n  root: {root}\n{store}{server}\n\
             rings:\n  - name: {RING}\n    key: ring\n    replication_factor: 3\n    zone_awareness_enabled: true\n\
             \x20   num_tokens: 128\n    heartbeat_period: {beat}\n    heartbeat_timeout: {beat_timeout}\n\
             \x20   min_ready_duration: 0s\n    unregister_on_shutdown: false\n    auto_forget_unhealthy_periods: 1\n\
             runtime_config: {{ file: [{runtime}], period: {reload} }}\n\
             migration: {{ enabled: {guided}, steady_for: 2s, teardown: {teardown} }}\n\
             http: {{ listen: \"127.0.0.1:{http}\", drills_enabled: true }}\n",
            id = slot.id,
            zone = slot.zone,
            gossip = slot.gossip_port,
            http = slot.http_port,
            probe = millis(t.probe_interval),
            timeout = millis(t.probe_interval / 2),
            root = self.root,
            beat = millis(t.heartbeat_period),
            beat_timeout = millis(t.heartbeat_timeout),
            // A JSON string is valid YAML, and escapes the backslashes of a Windows path.
            runtime = serde_json::Value::from(slot.runtime_file.to_string_lossy()),
            data_dir = serde_json::Value::from(self.directory.path().join(&slot.id).to_string_lossy()),
            reload = millis(t.reload),
            guided = self.guided && wiring == Wiring::Both,
            teardown = wiring == Wiring::Gossip { teardown: true },
        )
    }
}

/// Returns ports that are currently free for both UDP and TCP. They are below the ephemeral range, so that an outgoing
/// connection cannot take a node's port during a restart.
fn free_ports() -> impl Iterator<Item = u16> {
    (rand::random_range(10_000..30_000)..32_768).filter(|port| {
        let addr = (Ipv4Addr::LOCALHOST, *port);
        TcpListener::bind(addr).is_ok() && UdpSocket::bind(addr).is_ok()
    })
}

fn started() -> u128 {
    annulus::clock::Now::read().unix.as_millis()
}

fn tail(log: &str) -> String {
    let lines: Vec<_> = log.lines().rev().take(5).collect();
    lines.into_iter().rev().collect::<Vec<_>>().join(" | ")
}
