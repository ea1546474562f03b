//! One node, running either in this process or as an `annulus agent` that is queried over HTTP.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use annulus::clock::Now;
use annulus::config::Config;
use annulus::http::types::{
    ActorStatus, Actors, GuideOrder, GuideStatus, InstanceStatus, Lookup, MemberState, MembershipStatus, Migration,
    MigrationStatus, ParityReport, Preflight, Progress, RingStatus, StoreEntry,
};
use annulus::kv::{CasOutcome, LwwMap};
use annulus::stores::memory::Memory;
use annulus::{Fault, Node, Operation, RingHandle, key_hash};
use anyhow::Context;
use hyper::Method;
use hyper::body::Bytes;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::fleet::Slot;
use crate::http;

/// The name of the demonstration's ring.
pub const RING: &str = "ingester";

/// The key prefix that the workload writes to.
const KEYS: &str = annulus::JSON_PREFIX;

pub enum Peer {
    Local(Node),
    Agent(Agent),
}

/// Returns the keys that differ. If one store lacks many keys, the report lists only the first ones.
pub fn differing(report: &ParityReport) -> BTreeSet<String> {
    let missing = report.only_primary.ids.iter().chain(&report.only_secondary.ids);
    let rings = report.rings.iter().filter(|(_, ring)| {
        [&ring.only_primary, &ring.only_secondary, &ring.differing].into_iter().any(|ids| ids.count > 0)
    });
    missing.chain(rings.map(|(key, _)| key)).chain(report.values.keys()).cloned().collect()
}

impl Peer {
    pub async fn start_local(config: &Path, memory: Memory) -> anyhow::Result<Self> {
        let config = Config::load(config)?;
        let node = Node::builder(config).memory_store(memory).serve().await?;
        Ok(Self::Local(node))
    }

    /// Returns the ids of a key's owners.
    pub async fn owners(&self, key: &str) -> anyhow::Result<Vec<String>> {
        match self {
            Self::Local(node) => {
                let set = node.ring(RING).expect("the ring is configured").get(key_hash(key), Operation::Write)?;
                Ok(set.ids().map(str::to_owned).collect())
            }
            Self::Agent(agent) => {
                let path = format!("/api/v1/rings/{RING}/lookup?key={key}&op=write");
                let found: Lookup = agent.get(&path).await?;
                Ok(found.instances.into_iter().map(|owner| owner.id).collect())
            }
        }
    }

    /// Writes one map entry by compare-and-swap, and waits for the acknowledgement. `None` removes the entry.
    pub async fn write(&self, key: &str, entry: &str, value: Option<u64>) -> anyhow::Result<()> {
        match self {
            Self::Local(node) => {
                let entry = entry.to_owned();
                let kv = node.kv::<LwwMap<Value>>(KEYS);
                let outcome = kv
                    .cas(key, move |map: Option<LwwMap<Value>>| {
                        let mut map = map.unwrap_or_default();
                        match value {
                            Some(value) => map.insert(Now::read(), entry.as_str(), json!(value)),
                            None => _ = map.remove(Now::read(), entry.as_str()),
                        }
                        Ok(Some(map))
                    })
                    .await?;
                anyhow::ensure!(matches!(outcome, CasOutcome::Written { .. }), "nothing was written");
                Ok(())
            }
            Self::Agent(agent) => agent.put(&format!("/api/v1/kv/{KEYS}{key}"), &json!({ entry: value })).await,
        }
    }

    /// Deletes a key, and waits for the acknowledgement.
    pub async fn delete(&self, key: &str) -> anyhow::Result<()> {
        match self {
            Self::Local(node) => Ok(node.kv::<LwwMap<Value>>(KEYS).delete(key).await?),
            Self::Agent(agent) => {
                agent.request(Method::DELETE, &format!("/api/v1/kv/{KEYS}{key}"), None).await.map(drop)
            }
        }
    }

    /// Returns all entries of a map. A missing key has none.
    pub async fn read(&self, key: &str) -> anyhow::Result<BTreeMap<String, u64>> {
        match self {
            Self::Local(node) => {
                let map = node.kv::<LwwMap<Value>>(KEYS).get(key).await?.unwrap_or_default();
                Ok(map.iter().filter_map(|(entry, value)| Some((entry.to_owned(), value.as_u64()?))).collect())
            }
            Self::Agent(agent) => {
                let found: StoreEntry = match agent.get(&format!("/api/v1/kv/{KEYS}{key}")).await {
                    Err(error) if http::is_not_found(&error) => return Ok(BTreeMap::new()),
                    found => found?,
                };
                let entries = found.value.as_object().context("no entries in the answer")?.iter();
                Ok(entries.filter_map(|(entry, slot)| Some((entry.clone(), slot["value"].as_u64()?))).collect())
            }
        }
    }

