//! Measures how large clusters scale, on one thread and in virtual time.
//!
//! ```sh
//! cargo bench --bench scale                                         # whole nodes, 100 and 300
//! cargo bench --bench scale -- --nodes 1000 --tokens 0              # a storm of joins, no ring
//! cargo bench --bench scale -- --cores --nodes 1000 --tokens 128    # without actors and lookups
//! ```
//!
//! Whole nodes start at once and join through the first one. Then every node keeps an instance in the ring.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use annulus::Node;
use annulus::config::{Config, RingConfig};
use annulus::internal::Env;
use annulus::internal::transport::MemoryNetwork;
use annulus_testkit::cluster::simulation::{Heartbeats, LargeCluster};
use annulus_testkit::measure::process_stats::cpu_seconds;
use annulus_testkit::measure::samples::Samples;
use annulus_testkit::measure::table::Table;
use clap::Parser;
use tokio::task::LocalSet;
use tokio::time::Instant;

const RING: &str = "ring";

/// Polling interval, in virtual time, while waiting for all nodes to join.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Large clusters in virtual time.
#[derive(Debug, Parser)]
struct Options {
    /// Sizes of the cluster.
    #[arg(long, value_delimiter = ',', default_value = "100,300")]
    nodes: Vec<u16>,
    /// Tokens of each instance. With 0 whole nodes have no ring.
    #[arg(long, default_value_t = 16)]
    tokens: u32,
    /// Virtual seconds that are measured. With `--cores`, the length of each of three windows.
    #[arg(long, default_value_t = 30)]
    seconds: u32,
    /// Seconds between two heartbeats of an instance.
    #[arg(long, default_value_t = 15)]
    period: u64,
    /// Run only the membership and gossip store cores, in an already formed cluster. Scales to thousands of nodes.
    #[arg(long)]
    cores: bool,
    /// Passed by `cargo bench`; ignored.
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() {
    let options = Options::parse();
    if options.cores {
        return measure_cores(&options);
    }
    println!("| nodes | all know all after, s | sent by a node, KB/s | processor, s for a second |");
    println!("|--:|--:|--:|--:|");
    for nodes in &options.nodes {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
        let Ok(runtime) = runtime else { return };
        LocalSet::new().block_on(&runtime, measure(*nodes, &options));
    }
}

fn measure_cores(options: &Options) {
    /// An upper bound on the time that a heartbeat takes to reach every node.
    const SPREAD: Duration = Duration::from_secs(4);
    const WINDOWS: usize = 3;
    let heads = [
        "Nodes",
        "KB/s sent per node",
        "CPU seconds per simulated second, all nodes",
        "Heartbeats missing after 4 s, %",
    ];
    let mut table = Table::new("scale", heads);
    for count in options.nodes.iter().copied().map(usize::from) {
        let mut cluster = LargeCluster::new(count, 1);
        let period = Duration::from_secs(options.period);
        let mut heartbeats = Heartbeats::new(&mut cluster, count, options.tokens as usize, period);
        heartbeats.run(&mut cluster, SPREAD);
        let windows: [[f64; 3]; WINDOWS] = std::array::from_fn(|_| {
            let before = cluster.sent;
            let used = processor();
            let seconds = f64::from(options.seconds);
            heartbeats.run(&mut cluster, Duration::from_secs_f64(seconds));
            let took = (processor() - used) / seconds;
            let sent = (cluster.sent - before) as f64 / count as f64 / seconds / 1000.0;
            [sent, took, 100.0 * heartbeats.missing(&cluster, SPREAD)]
        });
        let cell = |column: usize| windows.iter().map(|window| window[column]).collect::<Samples>().plain();
        table.row(count, [0, 1, 2].map(cell));
    }
    let Options { seconds, tokens, period, .. } = options;
    table.print(&format!(
        "Median (range) of {WINDOWS} windows of {seconds} s, with {tokens} tokens per instance and a heartbeat every \
         {period} s"
    ));
}

async fn measure(count: u16, options: &Options) {
    let begun = Instant::now();
    let env = Env::simulated(1, move |mono| Duration::from_secs(1_800_000_000) + (mono - begun.into_std()));
    let network = MemoryNetwork::new();
    let start = |host| start(&env, &network, host, options);
    let nodes: Vec<Node> = (1..=count).filter_map(start).collect();
    while nodes.iter().any(|node| node.members().list.len() < nodes.len()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let joined = begun.elapsed();
    for node in &nodes {
        if let Some(ring) = node.ring(RING) {
            _ = ring.wait_for_instances(nodes.len()).await;
        }
    }
    // Let the startup traffic subside.
    tokio::time::sleep(Duration::from_secs(60)).await;

    let before = sent(&nodes);
    let used = processor();
    let span = Duration::from_secs(options.seconds.into());
    tokio::time::sleep(span).await;
    let took = processor() - used;
    let bytes = (sent(&nodes) - before) / nodes.len() as f64 / span.as_secs_f64();
    println!("| {count} | {:.1} | {:.1} | {:.2} |", joined.as_secs_f64(), bytes / 1000.0, took / span.as_secs_f64(),);
}

fn start(env: &Env, network: &MemoryNetwork, host: u16, options: &Options) -> Option<Node> {
    let ip = |host: u16| [10, 0, (host >> 8) as u8, host as u8];
    let address = |host: u16, port: u16| SocketAddr::from((ip(host), port));
    let mut config = Config::default();
    config.node.id = format!("n{host}");
    config.node.address = address(host, 80).to_string();
    config.memberlist.join_members = vec![address(1, 7946).to_string()];
    let mut ring = RingConfig::named(RING);
    ring.num_tokens = options.tokens;
    ring.heartbeat_period = Duration::from_secs(options.period);
    config.rings.extend((options.tokens > 0).then_some(ring));
    let transport = Arc::new(network.endpoint(address(host, 7946)));
    let started = Node::builder(config).env(env.clone()).transport(transport).start_local();
    started.inspect_err(|error| eprintln!("node {host}: {error}")).ok()
}

/// Returns the total size of the packets that all nodes have sent, in bytes.
fn sent(nodes: &[Node]) -> f64 {
    let of = |node: &Node| {
        let metrics = node.metrics();
        let line = metrics.lines().find(|line| line.contains("memberlist_udp_sent_bytes") && !line.starts_with('#'));
        line.and_then(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).unwrap_or(f64::NAN)
    };
    nodes.iter().map(of).sum()
}

/// Returns the CPU time of this process, in seconds.
fn processor() -> f64 {
    cpu_seconds().unwrap_or(f64::NAN)
}
