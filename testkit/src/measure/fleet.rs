//! The common base of the benchmarks that run a fleet of nodes in a child process.
//!
//! Each implementation runs in its own process, so that its CPU time and memory can be measured. The child prints one
//! line of JSON when its nodes are running. It then replies to each line on standard input with one line of JSON, and
//! exits at end of input. The Go programs in `interop/` follow the same protocol.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use annulus::kv::StoreKind;
use annulus::{Config, Node};
use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::child_process::ChildGuard;
use crate::limits::limited;

/// Maximum time for a fleet to reach an expected state.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Time that a child has to exit after the end of its input, before it is killed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// A handle to a child process that runs a fleet of nodes. The process stops when this is dropped.
pub struct FleetProcess {
    child: ChildGuard,
    replies: mpsc::Receiver<String>,
    reply_timeout: Duration,
}

impl FleetProcess {
    /// Starts the process. Its first reply arrives without a command, once its nodes are running.
    pub fn spawn(command: &mut Command) -> Result<Self> {
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = ChildGuard::from(child.context("cannot start the fleet")?);
        let output = BufReader::new(child.stdout.take().context("the fleet has no standard output")?);
        let (sender, replies) = mpsc::channel();
        std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Ok(Self { child, replies, reply_timeout: Duration::MAX })
    }

    /// Returns the process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the process, for sending signals.
    pub const fn child(&self) -> &ChildGuard {
        &self.child
    }

    /// Kills the process with SIGKILL, and waits until it has exited.
    pub fn kill(mut self) {
        self.child.stop();
    }

    /// Limits the wait for each reply. By default there is no limit.
    pub fn with_reply_timeout(mut self, timeout: Duration) -> Self {
        self.reply_timeout = timeout;
        self
    }

    /// Sends a command without waiting for its reply.
    pub fn send(&mut self, command: &str) -> Result<()> {
        let input = self.child.stdin.as_mut().context("the fleet has no standard input")?;
        writeln!(input, "{command}").context("the fleet has exited")
    }

    /// Blocks until the next reply arrives.
    pub fn read_reply(&mut self) -> Result<Value> {
        let line = self.replies.recv_timeout(self.reply_timeout).context("the fleet did not reply")?;
        serde_json::from_str(&line).with_context(|| format!("the fleet replied {line:?}"))
    }

    /// Sends a command and blocks until its reply arrives.
    pub fn request(&mut self, command: &str) -> Result<Value> {
        self.send(command)?;
        self.read_reply().with_context(|| command.to_owned())
    }
}

impl Drop for FleetProcess {
    fn drop(&mut self) {
        self.child.stdin = None;
        let end = Instant::now() + EXIT_TIMEOUT;
        while self.child.is_running() && Instant::now() < end {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

/// The commands that a child receives from its parent.
pub struct Commands(tokio::sync::mpsc::UnboundedReceiver<String>);

impl Commands {
    /// Reads standard input on a separate thread, so that nodes on the calling thread keep running.
    pub fn from_stdin() -> Self {
        let (sender, receiver) = tokio::sync::mpsc::unbounded_channel();
        std::thread::spawn(move || {
            std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self(receiver)
    }

    /// Returns the next command. At end of input the run is over, and the process exits without a graceful leave.
    pub async fn next_or_exit(&mut self) -> String {
        self.0.recv().await.unwrap_or_else(|| std::process::exit(0))
    }
}

/// Builds the package `interop/NAME`, which is outside the workspace, and returns the path of its executable.
pub fn build_rust_peer(name: &str) -> Result<PathBuf> {
    let target = crate::peers::peers().join(name);
    let built = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["build", "--release", "--locked", "--target-dir"])
        .arg(&target)
        .current_dir(crate::root().join("interop").join(name))
        .status();
    ensure!(built.context("cannot run cargo")?.success(), "interop/{name} does not build");
    Ok(target.join("release").join(name))
}

/// Returns the default configuration, with gossip on a free loopback port, the limits between hosts, and no HTTP
/// server.
pub fn node_config(id: &str, seed: Option<String>) -> Config {
    let mut config = limited(Config::default());
    id.clone_into(&mut config.node.id);
    config.memberlist.bind_addr = vec![Ipv4Addr::LOCALHOST.into()];
    config.memberlist.bind_port = 0;
    config.memberlist.join_members = seed.into_iter().collect();
    config.http.listen = String::new();
    config
}

/// Configures a migration from Consul to gossip, controlled by a runtime file that is reloaded every `period`.
pub fn migrate_from_consul(config: &mut Config, consul: &str, runtime_file: String, period: Duration) {
    crate::cluster::fleet::two_stores(config, StoreKind::Consul, StoreKind::Memberlist);
    consul.clone_into(&mut config.kv.consul.host);
    config.runtime_config.file = vec![runtime_file];
    config.runtime_config.period = period;
}

/// Returns the gossip address of the first node, through which the others join.
pub fn seed(nodes: &[Node]) -> Option<String> {
    nodes.first().and_then(Node::gossip_addr).map(|address| address.to_string())
}

/// Returns the number of live members that a node sees.
pub fn live_count(node: &Node) -> usize {
    node.members().list.iter().filter(|member| member.is_live()).count()
}