    /// Returns the ring's instances as this node sees them.
    pub async fn ring(&self) -> anyhow::Result<Vec<InstanceStatus>> {
        let status: RingStatus = match self {
            Self::Local(node) => node.ring(RING).expect("the ring is configured").status(),
            Self::Agent(agent) => agent.get(&format!("/api/v1/rings/{RING}")).await?,
        };
        Ok(status.instances)
    }

    /// Returns the ring handle if the node runs in this process.
    pub fn handle(&self) -> Option<RingHandle> {
        match self {
            Self::Local(node) => node.ring(RING),
            Self::Agent(_) => None,
        }
    }

    /// Returns each member's state by name. Empty if the node does not use gossip.
    pub async fn members(&self) -> anyhow::Result<BTreeMap<String, MemberState>> {
        Ok(match self {
            Self::Local(node) => node.members().list.iter().map(|m| (m.name.to_string(), m.state)).collect(),
            Self::Agent(agent) => {
                let answer: MembershipStatus = agent.get("/api/v1/members").await?;
                answer.members.into_iter().map(|member| (member.name, member.state)).collect()
            }
        })
    }

    /// Returns the migration status, or `None` if the node has only one store.
    pub async fn migration(&self) -> anyhow::Result<Option<MigrationStatus>> {
        Ok(match self {
            Self::Local(node) => node.migration().map(|status| (*status).clone()),
            Self::Agent(agent) => match agent.get::<Migration>("/api/v1/migration").await?.progress {
                Progress::Multi(status) => Some(*status),
                Progress::Solo { .. } => None,
            },
        })
    }

    /// Returns the node's readiness to flip. Fails unless the node has two stores.
    pub async fn preflight(&self) -> anyhow::Result<Preflight> {
        match self {
            Self::Local(node) => node.preflight().context("the node has one store"),
            Self::Agent(agent) => agent.get("/api/v1/migration/preflight").await,
        }
    }

    /// Makes the node lead a guided migration.
    pub async fn guide(&self, order: GuideOrder) -> anyhow::Result<()> {
        match self {
            Self::Local(node) => Ok(node.guide_strict(order).await?),
            Self::Agent(agent) => {
                let order = serde_json::to_value(order)?;
                agent.request(Method::POST, "/api/v1/migration/guide", Some(&order)).await.map(drop)
            }
        }
    }

    /// Returns the status of the guided migration.
    pub async fn guide_status(&self) -> anyhow::Result<GuideStatus> {
        match self {
            Self::Local(node) => node.guide_status().await.context("the guided migration is off"),
            Self::Agent(agent) => agent.get("/api/v1/migration/guide").await,
        }
    }

    /// Makes the node read and compare both of its stores.
    pub async fn parity(&self) -> anyhow::Result<ParityReport> {
        Ok(match self {
            Self::Local(node) => {
                let report = node.parity().await.context("the node has one store")?;
                (*report.map_err(anyhow::Error::msg)?).clone()
            }
            Self::Agent(agent) => agent.get("/api/v1/migration/parity").await?,
        })
    }

    /// Returns the total number of actor restarts on this node.
    pub async fn restarts(&self) -> anyhow::Result<u64> {
        let actors = match self {
            Self::Local(node) => node.actors(),
            Self::Agent(agent) => agent.get::<Actors>("/actors").await?.actors,
        };
        Ok(actors.iter().map(ActorStatus::total_restarts).sum())
    }

    /// Makes an actor panic.
    pub async fn panic(&self, actor: &str) -> anyhow::Result<()> {
        match self {
            Self::Local(node) => node.drill(actor, Fault::Panic).map_err(anyhow::Error::msg),
            Self::Agent(agent) => agent.post(&format!("/api/v1/drills/{actor}?fault=panic")).await,
        }
    }

    /// Shuts the node down gracefully.
    pub async fn leave(&self) -> anyhow::Result<()> {
        match self {
            Self::Local(node) => {
                let report = node.leave().await;
                anyhow::ensure!(report.unfinished.is_empty(), "{}", report.unfinished.join("; "));
                Ok(())
            }
            Self::Agent(agent) => agent.terminate().await,
        }
    }

