//! The harness for `annulus agent` processes.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::Value;
use tempfile::TempDir;

use crate::child_process::{ChildGuard, clean_command, profile_directory};
use crate::cluster::fleet::WAIT_TIMEOUT;
use crate::{http_client, wait_until};

/// Timeout of one HTTP request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the `annulus` command with a clean environment. Cargo builds it for the tests of the package `annulus-cli`.
pub fn annulus_command() -> Command {
    clean_command(profile_directory().join("annulus").to_str().unwrap())
}

/// Prepares an agent that needs more than [`Agent::start`] offers.
pub struct AgentBuilder {
    command: Command,
    directory: TempDir,
    has_config: bool,
    arguments: Vec<String>,
    stderr: Option<Stdio>,
    id: String,
}

impl AgentBuilder {
    /// Uses `command` to run the agent. Without [`config`](Self::config), it needs all its arguments, including
    /// `--log-format json`.
    pub fn new(command: Command) -> Self {
        let directory = TempDir::new().unwrap();
        Self { command, directory, has_config: false, arguments: Vec::new(), stderr: None, id: "the agent".to_owned() }
    }

    /// Writes the configuration file, and adds the arguments `agent --config FILE`.
    pub fn config(mut self, text: &str) -> Self {
        let path = self.file("annulus.yaml");
        fs::write(&path, text).unwrap();
        self.command.args(["agent", "--config"]).arg(path);
        Self { has_config: true, ..self }
    }

    /// Adds arguments at the end of the command line.
    pub fn args(mut self, arguments: &[&str]) -> Self {
        self.arguments.extend(arguments.iter().map(|argument| (*argument).to_owned()));
        self
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.command.env(name, value);
        self
    }

    /// Sets the agent's name in assertion messages.
    pub fn id(self, id: &str) -> Self {
        Self { id: id.to_owned(), ..self }
    }

    /// Redirects the log and keeps its default format. The harness then cannot read the agent's addresses: use
    /// [`spawn`](Self::spawn), and set them yourself.
    pub fn stderr(self, stderr: Stdio) -> Self {
        Self { stderr: Some(stderr), ..self }
    }

    /// Returns a path in the agent's temporary directory.
    pub fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts the process and returns at once.
    pub fn spawn(self) -> Agent {
        let Self { mut command, directory, has_config, arguments, stderr, id } = self;
        if has_config && stderr.is_none() {
            command.args(["--log-format", "json"]);
        }
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped());
        Agent {
            child: spawn(&mut command, directory.path(), stderr),
            id,
            url: String::new(),
            gossip: None,
            client: http_client().timeout(REQUEST_TIMEOUT).build().unwrap(),
            command,
            log_position: AtomicUsize::new(0),
            directory,
        }
    }

    /// Starts the process and blocks until its HTTP server listens.
    pub fn start(self) -> Agent {
        let mut agent = self.spawn();
        agent.block_until_listening();
        agent
    }
}

fn spawn(command: &mut Command, directory: &Path, stderr: Option<Stdio>) -> ChildGuard {
    command.stderr(stderr.unwrap_or_else(|| File::create(directory.join("log")).unwrap().into()));
    let child = command.spawn().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
    // Close this process's copy of the log's descriptor.
    command.stderr(Stdio::null());
    child.into()
}

/// An agent process. Killed when dropped.
pub struct Agent {
    /// The process. Its standard output is a pipe.
    pub child: ChildGuard,
    /// The name in assertion messages.
    pub id: String,
    /// `http://HOST:PORT`, once the agent listens.
    pub url: String,
    /// The gossip address, once the agent listens, if it gossips.
    pub gossip: Option<String>,
    /// The client for [`request`](Self::request).
    pub client: reqwest::Client,
    command: Command,
    /// The number of bytes of the log that [`wait_for_log`](Self::wait_for_log) has consumed.
    log_position: AtomicUsize,
    directory: TempDir,
}

/// The process and its log.
impl Agent {
    /// Returns a builder for an agent with this configuration.
    pub fn builder(config: &str) -> AgentBuilder {
        AgentBuilder::new(annulus_command()).config(config)
    }

    /// Starts an agent, and waits until the first instance of its first ring is ACTIVE.
    pub fn start(config: &str) -> Self {
        let agent = Self::start_with(config, &[]);
        agent.eventually_in_ring("ACTIVE");
        agent
    }

