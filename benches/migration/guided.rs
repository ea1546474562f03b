//! Measures the load of one guided migration on Consul, with agent processes.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use annulus::Config;
use annulus_testkit::checks::data_set::DataSet;
use annulus_testkit::checks::seeding::seed_consul;
use annulus_testkit::child_process::clean_command;
use annulus_testkit::cluster::agent::{Agent, AgentBuilder};
use annulus_testkit::cluster::fleet::RING;
use annulus_testkit::limits::limited_agent;
use annulus_testkit::measure::samples::digits;
use annulus_testkit::measure::table::Table;
use annulus_testkit::wait_until;
use anyhow::{Context, Result, ensure};
use serde_json::json;
use tokio::time::sleep;

use crate::consul::Consul;
use crate::load::Load;
use crate::proxy;

const ROWS: &str = "3x1000,15x1000,3x10000";
const VALUE_SIZE: usize = 100;
const STEP_TIMEOUT: Duration = Duration::from_secs(600);
const IDLE_MINUTE: Duration = Duration::from_secs(60);

/// The length of the idle windows that are not part of the whole run.
const IDLE_SAMPLE: Duration = Duration::from_secs(30);

/// How long a step's window stays open for the comparisons that follow the step.
const SETTLE: Duration = Duration::from_secs(15);

#[derive(Clone, Copy)]
struct Size {
    nodes: usize,
    keys: usize,
}

impl Size {
    fn parse(text: &str) -> Option<Self> {
        let (nodes, keys) = text.split_once('x')?;
        Some(Self { nodes: nodes.parse().ok().filter(|nodes| *nodes > 1)?, keys: keys.parse().ok()? })
    }
}

/// The consecutive windows of one migration.
struct Run {
    backfill: Load,
    idle_mirroring: Load,
    restart: Load,
    flip: Load,
    idle_flipped: Load,
    /// Follows `idle_flipped`, which includes the comparisons of the flip.
    idle_later: Load,
    finish: Load,
}

impl Run {
    /// Sums a figure over the migration with one restart and one idle minute.
    fn whole(&self, figure: fn(&Load) -> f64) -> f64 {
        [&self.backfill, &self.idle_mirroring, &self.restart, &self.flip, &self.finish].into_iter().map(figure).sum()
    }
}

type Figure = fn(&Run) -> f64;

const FIGURES: [(&str, Figure); 7] = [
    ("Requests, backfill", |run| run.backfill.requests()),
    ("Requests, one restart", |run| run.restart.requests()),
    ("Requests, whole run", |run| run.whole(Load::requests)),
    ("Consul's CPU, whole run, s", |run| run.whole(|load| load.cpu_seconds)),
    ("Requests/s, idle before the flip", |run| run.idle_mirroring.rate()),
    ("Requests/s, idle after the flip", |run| run.idle_flipped.rate()),
    ("Requests/s, the next 30 s", |run| run.idle_later.rate()),
];

pub(crate) async fn main(consul: &Path) -> Result<()> {
    let current = std::env::var("ANNULUS_VERSION_NOW").context("set ANNULUS_VERSION_NOW to an `annulus` binary")?;
    let rows = std::env::var("ANNULUS_BENCH_ROWS").unwrap_or_else(|_| ROWS.to_owned());
    let sizes: Option<Vec<Size>> = rows.split(',').map(Size::parse).collect();
    let sizes = sizes.with_context(|| format!("ANNULUS_BENCH_ROWS must look like {ROWS}, with at least 2 nodes"))?;

    // All measured work happens in other processes.
    let mut table = Table::simulated("guided", ["Nodes, keys", "Measurement", "Result"]).label_columns(2);
    if rows != ROWS {
        table.incomplete("it needs the default rows");
    }

    for size in sizes {
        let run = measure(consul, &current, size).await?;
        let mut label = format!("{}, {}", size.nodes, digits(size.keys as f64));
        for (name, figure) in FIGURES {
            table.row(std::mem::take(&mut label), [name.to_owned(), digits(figure(&run))]);
        }
    }
    table.print("One migration each; requests exclude heartbeats");
    Ok(())
}

