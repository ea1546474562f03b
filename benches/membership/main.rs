//! Membership side by side with Go's memberlist: N nodes in one process, the same N and profile, the same machine.
//!
//! ```sh
//! cargo bench --bench membership                                            # three minutes
//! cargo bench --bench membership -- --nodes 5 --rounds 1 --idle 2           # quick run
//! cargo bench --bench membership -- --storms --profiles lan,wan --busy      # only joins, also under load
//! cargo bench --bench membership -- --alarms --compression none             # false alarms: nine minutes
//! cargo bench --bench membership -- --detection --compression none          # kills: five minutes
//! ```
//!
//! The Annulus side runs complete [`annulus::Node`]s, including actors and the gossip store, over loopback UDP and TCP.
//! They share one thread (`NodeBuilder::start_local`), or each has its own as in a server (`--threads own`). The other
//! side is `interop/memberlist-bench`, which needs Go. Each cluster has its own process and
//! network namespace (`unshare --net`, needs root), so the loopback counters show only its traffic. Join storms run one
//! at a time. The idle phase, which takes minutes, runs in all clusters at once.
//!
//! | file | subject |
//! |---|---|
//! | `cluster` | the process with N Annulus nodes |
//! | `runs` | starts and controls both sides' processes |
//! | `load` | a compiler beside them |
//! | `report` | the tables |
//! | `alarms` | a separate scenario, in which some members stall |
//! | `detection` | a separate scenario, with many kills |
//! | `victims` | the processes and kills of those two scenarios |

mod alarms;
mod cluster;
mod detection;
mod load;
mod report;
mod runs;
mod victims;

use std::path::PathBuf;
use std::time::Duration;

use annulus::internal::parse_duration;
use annulus_core::swim::push_pull_interval;
use anyhow::Result;
use clap::{Args, Parser, ValueEnum};

use self::report::{Report, Scene};
use self::runs::{Cluster, Runner, Side};

/// Membership side by side with Go's memberlist.
#[derive(Debug, Parser)]
struct Options {
    /// How many nodes: a cluster of each size goes through all phases.
    #[arg(long, value_delimiter = ',', default_value = "20,100")]
    #[arg(default_value_if("detection", "true", "10,30,100"))]
    nodes: Vec<usize>,
    /// Profiles of the further join storms, with the largest number of nodes. All other phases are with `lan`.
    #[arg(long, value_delimiter = ',')]
    profiles: Vec<String>,
    /// Number of clusters per side and size.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Length of the idle phase in seconds, instead of one push/pull period.
    #[arg(long)]
    idle: Option<u64>,
    /// Repeat the further join storms beside a compiler.
    #[arg(long, requires = "profiles")]
    busy: bool,
    /// Leave out everything but the further join storms.
    #[arg(long, requires = "profiles")]
    storms: bool,
    /// Instead of all other phases, count false alarms while some members stall.
    #[arg(long, conflicts_with_all = ["nodes", "profiles", "rounds", "idle", "no_go", "json"])]
    alarms: bool,
    #[command(flatten)]
    alarm_options: alarms::AlarmOptions,
    /// Instead of all other phases, time the detection of kills. The default sizes are 10, 30 and 100.
    #[arg(long, conflicts_with_all = ["alarms", "profiles", "rounds", "idle", "json"])]
    detection: bool,
    /// Kills in each cluster of --alarms, or of --detection, whose default is 15. This sets the length of the run.
    #[arg(long, default_value = "55", default_value_if("detection", "true", "15"))]
    kills: u16,
    /// Leave out memberlist.
    #[arg(long)]
    no_go: bool,
    /// A built `interop/memberlist-bench`, instead of building it.
    #[arg(long)]
    go: Option<PathBuf>,
    /// Every result as a line of JSON instead of tables.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Internal: run as the child process that hosts this many nodes.
    #[arg(long, hide = true)]
    be_cluster: Option<usize>,
    /// Internal: the number of the child's first node, if the cluster has several processes.
    #[arg(long, default_value_t = 0, hide = true)]
    first: usize,
    /// Passed by `cargo bench`; ignored.
    #[arg(long, hide = true)]
    bench: bool,
}