    /// Starts an agent with extra arguments, and waits only until it listens.
    pub fn start_with(config: &str, arguments: &[&str]) -> Self {
        Self::builder(config).args(arguments).start()
    }

    /// Kills the process if it still runs, and starts it again with an empty log.
    pub fn restart(&mut self) {
        self.child.stop();
        self.child = spawn(&mut self.command, self.directory.path(), None);
        *self.log_position.get_mut() = 0;
        self.block_until_listening();
    }

    /// Waits until the HTTP server listens, without blocking the runtime.
    pub async fn listening(&mut self) {
        let listens = wait_until(WAIT_TIMEOUT, async || self.read_addresses()).await;
        assert!(listens, "{} does not listen:\n{}", self.id, self.log());
    }

    fn block_until_listening(&mut self) {
        let listens = poll(|| self.read_addresses().then_some(()));
        assert!(listens.is_some(), "{} does not listen:\n{}", self.id, self.log());
    }

    /// Reads the addresses from the log, and returns whether the HTTP server listens.
    fn read_addresses(&mut self) -> bool {
        let running = self.child.is_running();
        let Some(http) = self.logged_address("HTTP is listening") else {
            assert!(running, "{} has exited:\n{}", self.id, self.log());
            return false;
        };
        self.url = format!("http://{http}");
        // The agent logs its gossip address before its HTTP address, so that line is already there.
        self.gossip = self.logged_address("gossip is listening");
        true
    }

    /// Returns the address in the first log line with this message.
    pub fn logged_address(&self, message: &str) -> Option<String> {
        let log = self.log();
        let mut lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        lines.find(|line| line["fields"]["message"] == message)?["fields"]["address"].as_str().map(str::to_owned)
    }

    /// Returns `HOST:PORT` of the HTTP server.
    pub fn http(&self) -> &str {
        self.url.trim_start_matches("http://")
    }

    /// Returns a path in the agent's temporary directory.
    pub fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the complete lines of the log since the last start.
    pub fn log(&self) -> String {
        let mut bytes = fs::read(self.file("log")).unwrap_or_default();
        bytes.truncate(bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1));
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Waits for a log line that `find` accepts. The next call continues after that line.
    #[track_caller]
    pub fn wait_for_log<T>(&self, find: impl Fn(&str) -> Option<T>) -> T {
        let found = poll(|| {
            self.log()[self.log_position.load(Ordering::Relaxed)..].split_inclusive('\n').find_map(|line| {
                self.log_position.fetch_add(line.len(), Ordering::Relaxed);
                find(line.trim_end())
            })
        });
        found.unwrap_or_else(|| panic!("not in the log of {}:\n{}", self.id, self.log()))
    }

    /// Waits until the process exits. Returns its exit code, or `None` if a signal ended it.
    pub fn ends_with(&mut self) -> Option<i32> {
        self.child.wait_for_exit(WAIT_TIMEOUT)
    }
}

/// `annulus` commands that query the agent.
impl Agent {
    /// Returns a command that is directed at this agent.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = annulus_command();
        command.args(arguments).env("ANNULUS_NODE", &self.url).stdin(Stdio::null());
        command
    }

    /// Runs a command, which may fail.
    pub fn ask(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Runs a command that must succeed, and returns its standard output.
    #[track_caller]
    pub fn text(&self, arguments: &[&str]) -> String {
        let output = self.ask(arguments);
        assert_eq!(output.status.code(), Some(0), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs a step of a guided migration with the binary `program`. It must succeed within `timeout`.
    pub async fn migrate(&self, program: &str, step: &str, timeout: Duration) {
        let mut command = tokio::process::Command::from(clean_command(program));
        command.args(["migrate", step, "--node", self.http()]).stdin(Stdio::null()).kill_on_drop(true);
        let output = tokio::time::timeout(timeout, command.output()).await;
        let succeeded = matches!(&output, Ok(Ok(output)) if output.status.success());
        assert!(succeeded, "{step}: {output:?}\n{}\n{}", self.get("/api/v1/migration/guide").await.1, self.log());
    }

    /// Runs a command with `--output json`, and parses its output as a single object.
    #[track_caller]
    pub fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.text(&[arguments, &["--output", "json"]].concat())).unwrap()
    }

    /// Repeats a command until it succeeds and its JSON output satisfies `condition`.
    #[track_caller]
    pub fn eventually(&self, arguments: &[&str], condition: impl Fn(&Value) -> bool) {
        let mut last = None;
        let done = poll(|| {
            let output = last.insert(self.ask(arguments));
            let json = serde_json::from_slice(&output.stdout).unwrap_or_default();
            (output.status.success() && condition(&json)).then_some(())
        });
        assert!(done.is_some(), "{arguments:?}: {last:?}");
    }

    /// Waits until the first instance of the first ring has this state.
    #[track_caller]
    pub fn eventually_in_ring(&self, state: &str) {
        self.eventually(&["ring", "--output", "json"], |rings| rings["rings"][0]["instances"][0]["state"] == state);
    }
}

