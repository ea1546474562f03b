//! Measures the time from the start of three killed processes until each serves its data again, and their memory then.

use std::time::{Duration, Instant};

use annulus::JSON_PREFIX;
use annulus_testkit::cluster::disk_fleet::DiskFleet;
use annulus_testkit::cluster::fleet::WAIT_TIMEOUT;
use annulus_testkit::measure::process_stats::Process;
use annulus_testkit::measure::samples::{Samples, digits};
use annulus_testkit::measure::table::Table;
use annulus_testkit::servers::consul_cluster::ConsulCluster;
use annulus_testkit::wait_until;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::client::{Client, key};
use crate::{IN_FLIGHT, NODES, Options};

/// The time for the work that follows a start, before the memory is read.
const REST: Duration = Duration::from_secs(2);

struct Start {
    seconds: f64,
    /// The growth of a process over an empty one.
    bytes_per_key: f64,
}

/// Returns the mean size of the processes' heaps and stacks, in bytes. Mapped files do not count.
async fn memory(processes: impl Iterator<Item = u32>) -> Result<f64> {
    tokio::time::sleep(REST).await;
    let sizes = processes.map(|id| Ok(Process::with_id(id).memory()?.anonymous * 1024.0));
    Ok(sizes.sum::<Result<f64>>()? / NODES as f64)
}

async fn wait_for_last_key(client: &Client, keys: usize) -> Result<()> {
    let last = key(keys - 1);
    ensure!(wait_until(WAIT_TIMEOUT, async || client.get(&last).await.is_ok()).await, "{last} was lost");
    Ok(())
}

fn check_listing(listing: &Value, keys: usize) -> Result<()> {
    let listed = listing.as_array().map_or(0, Vec::len);
    ensure!(listed == keys, "{listed} of {keys} keys are listed after the start");
    Ok(())
}

async fn annulus_starts(keys: usize, rounds: usize) -> Result<Vec<Start>> {
    let mut fleet = DiskFleet::new(NODES);
    fleet.start().await;
    let empty = memory(fleet.agents().map(|agent| agent.child.id())).await?;
    Client::annulus(fleet.agent(0)).disks(NODES).write(0..keys, IN_FLIGHT).await?;

    let mut starts = Vec::new();
    for _ in 0..rounds {
        fleet.kill_all();
        let begun = Instant::now();
        fleet.start().await;
        for agent in fleet.agents() {
            wait_for_last_key(&Client::annulus(agent), keys).await?;
        }
        let seconds = begun.elapsed().as_secs_f64();
        let growth = memory(fleet.agents().map(|agent| agent.child.id())).await? - empty;
        starts.push(Start { seconds, bytes_per_key: growth / keys as f64 });

        for agent in fleet.agents() {
            check_listing(&agent.get_json(&format!("/api/v1/kv?prefix={JSON_PREFIX}")).await["keys"], keys)?;
        }
    }
    Ok(starts)
}

async fn consul_starts(keys: usize, rounds: usize) -> Result<Vec<Start>> {
    let mut cluster = ConsulCluster::start().await.context("Consul is missing")?;
    let empty = memory(cluster.process_ids()).await?;
    let clients = (0..NODES).map(|number| Client::consul(&cluster.host(number))).collect::<Result<Vec<_>>>()?;
    clients[cluster.leader().await].write(0..keys, IN_FLIGHT).await?;
    // A server that has run for a while starts from a snapshot, which is faster than replaying its log.
    cluster.take_snapshots().await;

    let mut starts = Vec::new();
    for _ in 0..rounds {
        (0..NODES).for_each(|number| cluster.kill(number));
        let begun = Instant::now();
        (0..NODES).for_each(|number| cluster.launch(number));
        for client in &clients {
            wait_for_last_key(client, keys).await?;
        }
        let seconds = begun.elapsed().as_secs_f64();
        let growth = memory(cluster.process_ids()).await? - empty;
        starts.push(Start { seconds, bytes_per_key: growth / keys as f64 });

        check_listing(&clients[0].get(&format!("{JSON_PREFIX}?keys&consistent")).await?, keys)?;
    }
    Ok(starts)
}

pub(crate) async fn report(options: &Options) -> Result<()> {
    let mut table = Table::new("durable-start", ["Cold start", "Annulus", "Consul", "Annulus ÷ Consul"]);
    for &keys in &options.keys {
        let consul = consul_starts(keys, options.rounds).await.context("Consul")?;
        let annulus = annulus_starts(keys, options.rounds).await.context("Annulus")?;

        let mut add_row = |label: &str, figure: fn(&Start) -> f64| {
            let annulus: Samples = annulus.iter().map(figure).collect();
            let consul: Samples = consul.iter().map(figure).collect();
            let label = format!("{} keys: {label}", digits(keys as f64));
            table.row(label, [annulus.plain(), consul.plain(), annulus.ratio_to(&consul)]);
        };
        add_row("time, s", |start| start.seconds);
        add_row("memory per key, bytes", |start| start.bytes_per_key);
    }
    for (name, label) in [("small-start", "9,999 keys: time, s"), ("large-start", "99,990 keys: time, s")] {
        table.headline_cell(&format!("{name}-annulus"), label, "Annulus");
        table.headline_cell(&format!("{name}-consul"), label, "Consul");
    }
    table.print(&format!("Median (range) of {} starts", options.rounds));
    Ok(())
}