/// Options of the child process.
#[derive(Clone, Debug, Args)]
struct ClusterOptions {
    /// Timings: lan, local, wan or grafana.
    #[arg(long, default_value = "lan", hide = true)]
    profile: String,
    /// Compression of both sides: none, or lzw, memberlist's default.
    #[arg(long, default_value = "lzw")]
    compression: String,
    /// Which threads our nodes run on.
    #[arg(long, default_value = "shared")]
    threads: Threads,
    /// Longest wait for the end of a phase.
    #[arg(long, default_value = "60s", value_parser = parse_duration)]
    limit: Duration,
}

/// Which threads our nodes run on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Threads {
    /// All nodes share one thread.
    Shared,
    /// Each node has its own thread.
    Own,
}

fn main() -> Result<()> {
    let options = Options::parse();
    if let Some(nodes) = options.be_cluster {
        return cluster::main(options.first, nodes, &options.cluster);
    }
    let runner = Runner::new(&options)?;
    if options.alarms {
        return alarms::main(&runner, &options);
    }
    if options.detection {
        return detection::main(&runner, &options);
    }
    let mut report = Report::new(options.json);
    if !options.storms {
        all_phases(&options, &runner, &mut report)?;
    }
    for _ in 0..options.rounds {
        storms(&options, &runner, &mut report)?;
        if options.busy {
            storms_beside_a_compiler(&options, &runner, &mut report)?;
        }
    }
    report.print(&options);
    Ok(())
}

/// How long to wait before the idle phase. memberlist waits a random time of up to 30 s before it starts its push/pull
/// timer. Once the timers run, each node starts exactly one push/pull per push/pull interval, in both Annulus and
/// memberlist.
const SETTLE: Duration = Duration::from_secs(35);

/// Runs the join, idle and leave phases for each cluster size.
fn all_phases(options: &Options, runner: &Runner, report: &mut Report) -> Result<()> {
    let mut clusters = Vec::new();
    for nodes in (0..options.rounds).flat_map(|_| &options.nodes) {
        for side in runner.sides() {
            let mut cluster = runner.start(side, *nodes, &options.cluster)?;
            cluster.ask("storm")?;
            clusters.push(cluster);
        }
    }
    if options.idle.is_none() {
        eprintln!("idle: about two minutes");
        std::thread::sleep(SETTLE);
    }
    let period = |nodes| options.idle.unwrap_or_else(|| push_pull_interval(Duration::from_secs(30), nodes).as_secs());
    for cluster in &mut clusters {
        cluster.tell(&format!("idle {}", period(cluster.nodes)))?;
    }
    clusters.iter_mut().try_for_each(Cluster::read_reply)?;
    // A leave takes milliseconds of CPU on every node, so the clusters would delay each other.
    clusters.iter_mut().try_for_each(|cluster| cluster.ask("leave"))?;
    for cluster in clusters {
        report.add(Scene::All, cluster.result());
    }
    Ok(())
}

fn storms(options: &Options, runner: &Runner, report: &mut Report) -> Result<()> {
    for profile in &options.profiles {
        for side in runner.sides() {
            report.add(Scene::Storm, storm(options, runner, side, profile)?);
        }
    }
    Ok(())
}

fn storms_beside_a_compiler(options: &Options, runner: &Runner, report: &mut Report) -> Result<()> {
    for profile in &options.profiles {
        for side in runner.sides() {
            // Under load, memberlist takes minutes with every profile, so measure it only with `lan`.
            if side == Side::Memberlist && profile != "lan" {
                continue;
            }
            let _compiler = load::Compiler::start()?;
            report.add(Scene::Busy, storm(options, runner, side, profile)?);
        }
    }
    Ok(())
}

fn storm(options: &Options, runner: &Runner, side: Side, profile: &str) -> Result<serde_json::Value> {
    let nodes = options.nodes.iter().copied().max().unwrap_or_default();
    let told = ClusterOptions { profile: profile.to_owned(), ..options.cluster.clone() };
    let mut cluster = runner.start(side, nodes, &told)?;
    cluster.ask("storm")?;
    Ok(cluster.result())
}
