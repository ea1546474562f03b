//! Agents whose suspicions and heartbeats outlast any test, so that only the evidence of a crash can explain a death.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddrV4};
use std::process::Command;
use std::time::Duration;

use annulus_testkit::cluster::agent::{Agent, AgentBuilder, annulus_command};
use annulus_testkit::cluster::fleet::{RING, WAIT_TIMEOUT, until};
use annulus_testkit::peers::loopback::Loopback;
use annulus_testkit::wait_until;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

pub(super) const KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZg==";
const TOKEN: &str = "a-token-that-only-this-test-sees";

/// Each agent has an IP address of its own, so it can restart on this port.
pub(super) const GOSSIP_PORT: u16 = 7946;

/// The agents `n0`, `n1` and so on.
pub(super) struct Fleet {
    pub(super) agents: Vec<Agent>,
    seed: Option<String>,
    token: NamedTempFile,
    addresses: Vec<Loopback>,
}

impl Fleet {
    pub(super) fn empty() -> Self {
        let token = NamedTempFile::new().unwrap();
        std::fs::write(&token, TOKEN).unwrap();
        Self { agents: Vec::new(), seed: None, token, addresses: Vec::new() }
    }

    /// Starts agents on loopback with these further `memberlist` settings, and waits until all are healthy.
    pub(super) async fn start(count: usize, settings: &Value) -> Self {
        let mut fleet = Self::empty();
        for _ in 0..count {
            let ip = fleet.lease_address();
            fleet.add(annulus_command(), ip, settings).await;
        }
        fleet.await_health().await;
        fleet
    }

    pub(super) fn lease_address(&mut self) -> IpAddr {
        let address = Loopback::lease();
        let ip = address.ip();
        self.addresses.push(address);
        ip
    }

    /// Starts one more agent with `command`. It joins the first one.
    pub(super) async fn add(&mut self, command: Command, ip: IpAddr, settings: &Value) {
        let id = format!("n{}", self.agents.len());
        let mut memberlist = json!({
            "bind_addr": [ip],
            "bind_port": GOSSIP_PORT,
            "join_members": [self.seed.get_or_insert_with(|| format!("{ip}:{GOSSIP_PORT}"))],
            "limit_loopback": true,
            "suspicion_mult": 10_000,
        });
        memberlist.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
        let config = json!({
            "node": { "id": id, "address": format!("{id}.test:9095") },
            "http": { "listen": format!("{ip}:0"), "admin_token_file": self.token.path(), "drills_enabled": true },
            "memberlist": memberlist,
            "rings": [{ "name": RING, "num_tokens": 8, "heartbeat_timeout": "1h", "min_ready_duration": "0s" }],
        });
        let mut agent = AgentBuilder::new(command).config(&config.to_string()).id(&id).spawn();
        agent.authorize(TOKEN);
        agent.listening().await;
        self.agents.push(agent);
    }

    /// Waits until `condition` holds for every agent.
    pub(super) async fn await_all(&self, what: &str, condition: impl AsyncFn(&Agent) -> bool) {
        for agent in &self.agents {
            let holds = wait_until(WAIT_TIMEOUT, async || condition(agent).await).await;
            assert!(holds, "{} timed out waiting until {what}:\n{}", agent.id, agent.log());
        }
    }

    /// Waits until every agent sees a member in this state.
    pub(super) async fn await_state(&self, name: &str, state: &str) {
        self.await_all(&format!("{name} is {state}"), async |agent| agent.member_state(name).await == state).await;
    }

    /// Waits until all agents see each other as alive, and their lookups use no other instance.
    pub(super) async fn await_health(&self) {
        let ids: Vec<_> = self.agents.iter().map(|agent| agent.id.clone()).collect();
        for id in &ids {
            self.await_state(id, "alive").await;
        }
        self.await_all(&format!("{ids:?} are healthy"), async |agent| agent.active_instances(RING).await == ids).await;
    }

    /// Kills the last agent, and waits until the others have declared it dead and their lookups skip it.
    pub(super) async fn kill_last(&mut self) {
        let mut victim = self.agents.pop().unwrap();
        await_idle_connections(&victim).await;
        victim.child.stop();
        self.await_state(&victim.id, "dead").await;
        self.await_health().await;
    }

    /// Asserts that every agent has declared exactly these members dead.
    pub(super) async fn assert_deaths(&self, names: &[&str]) {
        self.await_all("the deaths are logged", async |agent| deaths(agent).len() >= names.len()).await;
        for agent in &self.agents {
            assert_eq!(deaths(agent), names, "{}", agent.log());
        }
    }
}

/// Waits until two connections to an agent's gossip port have lasted a second, which no exchange does.
pub(super) async fn await_idle_connections(agent: &Agent) {
    let address: SocketAddrV4 = agent.gossip.as_ref().unwrap().parse().unwrap();
    let local = format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port());
    let peers = || -> BTreeSet<String> {
        const ESTABLISHED: &str = "01";
        let table = std::fs::read_to_string(format!("/proc/{}/net/tcp", agent.child.id())).unwrap();
        let rows = table.lines().map(|line| Vec::from_iter(line.split_whitespace()));
        rows.filter(|row| row[1] == local && row[3] == ESTABLISHED).map(|row| row[2].to_owned()).collect()
    };
    until(&format!("{} has two idle connections", agent.id), async || {
        let before = peers();
        tokio::time::sleep(Duration::from_secs(1)).await;
        peers().intersection(&before).count() >= 2
    })
    .await;
}

/// Returns the members that an agent has declared dead, in order.
pub(super) fn deaths(agent: &Agent) -> Vec<String> {
    let log = agent.log();
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let deaths = lines.filter(|line| line["fields"]["kind"] == "member_failed");
    deaths.map(|line| line["fields"]["member"].as_str().unwrap().to_owned()).collect()
}
