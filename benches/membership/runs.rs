//! Starts and controls the child processes that run the Annulus and memberlist clusters.
//!
//! A cluster reads one command per line from standard input: `storm`, `idle SECONDS` or `leave`. It replies with one
//! line of JSON, and exits at end of input. `victims` also uses `join` (join node 0 in another process), `knows NAME`
//! (which nodes list that member as live), `record` (start recording deaths) and `deaths` (return them).

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use annulus_testkit::measure::fleet::FleetProcess;
use annulus_testkit::measure::process_stats::{has_namespaces, in_namespace};
use annulus_testkit::peers::go;
use anyhow::{Context, Result, bail, ensure};
use serde_json::{Map, Value};

use crate::{ClusterOptions, Options, Threads};

/// The implementation under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Annulus,
    Memberlist,
}

/// Starts Annulus and memberlist clusters as child processes.
pub(crate) struct Runner {
    go: Option<PathBuf>,
}

impl Runner {
    pub(crate) fn new(options: &Options) -> Result<Self> {
        ensure!(has_namespaces(), "this benchmark needs network namespaces; run it as root");
        if options.no_go {
            return Ok(Self { go: None });
        }
        let go = options.go.clone().or_else(|| go::build("memberlist-bench", "memberlist-bench", &[]));
        Ok(Self { go: Some(go.context("Go is missing; install it, or pass --no-go")?) })
    }

    /// Returns the sides in the order in which they run.
    pub(crate) fn sides(&self) -> impl Iterator<Item = Side> + use<> {
        let go = self.go.is_some().then_some(Side::Memberlist);
        [Some(Side::Annulus), go].into_iter().flatten()
    }

    /// Returns the command for a child process. `namespace` wraps its program to select a network namespace.
    pub(crate) fn command(
        &self,
        side: Side,
        nodes: usize,
        options: &ClusterOptions,
        namespace: impl FnOnce(&Path) -> Command,
    ) -> Result<Command> {
        let own = env::current_exe()?;
        let program = match (side, &self.go) {
            (Side::Memberlist, Some(go)) => go.as_path(),
            (Side::Memberlist, None) => bail!("memberlist takes no part"),
            (Side::Annulus, _) => &own,
        };
        let mut command = namespace(program);
        if side == Side::Annulus {
            command.args(["--threads", if options.threads == Threads::Own { "own" } else { "shared" }]);
        } else {
            // Members that start together would gossip in lockstep, which is slower. Annulus randomises its timers.
            command.args(["--stagger", "1s"]);
        }
        command.arg(if side == Side::Annulus { "--be-cluster" } else { "--nodes" }).arg(nodes.to_string());
        command.args(["--profile", &options.profile, "--compression", &options.compression, "--limit"]);
        command.arg(format!("{}s", options.limit.as_secs()));
        Ok(command)
    }

    pub(crate) fn start(&self, side: Side, nodes: usize, options: &ClusterOptions) -> Result<Cluster> {
        let mut command = self.command(side, nodes, options, in_namespace)?;
        eprintln!("{side:?}, {nodes} nodes, {}", options.profile);
        let mut cluster = Cluster { process: FleetProcess::spawn(&mut command)?, nodes, results: Map::new() };
        // The process prints its first line once all its nodes are running.
        cluster.read_reply()?;
        Ok(cluster)
    }
}

/// A running cluster and its results so far. Stops when dropped.
pub(crate) struct Cluster {
    process: FleetProcess,
    pub(crate) nodes: usize,
    results: Map<String, Value>,
}

impl Cluster {
    pub(crate) fn tell(&mut self, command: &str) -> Result<()> {
        self.process.send(command)
    }

    pub(crate) fn read_reply(&mut self) -> Result<()> {
        let answer: Map<String, Value> = serde_json::from_value(self.process.read_reply()?)?;
        self.results.extend(answer);
        Ok(())
    }

    pub(crate) fn ask(&mut self, command: &str) -> Result<()> {
        self.tell(command)?;
        self.read_reply()
    }

    /// Stops the cluster and returns its results.
    pub(crate) fn result(self) -> Value {
        Value::Object(self.results)
    }
}
