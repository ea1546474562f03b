//! A fleet of `annulus agent` processes.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use annulus_testkit::child_process::{ChildGuard, clean_command};
use annulus_testkit::cluster::fleet::{RING, WAIT_TIMEOUT};
use annulus_testkit::wait_until;

/// A process. Killed when it is dropped.
pub(crate) struct Agent {
    pub(crate) id: String,
    pub(crate) child: ChildGuard,
    log: PathBuf,
    /// Where it listens; known once it has started.
    http: String,
    gossip: String,
}

impl Agent {
    pub(crate) fn gossip(&self) -> &str {
        &self.gossip
    }

    pub(crate) fn http(&self) -> &str {
        &self.http
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// The value of a field of a line in the log.
    fn logged(&self, message: &str, field: &str) -> Option<String> {
        self.log().lines().find_map(|line| {
            let line: Value = serde_json::from_str(line).ok()?;
            (line["fields"]["message"] == message).then(|| line["fields"][field].as_str().unwrap().to_owned())
        })
    }

    /// Status and body of an answer; `None` when there was none.
    pub(crate) async fn get(&self, client: &reqwest::Client, path: &str) -> Option<(u16, String)> {
        let response = client.get(format!("http://{}{path}", self.http)).send().await.ok()?;
        let status = response.status().as_u16();
        Some((status, response.text().await.ok()?))
    }

    /// The ids of the healthy, ACTIVE instances that it sees.
    pub(crate) async fn active(&self, client: &reqwest::Client) -> Vec<String> {
        let Some((200, text)) = self.get(client, &format!("/api/v1/rings/{RING}")).await else { return Vec::new() };
        let ring: Value = serde_json::from_str(&text).unwrap();
        let instances = ring["instances"].as_array().cloned().unwrap_or_default();
        let living = instances.iter().filter(|instance| instance["healthy"] == true && instance["state"] == "ACTIVE");
        living.map(|instance| instance["id"].as_str().unwrap().to_owned()).collect()
    }

    pub(crate) async fn is_ready(&self, client: &reqwest::Client) -> bool {
        self.get(client, "/ready").await.is_some_and(|(status, _)| status == 200)
    }
}

/// The processes of one cluster.
pub(crate) struct Agents {
    directory: TempDir,
    pub(crate) client: reqwest::Client,
    pub(crate) list: Vec<Agent>,
    /// The executable for new agents.
    pub(crate) program: PathBuf,
    /// The shell prefix for restarted agents, as in [`Agents::spawn`].
    pub(crate) shell: &'static str,
    /// Additional configuration.
    pub(crate) more: String,
    /// Whether they have a directory for their tokens and their state, which outlives them.
    pub(crate) have_disks: bool,
    heartbeat: Duration,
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
            shell: "",
            more: String::new(),
            have_disks: false,
            heartbeat,
        }
    }

    /// Starts an agent that joins through the first three. `shell` is a command prefix such as `ulimit -n 64;`.
    pub(crate) fn spawn(&mut self, id: &str, shell: &str) {
        let seeds: Vec<_> = self.list.iter().take(3).map(|agent| format!("'{}'", agent.gossip)).collect();
        let seconds = self.heartbeat.as_secs();
        let (mut disk, mut tokens) = (String::new(), String::new());
        if self.have_disks {
            disk = self.directory.path().join(id).display().to_string();
            tokens = format!("{disk}/tokens");
            std::fs::create_dir_all(&disk).unwrap();
        }
        let config = format!(
            "node: {{ id: {id}, address: '127.0.0.1:9095', data_dir: '{disk}' }}\n\
             memberlist: {{ bind_addr: [127.0.0.1], bind_port: 0, join_members: [{}], rejoin_interval: 2s }}\n\
             rings: [{{ name: {RING}, num_tokens: 32, heartbeat_period: {seconds}s, heartbeat_timeout: {}s, \
             min_ready_duration: 0s, auto_forget_unhealthy_periods: 2, tokens_file_path: '{tokens}' }}]\n\
             http: {{ listen: '127.0.0.1:0' }}\n{}",
            seeds.join(", "),
            seconds * 4,
            self.more,
        );
        let path = self.directory.path().join(format!("{id}.yaml"));
        std::fs::write(&path, config).unwrap();
        let log = self.directory.path().join(format!("{id}.log"));
        let mut command = clean_command("sh");
        command.arg("-c").arg(format!(
            "{shell} exec '{}' agent --config '{}' --log-format json",
            self.program.display(),
            path.display()
        ));
        let file = std::fs::File::create(&log).unwrap();
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(file).spawn().unwrap();
        self.list.push(Agent {
            id: id.to_owned(),
            child: child.into(),
            log,
            http: String::new(),
            gossip: String::new(),
        });
    }

    /// Waits until the newest agent logs its address.
    pub(crate) async fn listening(&mut self) {
        let agent = self.list.last_mut().expect("an agent");
        let listens = wait_until(WAIT_TIMEOUT, async || {
            let http = agent.logged("HTTP is listening", "address");
            let gossip = agent.logged("gossip is listening", "address");
            (agent.http, agent.gossip) = (http.unwrap_or_default(), gossip.unwrap_or_default());
            !agent.http.is_empty() && !agent.gossip.is_empty()
        })
        .await;
        assert!(listens, "{} does not listen: {}", agent.id, agent.log());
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
        let id = first.id.clone();
        self.spawn(&id, self.shell);
        self.listening().await;
    }

    pub(crate) fn ids(&self) -> Vec<String> {
        self.list.iter().map(|agent| agent.id.clone()).collect()
    }

    /// Waits until each sees exactly these instances alive, and is ready.
    pub(crate) async fn see(&self, ids: &[String]) {
        for agent in &self.list {
            let mut seen = Vec::new();
            let complete = wait_until(WAIT_TIMEOUT * 3, async || {
                seen = agent.active(&self.client).await;
                seen == ids && agent.is_ready(&self.client).await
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
