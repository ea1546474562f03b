//! Compares gossip with chitchat: the time that an update takes to reach the other nodes, and the cost of an idle
//! cluster.
//!
//! ```sh
//! cargo bench --bench chitchat                                      # three minutes
//! cargo bench --bench chitchat -- --nodes 5 --updates 3 --window 1s # quick run
//! ```
//!
//! Each cluster has its own process and network namespace (needs root), and this process reads its CPU time and traffic
//! from `/proc`. The first run builds `interop/chitchat-bench`, which needs a C compiler.

mod cluster;

use std::path::Path;
use std::time::{Duration, Instant};
use std::{env, thread};

use annulus::internal::parse_duration;
use annulus_core::swim::push_pull_interval;
use annulus_testkit::measure::fleet::{FleetProcess, build_rust_peer};
use annulus_testkit::measure::process_stats::{Process, has_namespaces, in_namespace};
use annulus_testkit::measure::samples::Samples;
use annulus_testkit::measure::table::Table;
use anyhow::{Context, Result, anyhow, ensure};
use clap::Parser;
use serde_json::{Value, json};

/// The gossip interval of both sides. It is the default of Annulus.
const GOSSIP_INTERVAL: Duration = Duration::from_millis(200);

/// The number of idle windows per side and size.
const WINDOWS: usize = 3;

/// The length of an idle window for chitchat, whose work repeats in every gossip round.
const CHITCHAT_WINDOW: Duration = Duration::from_secs(2);

/// The versions of chitchat's protocol. V1 compresses digests, which trades CPU time for traffic.
const CHITCHAT_VERSIONS: [&str; 2] = ["V0", "V1"];

/// Time for the traffic of a new cluster's joins to end.
const SETTLE: Duration = Duration::from_secs(2);

/// Compares gossip with chitchat.
#[derive(Debug, Parser)]
struct Options {
    /// Sizes of the cluster.
    #[arg(long, value_delimiter = ',', default_value = "20,100")]
    nodes: Vec<u32>,
    /// Number of updates per cluster.
    #[arg(long, default_value_t = 9)]
    updates: usize,
    /// Length of an idle window. The default for Annulus is one push/pull period, so that it covers all periodic work.
    #[arg(long, value_parser = parse_duration)]
    window: Option<Duration>,
    /// Internal: run as the child process, with this number of nodes and gossip interval in milliseconds.
    #[arg(long, hide = true, num_args = 2)]
    be_cluster: Vec<u32>,
    /// Passed by `cargo bench`; ignored.
    #[arg(long, hide = true)]
    bench: bool,
}

/// A column's title, JSON field and formatter.
type Column = (&'static str, &'static str, fn(&Samples) -> String);

const COLUMNS: [Column; 5] = [
    ("Update reaches half of the nodes", "half", Samples::time),
    ("Update reaches all nodes", "all", Samples::time),
    ("Idle CPU per node, ms/s", "cpu", Samples::plain),
    ("Idle traffic per node, bytes/s", "bytes", Samples::plain),
    ("Idle packets per node, 1/s", "packets", Samples::plain),
];

/// A running cluster of either side. Stops when dropped.
struct Cluster {
    process: FleetProcess,
    nodes: u32,
}

impl Cluster {
    fn start(program: &Path, arguments: &[&str], nodes: u32) -> Result<Self> {
        let mut command = in_namespace(program);
        command.args(arguments).arg(nodes.to_string()).arg(GOSSIP_INTERVAL.as_millis().to_string());
        let mut process = FleetProcess::spawn(&mut command)?;
        process.read_reply()?;
        Ok(Self { process, nodes })
    }

    /// Writes an update at a random node and a random point of the gossip round, and times its propagation.
    fn update(&mut self) -> Result<Value> {
        thread::sleep(GOSSIP_INTERVAL.mul_f64(1.0 + rand::random::<f64>()));
        let reply = self.process.request(&rand::random_range(0..self.nodes).to_string())?;
        let nanos: Vec<f64> = serde_json::from_value(reply)?;
        let all = nanos.iter().copied().reduce(f64::max);
        Ok(json!({ "half": nanos.into_iter().collect::<Samples>().median(), "all": all }))
    }

