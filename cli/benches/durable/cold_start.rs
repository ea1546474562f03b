//! Measures the time from the start of three killed processes until each serves its data again.

use std::time::Instant;

use annulus::JSON_PREFIX;
use annulus_testkit::cluster::disk_fleet::DiskFleet;
use annulus_testkit::cluster::fleet::WAIT_TIMEOUT;
use annulus_testkit::measure::samples::{Samples, digits};
use annulus_testkit::measure::table::Table;
use annulus_testkit::servers::consul_cluster::ConsulCluster;
use annulus_testkit::wait_until;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::client::{Client, key};
use crate::{IN_FLIGHT, NODES, Options};

async fn wait_for_last_key(client: &Client, options: &Options) -> Result<()> {
    let last = key(options.keys - 1);
    ensure!(wait_until(WAIT_TIMEOUT, async || client.get(&last).await.is_ok()).await, "{last} was lost");
    Ok(())
}

fn check_listing(keys: &Value, options: &Options) -> Result<()> {
    let listed = keys.as_array().map_or(0, Vec::len);
    ensure!(listed == options.keys, "{listed} of {} keys are listed after the start", options.keys);
    Ok(())
}

async fn annulus_times(options: &Options) -> Result<Samples> {
    let mut fleet = DiskFleet::new(NODES);
    fleet.start().await;
    Client::annulus(fleet.agent(0)).disks(NODES).write(0..options.keys, IN_FLIGHT).await?;

    let mut seconds = Vec::new();
    for _ in 0..options.rounds {
        fleet.kill_all();
        let begun = Instant::now();
        fleet.start().await;
        for agent in fleet.agents() {
            wait_for_last_key(&Client::annulus(agent), options).await?;
        }
        seconds.push(begun.elapsed().as_secs_f64());

        for agent in fleet.agents() {
            check_listing(&agent.get_json(&format!("/api/v1/kv?prefix={JSON_PREFIX}")).await["keys"], options)?;
        }
    }
    Ok(Samples::from_iter(seconds))
}

async fn consul_times(options: &Options) -> Result<Samples> {
    let mut cluster = ConsulCluster::start().await.context("Consul is missing")?;
    let clients = (0..NODES).map(|number| Client::consul(&cluster.host(number))).collect::<Result<Vec<_>>>()?;
    clients[cluster.leader().await].write(0..options.keys, IN_FLIGHT).await?;
    // A server that has run for a while starts from a snapshot, which is faster than replaying its log.
    cluster.take_snapshots().await;

    let mut seconds = Vec::new();
    for _ in 0..options.rounds {
        (0..NODES).for_each(|number| cluster.kill(number));
        let begun = Instant::now();
        (0..NODES).for_each(|number| cluster.launch(number));
        for client in &clients {
            wait_for_last_key(client, options).await?;
        }
        seconds.push(begun.elapsed().as_secs_f64());

        check_listing(&clients[0].get(&format!("{JSON_PREFIX}?keys&consistent")).await?, options)?;
    }
    Ok(Samples::from_iter(seconds))
}

pub(crate) async fn report(options: &Options) -> Result<()> {
    let consul = consul_times(options).await.context("Consul")?;
    let annulus = annulus_times(options).await.context("Annulus")?;

    let mut table = Table::new("durable-start", ["Cold start", "Annulus, s", "Consul, s", "Annulus ÷ Consul"]);
    let label = format!("{} keys", digits(options.keys as f64));
    table.row(label, [annulus.plain(), consul.plain(), annulus.ratio_to(&consul)]);
    table.print(&format!("Median (range) of {} starts", options.rounds));
    Ok(())
}
