//! A Consul server that another can join, which the test kit's development server does not allow.

use std::process::Stdio;

use annulus_testkit::checks::data_set::DataSet;
use annulus_testkit::child_process::{ChildGuard, clean_command};
use annulus_testkit::servers::consul;
use annulus_testkit::{PortLease, http_client};
use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::until;

/// The key that is written last.
const END: &str = "end";

pub(crate) struct Server {
    pub(crate) child: ChildGuard,
    url: String,
    gossip: String,
    client: reqwest::Client,
    _disk: TempDir,
}

impl Server {
    pub(crate) fn spawn(name: &str, leader: Option<&Self>) -> Result<Self> {
        let ports = PortLease::new(3).release();
        let disk = TempDir::new()?;
        let config = json!({
            "server": true,
            "bootstrap": leader.is_none(),
            "retry_join": Vec::from_iter(leader.map(|leader| &leader.gossip)),
            "node_name": name,
            "data_dir": disk.path(),
            "bind_addr": "127.0.0.1",
            "ports": { "http": ports[0], "server": ports[1], "serf_lan": ports[2], "serf_wan": -1, "dns": -1 },
            "performance": { "raft_multiplier": 1 },
            "disable_update_check": true,
        });
        let file = disk.path().join("consul.json");
        std::fs::write(&file, config.to_string())?;

        let program = consul::program().context("Consul is missing; run scripts/fetch-peers")?;
        let mut command = clean_command(&program.to_string_lossy());
        Ok(Self {
            child: command.args(["agent", "-config-file"]).arg(file).stdout(Stdio::null()).spawn()?.into(),
            url: format!("http://127.0.0.1:{}/v1", ports[0]),
            gossip: format!("127.0.0.1:{}", ports[2]),
            client: http_client().build()?,
            _disk: disk,
        })
    }

    /// Writes the data, and returns the Raft index that includes all of it.
    pub(crate) async fn fill(&self, data: &DataSet) -> Result<u64> {
        until("Consul accepts writes", async || self.put("start", "").await.is_ok()).await?;
        data.for_each(async |key, value| self.put(&key, value).await.expect("Consul accepts the value")).await;
        self.put(END, "").await?;
        self.applied_index().await.context("Consul reports no Raft index")
    }

    /// Waits until this server has the data. A stale read alone proves nothing, because a new server may forward it.
    pub(crate) async fn catch_up(&self, index: u64) -> Result<()> {
        until("Consul has the log", async || self.applied_index().await >= Some(index)).await?;
        until("Consul has the last key", async || self.get(&format!("kv/{END}?stale")).await.is_ok()).await
    }

    async fn applied_index(&self) -> Option<u64> {
        self.get("agent/self").await.ok()?["Stats"]["raft"]["applied_index"].as_str()?.parse().ok()
    }

    async fn get(&self, path: &str) -> reqwest::Result<Value> {
        self.client.get(format!("{}/{path}", self.url)).send().await?.error_for_status()?.json().await
    }

    async fn put(&self, key: &str, value: &str) -> reqwest::Result<()> {
        let response = self.client.put(format!("{}/kv/{key}", self.url)).body(value.to_owned()).send().await?;
        response.error_for_status()?.bytes().await.map(drop)
    }
}