/// Migrates a new fleet of `program`, and prints each window's requests.
async fn measure(consul: &Path, program: &str, size: Size) -> Result<Run> {
    println!("{program}: {} nodes, {} keys", size.nodes, size.keys);
    let consul = Consul::start(consul).await?;
    let data = DataSet::new(size.keys, VALUE_SIZE);
    seed_consul(&data, consul.addr).await;
    let (address, meter) = proxy::start(&consul).await?;

    let mut agents = Vec::new();
    for number in 0..size.nodes {
        agents.push(start_agent(program, number, address, agents.first()).await?);
    }
    sleep(SETTLE).await;

    let mut last = meter.read()?;
    let mut end_window = |name: &str| -> Result<Load> {
        let before = std::mem::replace(&mut last, meter.read()?);
        let load = last.load_since(&before);
        println!("  {name}: {load}");
        Ok(load)
    };

    sleep(IDLE_SAMPLE).await;
    end_window("idle, wired")?;

    agents[0].migrate(program, "backfill", STEP_TIMEOUT).await;
    sleep(SETTLE).await;
    let backfill = end_window("backfill")?;

    sleep(IDLE_MINUTE).await;
    let idle_mirroring = end_window("idle, mirroring")?;

    restart(&mut agents[1]).await?;
    sleep(SETTLE).await;
    let restart = end_window("restart")?;

    sleep(Config::default().migration.steady_for).await;
    end_window("idle, until the fleet is steady")?;

    agents[0].migrate(program, "flip", STEP_TIMEOUT).await;
    sleep(SETTLE).await;
    let flip = end_window("flip")?;

    sleep(IDLE_SAMPLE).await;
    let idle_flipped = end_window("idle, flipped")?;

    sleep(IDLE_SAMPLE).await;
    let idle_later = end_window("idle, later")?;

    agents[0].migrate(program, "seal", STEP_TIMEOUT).await;
    agents[0].migrate(program, "finish", STEP_TIMEOUT).await;
    let finish = end_window("seal and finish")?;

    for agent in &agents {
        data.assert_keys(agent).await;
    }
    Ok(Run { backfill, idle_mirroring, restart, flip, idle_flipped, idle_later, finish })
}

async fn start_agent(program: &str, number: usize, consul: SocketAddr, seed: Option<&Agent>) -> Result<Agent> {
    let id = format!("n{number:02}");
    let builder = AgentBuilder::new(limited_agent(clean_command(program))).id(&id);
    let config = json!({
        "node": { "id": id, "address": format!("{id}.test:9095"), "data_dir": builder.file("data") },
        "http": { "listen": "127.0.0.1:0" },
        "memberlist": {
            "bind_addr": ["127.0.0.1"],
            "bind_port": 0,
            "join_members": Vec::from_iter(seed.and_then(|seed| seed.gossip.as_ref())),
        },
        "rings": [{ "name": RING, "min_ready_duration": "0s" }],
        "kv": {
            "store": "multi",
            "multi": { "primary": "consul", "secondary": "memberlist" },
            "consul": { "host": consul.to_string() },
        },
        "migration": { "enabled": true },
    });

    let mut agent = builder.config(&config.to_string()).spawn();
    agent.listening().await;
    ensure!(wait_until(STEP_TIMEOUT, async || agent.is_ready().await).await, "{id} is not ready:\n{}", agent.log());
    Ok(agent)
}

/// Restarts an agent in order, and waits until its gates are open again.
async fn restart(agent: &mut Agent) -> Result<()> {
    agent.child.signal("TERM");
    agent.ends_with();
    agent.restart();

    let is_back = async || {
        let status = agent.get_json("/api/v1/migration").await;
        let is_open = status["gates"].as_array().is_some_and(|gates| gates.iter().all(|gate| gate["open"] == true));
        is_open && status["mirror_enabled"] == true
    };
    ensure!(wait_until(STEP_TIMEOUT, is_back).await, "the gates of {} stay closed:\n{}", agent.id, agent.log());
    Ok(())
}
