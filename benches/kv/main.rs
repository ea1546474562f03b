//! Compares the cost of ring heartbeats over gossip with dskit: N nodes in one process, using dskit's transport.
//!
//! ```sh
//! cargo bench --bench kv -- --rings                  # nodes that keep a ring ready for lookups: 90 seconds
//! cargo bench --bench kv -- --instances 300,1000     # nodes that only watch the key: three minutes
//! cargo bench --bench kv -- --side annulus,tombstones --nodes 3      # the cost of a full budget of tombstones
//! ```
//!
//! The sides run one after the other, each in its own process and network namespace (needs root). The instances are
//! spread over the nodes. Like a lifecycler, each instance writes a heartbeat every `--beat` with a compare-and-swap on
//! its node's store. Every node watches the ring's key or, with `--rings`, maintains a ring for lookups as a server
//! does. The first window of the measurement starts after two beats.
//!
//! | file | subject |
//! |---|---|
//! | `fleet` | the process with N Annulus nodes; `interop/dskit-kv-bench` is the other side |
//! | `heartbeats` | writes heartbeats and measures their age at other nodes |
//! | `report` | the table |
//! | `tombstones` | fills the budgets for removed entries and deleted keys |
//!
//! `--mixed` puts both implementations in one cluster, and `--side annulus` or `--side dskit` runs only one, for
//! profiling. `--side whole` is Annulus with full entries.

mod fleet;
mod heartbeats;
mod report;
mod tombstones;

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use annulus::internal::parse_duration;
use annulus_testkit::measure::process_stats;
use annulus_testkit::peers::go;
use anyhow::{Context, Result, ensure};
use clap::{Args, Parser, ValueEnum};
use serde_json::Value;

use self::report::Run;

/// Measures the cost of ring heartbeats over gossip.
#[derive(Debug, Parser)]
struct Options {
    /// Sizes of the ring, with 128 tokens an instance.
    #[arg(long, value_delimiter = ',', default_value = "300")]
    instances: Vec<usize>,
    /// Which implementations to run.
    #[arg(long, value_delimiter = ',', default_value = "annulus,whole,dskit")]
    side: Vec<Side>,
    /// Both sides in one cluster, with half of the nodes and instances each.
    #[arg(long)]
    mixed: bool,
    #[command(flatten)]
    fleet: FleetOptions,
    /// Internal: run as the child process that hosts the nodes, with this many instances.
    #[arg(long, hide = true)]
    be_fleet: Option<usize>,
    /// Passed by `cargo bench`; ignored.
    #[arg(long, hide = true)]
    bench: bool,
}

/// An implementation and its encoding of heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Side {
    /// Annulus with compact heartbeats, its default.
    Annulus,
    /// Annulus sending whole entries, as dskit does (`compact_gossip: false`).
    Whole,
    /// Annulus with as many old tombstones as its default limits allow.
    Tombstones,
    Dskit,
}

impl Side {
    const fn title(self) -> &'static str {
        match self {
            Self::Annulus => "Annulus",
            Self::Whole => "Annulus, full entries",
            Self::Tombstones => "Annulus, full of tombstones",
            Self::Dskit => "dskit",
        }
    }
}

/// Options of the child process.
#[derive(Clone, Debug, Args)]
struct FleetOptions {
    /// How many nodes.
    #[arg(long, default_value_t = 20)]
    nodes: usize,
    /// Number of windows in which the nodes are measured.
    #[arg(long, default_value_t = 3)]
    windows: usize,
    /// Length of a window, in seconds.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Time between the heartbeats of an instance.
    #[arg(long, default_value = "5s", value_parser = parse_duration)]
    beat: Duration,
    /// Every node maintains a ring for lookups, instead of only watching the key.
    #[arg(long)]
    rings: bool,
    /// Internal: the child process sends whole entries.
    #[arg(long, hide = true)]
    whole: bool,
    /// Internal: the child process fills its store with tombstones.
    #[arg(long, hide = true)]
    tombstones: bool,
    /// Join the other side at this address, and write every other instance: with `--mixed`.
    #[arg(long, hide = true)]
    join: Option<String>,
}

