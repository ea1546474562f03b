//! Starts and controls the child processes that run the Annulus and memberlist clusters.
//!
//! A cluster reads one command per line from standard input: `storm`, `idle SECONDS`, `kill` or `leave`. It replies
//! with one line of JSON, and exits at end of input.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use annulus_testkit::measure::fleet::FleetProcess;
use annulus_testkit::measure::process_stats::{has_namespaces, in_namespace};
use anyhow::{Result, bail, ensure};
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
    namespaces: bool,
}

impl Runner {
    pub(crate) fn new(options: &Options) -> Result<Self> {
        let go = if options.no_go { None } else { go_program(options.go.as_deref())? };
        Ok(Self { go, namespaces: has_namespaces() })
    }

    /// Returns the sides in the order in which they run.
    pub(crate) fn sides(&self) -> impl Iterator<Item = Side> + use<> {
        let go = self.go.is_some().then_some(Side::Memberlist);
        [Some(Side::Annulus), go].into_iter().flatten()
    }

    pub(crate) fn start(&self, side: Side, nodes: usize, options: &ClusterOptions) -> Result<Cluster> {
        let own = env::current_exe()?;
        let program = match (side, &self.go) {
            (Side::Memberlist, Some(go)) => go.as_path(),
            (Side::Memberlist, None) => bail!("memberlist takes no part"),
            (Side::Annulus, _) => &own,
        };
        let mut command = if self.namespaces { in_namespace(program) } else { Command::new(program) };
        if side == Side::Annulus {
            command.args(["--threads", if options.threads == Threads::Own { "own" } else { "shared" }]);
        }
        command.arg(if side == Side::Annulus { "--be-cluster" } else { "--nodes" }).arg(nodes.to_string());
        command.args(["--profile", &options.profile, "--compression", &options.compression, "--limit"]);
        command.arg(format!("{}s", options.limit.as_secs()));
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

/// Returns the memberlist program: the given one, or one built with `go`. Returns `None` if Go is not installed.
fn go_program(given: Option<&Path>) -> Result<Option<PathBuf>> {
    if let Some(given) = given {
        return Ok(Some(given.to_owned()));
    }
    if Command::new("go").arg("version").stdout(Stdio::null()).status().is_err() {
        eprintln!("SKIPPED: memberlist, because there is no `go` to build interop/memberlist-bench with");
        return Ok(None);
    }
    let source = annulus_testkit::root().join("interop/memberlist-bench");
    if !source.is_dir() {
        eprintln!(
            "SKIPPED: memberlist, because interop/memberlist-bench is not in the package, only in the repository"
        );
        return Ok(None);
    }
    let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join("memberlist-bench");
    let built = Command::new("go").current_dir(source).args(["build", "-o"]).arg(&program).arg(".").status()?;
    ensure!(built.success(), "interop/memberlist-bench cannot be built");
    Ok(Some(program))
}
