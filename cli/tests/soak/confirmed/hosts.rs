//! Durable agents, each in a network namespace that outlasts its restarts.

use annulus_testkit::child_process::ChildGuard;
use annulus_testkit::cluster::agent::{Agent, AgentBuilder, annulus_command};
use annulus_testkit::cluster::fleet::WAIT_TIMEOUT;
use annulus_testkit::network::{address, enter, new_host, shell};
use annulus_testkit::wait_until;
use serde_json::json;
use tempfile::TempDir;

pub(super) const NODES: usize = 5;

const TOKEN: &str = "a-token-that-only-this-network-sees";

pub(super) struct Hosts {
    pub(super) agents: Vec<Agent>,
    /// The processes that keep the namespaces.
    holders: Vec<ChildGuard>,
    directory: TempDir,
}

fn ip(node: usize) -> String {
    address(node as u8 + 1).to_string()
}

impl Hosts {
    pub(super) async fn start() -> Self {
        let holders = (1..=NODES as u8).map(new_host).collect();
        let mut hosts = Self { agents: Vec::new(), holders, directory: TempDir::new().unwrap() };
        std::fs::write(hosts.directory.path().join("token"), TOKEN).unwrap();
        hosts.agents = (0..NODES).map(|node| hosts.spawn(node)).collect();
        hosts.await_ready(&Vec::from_iter(0..NODES)).await;
        hosts
    }

    fn spawn(&self, node: usize) -> Agent {
        let id = format!("n{node}");
        let config = json!({
            "node": { "id": id, "address": format!("{id}.test:9095"), "data_dir": self.directory.path().join(&id) },
            "http": { "listen": format!("{}:0", ip(node)), "admin_token_file": self.directory.path().join("token") },
            "memberlist": {
                "bind_addr": [ip(node)],
                "encryption_keys": ["MDEyMzQ1Njc4OWFiY2RlZg=="],
                "join_members": Vec::from_iter((0..NODES).map(|seed| format!("{}:7946", ip(seed)))),
                "durable": true,
            },
        });
        let mut command = enter(self.holders[node].id());
        command.arg(annulus_command().get_program());
        let mut agent = AgentBuilder::new(command).config(&config.to_string()).id(&id).spawn();
        agent.authorize(TOKEN);
        agent
    }

    /// Starts the killed `nodes` again.
    pub(super) async fn restart(&mut self, nodes: &[usize]) {
        for node in nodes {
            self.agents[*node].child.wait().unwrap();
            self.agents[*node] = self.spawn(*node);
        }
        self.await_ready(nodes).await;
    }

    async fn await_ready(&mut self, started: &[usize]) {
        for node in started {
            let agent = &mut self.agents[*node];
            agent.listening().await;
            assert!(wait_until(WAIT_TIMEOUT, async || agent.is_ready().await).await, "{}", agent.log());
        }
    }

    /// Silently drops all traffic between `nodes` and the others. The clients still reach every node.
    pub(super) fn cut(&self, nodes: &[usize]) {
        for node in 0..NODES {
            let others = (0..NODES).filter(|other| nodes.contains(other) != nodes.contains(&node));
            let misdirect = |other| format!("ip neigh replace {} lladdr 02:00:00:00:00:01 dev eth0;", ip(other));
            self.shell(node, &others.map(misdirect).collect::<String>());
        }
    }

    pub(super) fn heal(&self) {
        (0..NODES).for_each(|node| self.shell(node, "ip neigh flush dev eth0 nud permanent"));
    }

    fn shell(&self, node: usize, script: &str) {
        shell(&format!("nsenter -n -t {} sh -ec '{script}'", self.holders[node].id()));
    }
}