    /// Measures the idle cost per node and second.
    fn idle(&mut self, window: Duration) -> Result<Value> {
        let process = Process::with_id(self.process.id());
        let cpu = process.cpu_seconds()?;
        let (bytes, packets) = process.loopback()?;
        let began = Instant::now();
        thread::sleep(window);
        let cpu_after = process.cpu_seconds()?;
        let (bytes_after, packets_after) = process.loopback()?;
        let node_seconds = f64::from(self.nodes) * began.elapsed().as_secs_f64();
        Ok(json!({
            "cpu": (cpu_after - cpu) * 1e3 / node_seconds,
            "bytes": (bytes_after - bytes) / node_seconds,
            "packets": (packets_after - packets) / node_seconds,
        }))
    }
}

fn main() -> Result<()> {
    let options = Options::parse();
    if let [nodes, interval] = options.be_cluster[..] {
        return cluster::run(nodes, Duration::from_millis(interval.into()));
    }
    ensure!(has_namespaces(), "this benchmark needs network namespaces; run it as root");
    let program = build_rust_peer("chitchat-bench")?;
    let annulus = measure_annulus(&options).context("Annulus")?;
    let heads = ["Nodes", "Implementation"].into_iter().chain(COLUMNS.map(|(title, ..)| title));
    let mut table = Table::new("chitchat", heads).label_columns(2);
    for (nodes, annulus) in options.nodes.iter().zip(annulus) {
        let mut row = |side: String, results: Vec<Value>| {
            let cells = COLUMNS.map(|(_, field, format)| format(&Samples::field(&results, field)));
            table.row(nodes, [side].into_iter().chain(cells));
        };
        row("Annulus".to_owned(), annulus);
        for version in CHITCHAT_VERSIONS {
            let results = measure_chitchat(&program, version, *nodes, &options).context("chitchat")?;
            row(format!("chitchat {version}"), results);
        }
    }
    if options.window.is_some() {
        table.incomplete("--window leaves out periodic work");
    }
    table.print(&format!("Median (range) of {} updates and of {WINDOWS} idle windows", options.updates));
    Ok(())
}

fn measure_chitchat(program: &Path, version: &str, nodes: u32, options: &Options) -> Result<Vec<Value>> {
    eprintln!("chitchat {version}: {nodes} nodes");
    let mut cluster = Cluster::start(program, &[version], nodes)?;
    thread::sleep(SETTLE);
    let mut results = (0..options.updates).map(|_| cluster.update()).collect::<Result<Vec<_>>>()?;
    for _ in 0..WINDOWS {
        results.push(cluster.idle(options.window.unwrap_or(CHITCHAT_WINDOW))?);
    }
    Ok(results)
}

/// Returns the results for each size. An idle window takes up to 90 s, so each has its own cluster, and all windows run
/// at the same time.
fn measure_annulus(options: &Options) -> Result<Vec<Vec<Value>>> {
    let program = env::current_exe()?;
    let mut clusters = Vec::new();
    let mut results = Vec::new();
    for (size, nodes) in options.nodes.iter().enumerate() {
        eprintln!("Annulus: {nodes} nodes");
        for _ in 0..WINDOWS {
            clusters.push((size, Cluster::start(&program, &["--be-cluster"], *nodes)?));
        }
    }
    thread::sleep(SETTLE);
    for (_, cluster) in clusters.iter_mut().step_by(WINDOWS) {
        results.push((0..options.updates).map(|_| cluster.update()).collect::<Result<Vec<_>>>()?);
    }
    eprintln!("Annulus: idle");
    thread::sleep(SETTLE);
    thread::scope(|scope| {
        let mut windows = Vec::new();
        for (size, cluster) in &mut clusters {
            let period = push_pull_interval(Duration::from_secs(30), cluster.nodes as usize);
            windows.push((*size, scope.spawn(move || cluster.idle(options.window.unwrap_or(period)))));
        }
        for (size, window) in windows {
            results[size].push(window.join().map_err(|_| anyhow!("an idle window panicked"))??);
        }
        Ok(results)
    })
}
