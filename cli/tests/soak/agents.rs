//! A fleet of `annulus agent` processes.

use std::path::PathBuf;
use std::time::Duration;

use tempfile::TempDir;

use annulus_testkit::child_process::clean_command;
use annulus_testkit::cluster::agent::{Agent, AgentBuilder};
use annulus_testkit::cluster::fleet::{RING, WAIT_TIMEOUT};
use annulus_testkit::limits::limited_agent;
use annulus_testkit::wait_until;

/// The longest wait for a large store to reach an agent.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);

/// The processes of one cluster.
pub(crate) struct Agents {
    directory: TempDir,
    pub(crate) client: reqwest::Client,
    pub(crate) list: Vec<Agent>,
    /// The executable for new agents.
    pub(crate) program: PathBuf,
    /// Additional configuration.
    pub(crate) more: String,
    /// Whether each agent has a data directory, so that its tokens and state survive a restart.
    pub(crate) have_disks: bool,
    /// Whether each agent also keeps the values in that directory.
    pub(crate) durable: bool,
    heartbeat: Duration,
    /// Keeps the fleet apart from another test's node that takes over the port of a stopped seed.
    label: String,
    /// The logs of the processes that [`Agents::restart_first`] has stopped.
    earlier_logs: Vec<String>,
}

impl Agents {
    pub(crate) fn new(heartbeat: Duration) -> Self {
        let client = annulus_testkit::http_client().timeout(Duration::from_secs(10)).build().unwrap();
        let program = env!("CARGO_BIN_EXE_annulus").into();
        Self {
            directory: tempfile::tempdir().unwrap(),
            client,
            list: Vec::new(),
            program,
            more: String::new(),
            have_disks: false,
            durable: false,
            heartbeat,
            label: format!("soak-{}", rand::random::<u32>()),
            earlier_logs: Vec::new(),
        }
    }

    /// Returns an empty fleet with the default heartbeat period, and a client that waits for long listings.
    pub(crate) fn for_large_stores() -> Self {
        let client = annulus_testkit::http_client().timeout(WAIT_TIMEOUT).build().unwrap();
        Self { client, ..Self::new(Duration::from_secs(5)) }
    }

    /// Starts an agent that joins through the first three. `shell` is a command prefix such as `ulimit -n 64;`.
    pub(crate) fn spawn(&mut self, id: &str, shell: &str) {
        let seeds: Vec<_> =
            self.list.iter().take(3).flat_map(|agent| &agent.gossip).map(|seed| format!("'{seed}'")).collect();
        let seconds = self.heartbeat.as_secs();
        let mut disk = String::new();
        let mut tokens = String::new();
        if self.have_disks {
            disk = self.directory.path().join(id).display().to_string();
            tokens = format!("{disk}/tokens");
            std::fs::create_dir_all(&disk).unwrap();
        }
        let durable = self.durable;
        let label = &self.label;
        let config = format!(
            "node: {{ id: {id}, address: '{id}.test:9095', data_dir: '{disk}' }}\n\
             memberlist: {{ bind_addr: [127.0.0.1], bind_port: 0, join_members: [{}], rejoin_interval: 2s, \
             durable: {durable}, cluster_label: {label} }}\n\
             rings: [{{ name: {RING}, num_tokens: 32, heartbeat_period: {seconds}s, heartbeat_timeout: {}s, \
             min_ready_duration: 0s, auto_forget_unhealthy_periods: 2, tokens_file_path: '{tokens}' }}]\n\
             http: {{ listen: '127.0.0.1:0' }}\n{}",
            seeds.join(", "),
            seconds * 4,
            self.more,
        );
        let mut command = clean_command("sh");
        command.arg("-c").arg(format!(r#"{shell} exec "$0" "$@""#)).arg(&self.program);
        let mut agent = AgentBuilder::new(limited_agent(command)).config(&config).id(id).spawn();
        agent.client = self.client.clone();
        self.list.push(agent);
    }

    /// Waits until the newest agent logs its addresses.
    pub(crate) async fn listening(&mut self) {
        let agent = self.list.last_mut().expect("an agent");
        agent.listening().await;
        assert!(agent.gossip.is_some(), "{} does not gossip: {}", agent.id, agent.log());
    }

    /// Creates a fleet of `count` agents, and waits until each sees all of them.
    pub(crate) async fn start(heartbeat: Duration, count: usize) -> Self {
        let mut agents = Self::new(heartbeat);
        agents.fill(count).await;
        agents
    }

    /// Starts `count` agents, and waits until each sees all of them.
    pub(crate) async fn fill(&mut self, count: usize) {
        for number in 1..=count {
            self.spawn(&format!("n{number:03}"), "");
            self.listening().await;
        }
        self.see(&self.ids()).await;
    }

    /// Stops the first agent gracefully and restarts it with the same name.
    pub(crate) async fn restart_first(&mut self) {
        let mut first = self.list.remove(0);
        first.child.signal("TERM");
        let left = wait_until(WAIT_TIMEOUT, async || !first.child.is_running()).await;
        assert!(left, "{} does not leave: {}", first.id, first.log());
        self.earlier_logs.push(first.log());
        let id = first.id.clone();
        self.spawn(&id, "");
        self.listening().await;
    }

    /// Waits until the newest agent is ready, and returns it.
    pub(crate) async fn newest_ready(&self) -> &Agent {
        let agent = self.list.last().expect("an agent");
        let is_ready = wait_until(CATCH_UP_TIMEOUT, async || agent.is_ready().await).await;
        assert!(is_ready, "{} is not ready: {}\n{}", agent.id, agent.get("/ready").await.1, agent.log());
        agent
    }

    /// Asserts that no process, running or restarted, has suspected a member of having failed.
    pub(crate) fn assert_none_was_suspected(&self) {
        for log in self.list.iter().map(Agent::log).chain(self.earlier_logs.clone()) {
            assert!(log.contains("member_joined"), "the log lacks the membership events:\n{log}");
            assert!(!log.contains("member_suspected"), "a member was suspected:\n{log}");
        }
    }

    pub(crate) fn ids(&self) -> Vec<String> {
        self.list.iter().map(|agent| agent.id.clone()).collect()
    }

    /// Waits until every agent is ready and sees exactly these instances as alive.
    pub(crate) async fn see(&self, ids: &[String]) {
        for agent in &self.list {
            let mut seen = Vec::new();
            let complete = wait_until(WAIT_TIMEOUT * 3, async || {
                seen = agent.active_instances(RING).await;
                seen == ids && agent.is_ready().await
            })
            .await;
            assert!(complete, "{} sees {seen:?}, expected {ids:?}", agent.id);
        }
    }

    /// Kills these agents with SIGKILL.
    pub(crate) fn kill(&mut self, ids: &[String]) {
        let (dead, alive): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.list).into_iter().partition(|agent| ids.contains(&agent.id));
        self.list = alive;
        for mut agent in dead {
            let _ = agent.child.kill();
        }
    }
}
