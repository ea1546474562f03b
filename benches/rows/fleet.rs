//! Instances in child processes, each with the included store, and a gateway in this process.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use annulus::config::{RingConfig, Secret};
use annulus::rows::{DiskStore, Replicated, Row, RowKey, ShardSizes, Tenant};
use annulus::{Config, Node};
use annulus_testkit::PortLease;
use annulus_testkit::measure::fleet::{Commands, FleetProcess, WAIT_TIMEOUT, node_config};
use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::load::Client;

const RING: &str = "store";
const ROWS: &str = "pairs";
const REPLICAS: usize = 3;

/// The gossip key, which also encrypts the rows in transit.
const KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZg==";

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A row whose highest value wins.
#[derive(Serialize, Deserialize)]
pub(crate) struct Pair {
    pub(crate) key: String,
    pub(crate) value: String,
}

impl Row for Pair {
    fn key(&self) -> RowKey {
        RowKey::new(&self.key)
    }

    fn merge(&mut self, other: Self) {
        if other.value > self.value {
            *self = other;
        }
    }
}

impl Client for Tenant<Pair> {
    async fn write(&mut self, key: String, value: String) -> Result<()> {
        Ok(self.put(&[Pair { key, value }]).await?)
    }

    async fn write_all(&mut self, pairs: Vec<Pair>) -> Result<()> {
        Ok(self.put(&pairs).await?)
    }

    async fn read(&mut self, key: String) -> Result<Option<String>> {
        Ok(self.get(RowKey::new(key)).await?.map(|pair| pair.value))
    }
}

fn config(id: &str, seed: Option<&str>, is_instance: bool) -> Config {
    let mut config = node_config(id, seed.map(str::to_owned));
    config.node.address = format!("127.0.0.1:{}", PortLease::new(1).release()[0]);
    config.memberlist.encryption_keys.push(Secret::new(KEY));
    config.rings = vec![RingConfig::named(RING).with(|ring| ring.join = is_instance)];
    config
}

/// Runs an instance, and prints its gossip address. The command `named` waits until a layout names it, and `ready`
/// until it has its rows. Both return the number of rows that it has copied.
pub(crate) async fn serve(id: &str, directory: &Path, seed: Option<&str>) -> Result<()> {
    let node = Node::builder(config(id, seed, true)).replicated_rows(RING, ROWS).start().await?;
    let ring = node.ring(RING).context("no ring")?;
    let _pairs = Replicated::<Pair>::builder(&ring, ROWS).start(DiskStore::open(directory)?).await?;
    println!("{}", json!(node.gossip_addr()));

    // `Replicated::status` would query the other instances, and so add to their work.
    let rows = node.rows().pop().context("no rows")?;
    let disk = rows.disk().context("no disk")?;
    let mut commands = Commands::from_stdin();
    loop {
        let command = commands.next_or_exit().await;
        let is_reached = || match command.as_str() {
            "named" => rows.view().is_some_and(|view| view.record.names(disk)),
            _ => rows.why_not_ready().is_none(),
        };
        while !is_reached() {
            sleep(POLL_INTERVAL).await;
        }
        println!("{}", rows.status().rows_copied);
    }
}

pub(crate) struct Fleet {
    pub(crate) tenant: Tenant<Pair>,
    gateway: Node,
    instances: Instances,
}

impl Fleet {
    /// Starts three instances, and waits until they serve requests.
    pub(crate) async fn start() -> Result<Self> {
        let mut instances = Instances { processes: Vec::new(), seed: None, directory: tempfile::tempdir()? };
        for _ in 0..REPLICAS {
            instances.add()?;
        }
        let gateway = Node::builder(config("gateway", instances.seed.as_deref(), false)).start().await?;
        let ring = gateway.ring(RING).context("no ring")?;
        timeout(WAIT_TIMEOUT, ring.wait_for_instances(REPLICAS)).await??;
        let pairs = Replicated::<Pair>::builder(&ring, ROWS).start_gateway()?;
        pairs.found(ShardSizes::default()).await?;
        Ok(Self { tenant: pairs.tenant("tenant"), gateway, instances })
    }

    /// Starts another instance, and blocks until the pending layout names it.
    pub(crate) fn begin_join(&mut self) -> Result<()> {
        self.instances.add()?;
        self.instances.ask_last("named").map(drop)
    }

    /// Blocks until that instance has its rows. Returns the number that it has copied.
    pub(crate) fn finish_join(&mut self) -> Result<f64> {
        self.instances.ask_last("ready")
    }

    pub(crate) async fn stop(self) {
        drop(self.gateway.leave().await);
    }
}

struct Instances {
    processes: Vec<FleetProcess>,
    /// The gossip address of the first instance.
    seed: Option<String>,
    directory: TempDir,
}

impl Instances {
    fn add(&mut self) -> Result<()> {
        let id = format!("instance-{}", self.processes.len());
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("instance").arg(&id).arg(self.directory.path().join(&id)).args(&self.seed);
        let mut process = FleetProcess::spawn(&mut command)?.with_reply_timeout(WAIT_TIMEOUT);
        let address = process.read_reply()?.as_str().context("no address")?.to_owned();
        self.seed.get_or_insert(address);
        self.processes.push(process);
        Ok(())
    }

    fn ask_last(&mut self, command: &str) -> Result<f64> {
        self.processes.last_mut().context("no instance")?.request(command)?.as_f64().context("no number of rows")
    }
}