/// HTTP requests to the agent. The status is 0 if there was no response.
impl Agent {
    /// Adds the admin token to all further requests.
    pub fn authorize(&mut self, token: &str) {
        let header = (reqwest::header::AUTHORIZATION, format!("Bearer {token}").parse().unwrap());
        let client = http_client().timeout(REQUEST_TIMEOUT).default_headers([header].into_iter().collect());
        self.client = client.build().unwrap();
    }

    /// Sends a request, and returns the status and body.
    pub async fn request(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        send(&self.client, method, &format!("{}{path}", self.url), body).await
    }

    /// Like [`request`](Self::request), for tests without a runtime.
    pub fn blocking_request(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        blocking_request(method, &format!("{}{path}", self.url), body)
    }

    /// Sends a GET request, and returns the status and body.
    pub async fn get(&self, path: &str) -> (u16, String) {
        self.request("GET", path, "").await
    }

    /// Returns the JSON at `path`, or null.
    pub async fn get_json(&self, path: &str) -> Value {
        serde_json::from_str(&self.get(path).await.1).unwrap_or_default()
    }

    /// Returns whether the readiness probe passes.
    pub async fn is_ready(&self) -> bool {
        self.get("/ready").await.0 == 200
    }

    /// Returns the ids of the healthy, ACTIVE instances of a ring.
    pub async fn active_instances(&self, ring: &str) -> Vec<String> {
        let ring = self.get_json(&format!("/api/v1/rings/{ring}")).await;
        let instances = ring["instances"].as_array().into_iter().flatten();
        let active = instances.filter(|instance| instance["healthy"] == true && instance["state"] == "ACTIVE");
        active.map(|instance| instance["id"].as_str().unwrap().to_owned()).collect()
    }

    /// Returns the state of a member as this agent sees it, or an empty string.
    pub async fn member_state(&self, name: &str) -> String {
        let members = self.get_json("/api/v1/members").await;
        let found = members["members"].as_array().into_iter().flatten().find(|member| member["name"] == name);
        found.and_then(|member| member["state"].as_str()).unwrap_or_default().to_owned()
    }

    /// Returns the text of the first problem with this code.
    pub async fn problem(&self, code: &str) -> Option<String> {
        let problems = self.get_json("/api/v1/problems").await;
        let found = problems["problems"].as_array().into_iter().flatten().find(|problem| problem["code"] == code);
        found.and_then(|problem| problem["text"].as_str()).map(str::to_owned)
    }
}

/// Sends a request from a thread without a runtime. Returns the status and body, with status 0 if there is no response.
pub fn blocking_request(method: &str, url: &str, body: &str) -> (u16, String) {
    // A pooled connection would outlive the runtime that drives it, so each call has its own client.
    let client = http_client().timeout(REQUEST_TIMEOUT).build().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(send(&client, method, url, body))
}

async fn send(client: &reqwest::Client, method: &str, url: &str, body: &str) -> (u16, String) {
    let exchange = async {
        let response = client.request(method.parse::<Method>().unwrap(), url).body(body.to_owned()).send().await?;
        Ok::<_, reqwest::Error>((response.status().as_u16(), response.text().await?))
    };
    exchange.await.unwrap_or_default()
}

/// Blocks until `attempt` returns a value. Returns `None` on timeout.
fn poll<T>(mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    let end = Instant::now() + WAIT_TIMEOUT;
    loop {
        let result = attempt();
        if result.is_some() || Instant::now() >= end {
            return result;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}