    /// Stops the node as a crash would.
    pub async fn kill(&self) {
        match self {
            Self::Local(node) => node.stop().await,
            Self::Agent(agent) => agent.kill().await,
        }
    }
}

/// Returns the node that runs in a slot.
pub fn peer(slot: &Slot) -> anyhow::Result<Arc<Peer>> {
    slot.peer.load_full().with_context(|| format!("{} is not running", slot.id))
}

/// An `annulus agent` child process.
pub struct Agent {
    child: Mutex<Option<tokio::process::Child>>,
    url: String,
}

impl Agent {
    pub async fn start(binary: &Path, config: &Path, http: u16, log: &Path) -> anyhow::Result<Self> {
        let log = std::fs::OpenOptions::new().create(true).append(true).open(log)?;
        let child = tokio::process::Command::new(binary)
            .args(["agent", "--config"])
            .arg(config)
            .stdin(Stdio::null())
            .stdout(Stdio::from(log.try_clone()?))
            .stderr(Stdio::from(log))
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot start {}", binary.display()))?;
        let agent = Self { child: Mutex::new(Some(child)), url: format!("http://127.0.0.1:{http}") };
        let answers = async {
            while agent.get::<Actors>("/actors").await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), answers).await.context("the agent does not answer over HTTP")?;
        Ok(agent)
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        Ok(serde_json::from_slice(&self.request(Method::GET, path, None).await?)?)
    }

    async fn put(&self, path: &str, body: &Value) -> anyhow::Result<()> {
        self.request(Method::PUT, path, Some(body)).await.map(drop)
    }

    async fn post(&self, path: &str) -> anyhow::Result<()> {
        self.request(Method::POST, path, None).await.map(drop)
    }

    async fn request(&self, method: Method, path: &str, body: Option<&Value>) -> anyhow::Result<Bytes> {
        http::request(method, &format!("{}{path}", self.url), body).await
    }

    /// Sends SIGTERM and waits for the agent to leave gracefully.
    async fn terminate(&self) -> anyhow::Result<()> {
        let Some(mut child) = self.child.lock().ok().and_then(|mut child| child.take()) else { return Ok(()) };
        let pid = child.id().context("the agent has ended already")?;
        tokio::process::Command::new("kill").arg(pid.to_string()).status().await?;
        let status =
            tokio::time::timeout(Duration::from_secs(30), child.wait()).await.context("SIGTERM was ignored")??;
        anyhow::ensure!(status.success(), "the agent ended with {status}");
        Ok(())
    }

    async fn kill(&self) {
        let child = self.child.lock().ok().and_then(|mut child| child.take());
        if let Some(mut child) = child {
            let _ = child.kill().await;
        }
    }
}

/// Returns the path of the `annulus` binary: `ANNULUS_BIN` if set, or else the one in this example's target directory.
/// Builds it first if it is missing or older than the example.
pub async fn agent_binary() -> anyhow::Result<PathBuf> {
    anyhow::ensure!(cfg!(unix), "--processes stops agents with SIGTERM, so it needs Unix");
    if let Some(named) = std::env::var_os("ANNULUS_BIN") {
        return Ok(named.into());
    }
    let example = std::env::current_exe()?;
    let profile = example.parent().and_then(Path::parent).context("this example was not built by cargo")?;
    let binary = profile.join("annulus");
    let changed = |path: &Path| path.metadata().and_then(|data| data.modified()).ok();
    if changed(&binary).is_some_and(|built| Some(built) >= changed(&example)) {
        return Ok(binary);
    }
    eprintln!("building the annulus binary …");
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut build = tokio::process::Command::new(cargo);
    // `cargo run` set these for the example. The build script of the `ring` crate reruns when they change, and all that
    // depends on it is then compiled again.
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            build.env_remove(name);
        }
    }
    // Name this example too, and no package. Cargo then selects the same features as `cargo run --example multi_node`,
    // and does not compile the library again.
    build
        .args(["build", "--quiet", "--bin", "annulus", "--example", "multi_node"])
        .current_dir(env!("CARGO_MANIFEST_DIR"));
    if profile.file_name().is_some_and(|name| name == "release") {
        build.arg("--release");
    }
    if let Some(target) = profile.parent() {
        build.arg("--target-dir").arg(target);
    }
    let status = build.status().await.context("cannot run cargo to build the annulus binary")?;
    anyhow::ensure!(status.success() && binary.exists(), "the annulus binary could not be built");
    Ok(binary)
}
