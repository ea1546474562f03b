//! The ring in gossip under its heartbeats, beside dskit doing the same: N nodes in one process, dskit's own transport.
//! Ours send each other compact heartbeats, or with `--whole` dskit's own format.
//!
//! ```sh
//! cargo bench --bench kv                                      # everything: some four minutes
//! cargo bench --bench kv -- --instances 100 --seconds 10      # a look: a minute
//! ```
//!
//! Each side is a process of its own in a network namespace of its own (needs root), one after the other. The instances
//! are spread over the nodes. Each writes a heartbeat every `--beat` by a compare-and-swap of the ring's key in its
//! node's store, as lifecyclers do, and every node watches the key. With `--rings` every node keeps a ring for look-ups
//! instead, as a server does. All is counted for `--seconds`, after two beats.
//!
//! | file | subject |
//! |---|---|
//! | `fleet` | the process with N Annulus nodes; `interop/dskit-kv-bench` is the other side |
//! | `heartbeats` | what the instances write, and how old it is where others read it |
//! | `report` | the table |

mod fleet;
mod heartbeats;
mod report;

use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use annulus::config::parse_duration;
use annulus_testkit::{go, process};
use anyhow::{Context, Result, ensure};
use clap::{Args, Parser, ValueEnum};
use serde_json::Value;

use self::report::Report;

/// The ring in gossip under its heartbeats.
#[derive(Debug, Parser)]
struct Options {
    /// Sizes of the ring, with 128 tokens an instance.
    #[arg(long, value_delimiter = ',', default_value = "100,300,1000")]
    instances: Vec<usize>,
    /// Who takes part.
    #[arg(long, default_value = "both")]
    side: Sides,
    /// Both sides in one cluster, with half of the nodes and instances each.
    #[arg(long)]
    mixed: bool,
    #[command(flatten)]
    fleet: FleetOptions,
    /// Be the process with the nodes and this many instances: what this program starts itself as.
    #[arg(long, hide = true)]
    be_fleet: Option<usize>,
    /// Cargo says that this is a benchmark.
    #[arg(long, hide = true)]
    bench: bool,
}

/// Who takes part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Sides {
    Dskit,
    Annulus,
    Both,
}

/// What a fleet is told when it starts.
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
    /// Every node keeps a ring for look-ups, instead of only watching the key.
    #[arg(long)]
    rings: bool,
    /// Ours send whole entries, as dskit does (`compact_gossip: false`).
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
    let isolated = process::has_namespaces();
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

/// Both sides at the same time, in one cluster. Bytes cannot be told apart then.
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

/// Lets a side do its work, and returns what it counted.
fn run(program: &Path, isolated: bool, arguments: &[String], options: &FleetOptions) -> Result<Value> {
    let mut command = if isolated { process::in_namespace(program) } else { Command::new(program) };
    command.args(arguments).args(["--nodes", &options.nodes.to_string(), "--seconds", &options.seconds.to_string()]);
    command.args(["--beat", &format!("{}ms", options.beat.as_millis())]);
    if options.rings {
        command.arg("--rings");
    }
    // dskit has no other format, and no such flag.
    if options.whole && program == std::env::current_exe()? {
        command.arg("--whole");
    }
    let done = command.stderr(Stdio::inherit()).output()?;
    ensure!(done.status.success(), "it ended with {}", done.status);
    Ok(serde_json::from_slice(&done.stdout)?)
}
