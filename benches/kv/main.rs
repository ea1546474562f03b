//! Compares the cost of ring heartbeats over gossip with dskit: N nodes in one process, using dskit's transport.
//! Annulus sends compact heartbeats, or dskit's format with `--whole`.
//!
//! ```sh
//! cargo bench --bench kv                                      # everything: some four minutes
//! cargo bench --bench kv -- --instances 100 --seconds 10      # quick run: a minute
//! ```
//!
//! The sides run one after the other, each in its own process and network namespace (needs root). The instances are
//! spread over the nodes. Like a lifecycler, each instance writes a heartbeat every `--beat` with a compare-and-swap on
//! its node's store. Every node watches the ring's key or, with `--rings`, maintains a ring for lookups as a server
//! does. The measurement starts after two beats and lasts `--seconds`.
//!
//! | file | subject |
//! |---|---|
//! | `fleet` | the process with N Annulus nodes; `interop/dskit-kv-bench` is the other side |
//! | `heartbeats` | writes heartbeats and measures their age at other nodes |
//! | `report` | the table |

mod fleet;
mod heartbeats;
mod report;

use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use annulus::config::parse_duration;
use annulus_testkit::measure::process_stats;
use annulus_testkit::peers::go;
use anyhow::{Context, Result, ensure};
use clap::{Args, Parser, ValueEnum};
use serde_json::Value;

use self::report::Report;

/// Measures the cost of ring heartbeats over gossip.
#[derive(Debug, Parser)]
struct Options {
    /// Sizes of the ring, with 128 tokens an instance.
    #[arg(long, value_delimiter = ',', default_value = "100,300,1000")]
    instances: Vec<usize>,
    /// Which implementations to run.
    #[arg(long, default_value = "both")]
    side: Sides,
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

/// Which implementations to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Sides {
    Dskit,
    Annulus,
    Both,
}

/// Options of the child process.
#[derive(Clone, Debug, Args)]
struct FleetOptions {
    /// How many nodes.
    #[arg(long, default_value_t = 20)]
    nodes: usize,
    /// Length of the measurement, in seconds.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Time between the heartbeats of an instance.
    #[arg(long, default_value = "5s", value_parser = parse_duration)]
    beat: Duration,
    /// Every node maintains a ring for lookups, instead of only watching the key.
    #[arg(long)]
    rings: bool,
    /// Send whole entries, as dskit does (`compact_gossip: false`).
    #[arg(long)]
    whole: bool,
    /// Join the other side at this address, and write every other instance: with `--mixed`.
    #[arg(long, hide = true)]
    join: Option<String>,
}

fn main() -> Result<()> {
    let options = Options::parse();
    if let Some(instances) = options.be_fleet {
        return fleet::main(instances, &options.fleet);
    }
    let dskit = if options.side == Sides::Annulus { None } else { go::build("dskit-kv-bench", "dskit-kv-bench", &[]) };
    let own = (options.side != Sides::Dskit).then(std::env::current_exe).transpose()?;
    let isolated = process_stats::has_namespaces();
    let mut report = Report::default();
    for instances in &options.instances {
        if let (true, Some(dskit), Some(own)) = (options.mixed, &dskit, &own) {
            mixed(*instances, dskit, own, &options.fleet, &mut report)?;
            continue;
        }
        for (name, program, flag) in [("dskit", &dskit, "--instances"), ("Annulus", &own, "--be-fleet")] {
            let Some(program) = program else { continue };
            eprintln!("{name}: {instances} instances");
            let arguments = [flag.to_owned(), instances.to_string()];
            report.add(*instances, name, run(program, isolated, &arguments, &options.fleet).context(name)?);
        }
    }
    report.print();
    let arguments: Vec<String> = std::env::args().skip(1).filter(|argument| argument != "--bench").collect();
    println!("\n`cargo bench --bench kv -- {}`", arguments.join(" "));
    Ok(())
}

/// Runs Annulus and dskit nodes in one cluster. Network traffic cannot be attributed to either implementation in this
/// mode.
fn mixed(instances: usize, dskit: &Path, own: &Path, options: &FleetOptions, report: &mut Report) -> Result<()> {
    let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
    let half = FleetOptions { nodes: options.nodes / 2, ..options.clone() };
    let count = instances.to_string();
    eprintln!("both: {instances} instances");
    let (theirs, ours) = std::thread::scope(|scope| {
        let arguments = ["--instances", &count, "--mixed", "--port", &port.to_string()].map(str::to_owned);
        let half = &half;
        let theirs = scope.spawn(move || run(dskit, false, &arguments, half));
        let arguments = ["--be-fleet", &count, "--join", &format!("127.0.0.1:{port}")].map(str::to_owned);
        let ours = run(own, false, &arguments, half);
        (theirs.join(), ours)
    });
    let theirs = theirs.map_err(|_| anyhow::anyhow!("dskit's side was given up"))?;
    for (name, figures) in [("dskit", theirs), ("Annulus", ours)] {
        let mut figures = figures.context(name)?;
        figures["kb_per_s"] = Value::Null;
        report.add(instances, name, figures);
    }
    Ok(())
}

/// Runs one side and returns its measurements.
fn run(program: &Path, isolated: bool, arguments: &[String], options: &FleetOptions) -> Result<Value> {
    let mut command = if isolated { process_stats::in_namespace(program) } else { Command::new(program) };
    command.args(arguments).args(["--nodes", &options.nodes.to_string(), "--seconds", &options.seconds.to_string()]);
    command.args(["--beat", &format!("{}ms", options.beat.as_millis())]);
    if options.rings {
        command.arg("--rings");
    }
    // Pass `--whole` only to Annulus. dskit always sends whole entries and has no such flag.
    if options.whole && program == std::env::current_exe()? {
        command.arg("--whole");
    }
    let done = command.stderr(Stdio::inherit()).output()?;
    ensure!(done.status.success(), "it ended with {}", done.status);
    Ok(serde_json::from_slice(&done.stdout)?)
}