fn main() -> Result<()> {
    let options = Options::parse();
    if let Some(instances) = options.be_fleet {
        return fleet::main(instances, &options.fleet);
    }
    let isolated = process_stats::has_namespaces();
    ensure!(isolated || options.mixed, "this benchmark needs network namespaces; run it as root");
    if options.mixed || options.side.contains(&Side::Dskit) {
        // Build before any node starts, because the nodes of a mixed cluster wait only a minute for the other side.
        dskit_program()?;
    }
    let mut runs = Vec::new();
    for instances in options.instances.iter().copied() {
        if options.mixed {
            runs.extend(mixed(instances, &options.fleet)?);
            continue;
        }
        for side in options.side.iter().copied() {
            runs.push(run(side, instances, None, &options.fleet).context(side.title())?);
        }
    }
    report::print(&runs, &options);
    Ok(())
}

fn dskit_program() -> Result<PathBuf> {
    go::build("dskit-kv-bench", "dskit-kv-bench", &[]).context("Go is missing")
}

/// Runs Annulus and dskit nodes in one cluster. Network traffic cannot be attributed to either implementation in this
/// mode.
fn mixed(instances: usize, options: &FleetOptions) -> Result<[Run; 2]> {
    let port = Some(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port());
    let half = FleetOptions { nodes: options.nodes / 2, ..options.clone() };
    let (dskit, annulus) = std::thread::scope(|scope| {
        let dskit = scope.spawn(|| run(Side::Dskit, instances, port, &half));
        let annulus = run(Side::Annulus, instances, port, &half);
        (dskit.join(), annulus)
    });
    let dskit = dskit.map_err(|_| anyhow::anyhow!("dskit's side panicked"))?;
    let mut runs = [annulus.context("Annulus")?, dskit.context("dskit")?];
    for window in runs.iter_mut().flat_map(|run| &mut run.windows) {
        window["kb_per_s"] = Value::Null;
    }
    Ok(runs)
}

/// Runs one side: alone in a network namespace, or in a mixed cluster whose first dskit node listens on `mixed_port`.
fn run(side: Side, instances: usize, mixed_port: Option<u16>, options: &FleetOptions) -> Result<Run> {
    let (program, size_flag) = match side {
        Side::Dskit => (dskit_program()?, "--instances"),
        Side::Annulus | Side::Whole | Side::Tombstones => (std::env::current_exe()?, "--be-fleet"),
    };
    eprintln!("{}: {instances} instances", side.title());
    let mut command = if mixed_port.is_some() { Command::new(program) } else { process_stats::in_namespace(&program) };
    command.args([size_flag, &instances.to_string(), "--nodes", &options.nodes.to_string()]);
    command.args(["--windows", &options.windows.to_string(), "--seconds", &options.seconds.to_string()]);
    command.args(["--beat", &format!("{}ms", options.beat.as_millis())]);
    command.args(options.rings.then_some("--rings")).args((side == Side::Whole).then_some("--whole"));
    command.args((side == Side::Tombstones).then_some("--tombstones"));
    if let Some(port) = mixed_port {
        match side {
            Side::Dskit => command.args(["--mixed", "--port", &port.to_string()]),
            Side::Annulus | Side::Whole | Side::Tombstones => command.args(["--join", &format!("127.0.0.1:{port}")]),
        };
    }
    let done = command.stderr(Stdio::inherit()).output()?;
    ensure!(done.status.success(), "it ended with {}", done.status);
    let windows = serde_json::Deserializer::from_slice(&done.stdout).into_iter::<Value>();
    Ok(Run { instances, side, windows: windows.collect::<Result<_, _>>()? })
}
