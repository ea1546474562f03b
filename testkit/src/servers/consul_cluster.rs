//! Three Consul servers that elect a leader, on ports of the loopback interface.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::cluster::fleet::WAIT_TIMEOUT;
use crate::servers::consul;
use crate::{PortLease, skip_or_fail, wait_until};

const SERVERS: usize = 3;

struct Server {
    /// The ports for HTTP, server RPC and Serf LAN, in that order.
    ports: Vec<u16>,
    data: tempfile::TempDir,
    child: Option<Child>,
}

/// The servers. Killed when dropped.
pub struct ConsulCluster {
    program: PathBuf,
    servers: Vec<Server>,
    client: reqwest::Client,
}

impl ConsulCluster {
    /// Starts the cluster. Reports a skip and returns `None` if Consul is not installed.
    pub async fn start() -> Option<Self> {
        let Some(program) = consul::program() else {
            skip_or_fail("consul is missing; run scripts/fetch-peers");
            return None;
        };
        let lease = PortLease::new(3 * SERVERS).release();
        let servers = lease
            .chunks(3)
            .map(|ports| Server { ports: ports.to_vec(), data: tempfile::tempdir().unwrap(), child: None })
            .collect();
        let client = crate::http_client().timeout(Duration::from_secs(2)).build().unwrap();
        let mut cluster = Self { program, servers, client };
        for number in 0..SERVERS {
            cluster.launch(number);
        }
        cluster.leader().await;
        Some(cluster)
    }

    /// `HOST:PORT` of the HTTP interface of a server.
    pub fn host(&self, number: usize) -> String {
        format!("127.0.0.1:{}", self.servers[number].ports[0])
    }

    /// Returns the process ids of the running servers.
    pub fn process_ids(&self) -> impl Iterator<Item = u32> {
        self.servers.iter().filter_map(|server| Some(server.child.as_ref()?.id()))
    }

    /// Starts a server, or starts it again with its data.
    pub fn launch(&mut self, number: usize) {
        let joins: Vec<_> =
            self.servers.iter().map(|server| format!("-retry-join=127.0.0.1:{}", server.ports[2])).collect();
        let server = &mut self.servers[number];
        let log = std::fs::File::create(server.data.path().join("log")).unwrap();
        let port = |name: &str, index: usize| format!("-{name}-port={}", server.ports[index]);
        let child = Command::new(&self.program)
            .args(["agent", "-server", "-bootstrap-expect=3", "-bind=127.0.0.1", "-client=127.0.0.1"])
            .args(["-log-level=warn", "-dns-port=-1", "-grpc-port=-1", "-serf-wan-port=-1", "-retry-interval=1s"])
            .args([format!("-node=server-{number}"), format!("-data-dir={}", server.data.path().display())])
            .args([port("http", 0), port("server", 1), port("serf-lan", 2)])
            .args(joins)
            .args(["-hcl", "performance { raft_multiplier = 1 }"])
            .env_remove("CONSUL_HTTP_TOKEN")
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        server.child = Some(child);
    }

    pub fn kill(&mut self, number: usize) {
        if let Some(mut child) = self.servers[number].child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Waits for a leader that accepts writes, and returns its number.
    pub async fn leader(&self) -> usize {
        let mut leader = None;
        let found = wait_until(WAIT_TIMEOUT, async || {
            leader = self.ask_leader().await;
            leader.is_some()
        })
        .await;
        assert!(found, "no leader: {}", self.logs());
        leader.unwrap()
    }

    /// Makes every server write a Raft snapshot to its disk.
    pub async fn take_snapshots(&self) {
        for number in 0..SERVERS {
            let request = self.client.get(format!("http://{}/v1/snapshot?stale", self.host(number)));
            request.timeout(WAIT_TIMEOUT).send().await.unwrap().error_for_status().unwrap().bytes().await.unwrap();
        }
    }

    async fn ask_leader(&self) -> Option<usize> {
        for (number, server) in self.servers.iter().enumerate().filter(|(_, server)| server.child.is_some()) {
            let url = format!("http://127.0.0.1:{}/v1/status/leader", server.ports[0]);
            let Ok(answer) = self.client.get(url).send().await else { continue };
            let text = answer.text().await.ok()?;
            let leader = self.servers.iter().position(|server| text == format!("\"127.0.0.1:{}\"", server.ports[1]));
            // A server may still report a killed server as the leader.
            if let Some(leader) = leader.filter(|leader| self.servers[*leader].child.is_some()) {
                let url = format!("http://127.0.0.1:{}/v1/kv/leader-check", self.servers[number].ports[0]);
                let written = self.client.put(url).body("x").send().await;
                return written.is_ok_and(|written| written.status().is_success()).then_some(leader);
            }
        }
        None
    }

    fn logs(&self) -> String {
        let log = |server: &Server| std::fs::read_to_string(server.data.path().join("log")).unwrap_or_default();
        self.servers.iter().map(log).collect()
    }
}

impl Drop for ConsulCluster {
    fn drop(&mut self) {
        for number in 0..self.servers.len() {
            self.kill(number);
        }
    }
}
