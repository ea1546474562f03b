//! Measures writes that two of three disks confirm. Each round has a new cluster, and only one cluster runs at a time.

use annulus_testkit::cluster::disk_fleet::DiskFleet;
use annulus_testkit::measure::samples::Samples;
use annulus_testkit::measure::table::Table;
use annulus_testkit::servers::consul_cluster::ConsulCluster;
use anyhow::{Context as _, Result};

use crate::client::{Client, Writes, keys_for};
use crate::{IN_FLIGHT, NODES, Options, WORKING_SET};

/// The number of keys that large values cycle through. They must fit into `memberlist.max_bytes`.
const LARGE_KEYS: usize = 500;

struct Round {
    single: Writes,
    loaded: Writes,
}

async fn measure(client: Client, keys: usize, options: &Options) -> Result<Round> {
    // Opens the connections.
    client.write(0..IN_FLIGHT, IN_FLIGHT).await?;
    let numbers = || keys_for(options.window).map(|number| number % keys);
    Ok(Round { single: client.write(numbers(), 1).await?, loaded: client.write(numbers(), IN_FLIGHT).await? })
}

async fn annulus_round(options: &Options) -> Result<Round> {
    let mut fleet = DiskFleet::new(NODES);
    fleet.start().await;
    measure(Client::annulus(fleet.agent(0)).disks(2), WORKING_SET, options).await
}

async fn consul_round(options: &Options) -> Result<Round> {
    let cluster = ConsulCluster::start().await.context("Consul is missing")?;
    measure(Client::consul(&cluster.host(cluster.leader().await))?, WORKING_SET, options).await
}

pub(crate) async fn report(options: &Options) -> Result<()> {
    let mut annulus = Vec::new();
    let mut consul = Vec::new();
    for _ in 0..options.rounds {
        annulus.push(annulus_round(options).await?);
        consul.push(consul_round(options).await?);
    }

    let mut table = Table::new("durable", ["Writes on two of three disks", "Annulus", "Consul", "Annulus ÷ Consul"]);
    let mut add_row = |label: &str, figure: fn(&Round) -> f64| {
        let annulus: Samples = annulus.iter().map(figure).collect();
        let consul: Samples = consul.iter().map(figure).collect();
        table.row(label, [annulus.plain(), consul.plain(), annulus.ratio_to(&consul)]);
    };
    add_row(&format!("{IN_FLIGHT} in flight: writes/s"), |round| round.loaded.per_second);
    add_row(&format!("{IN_FLIGHT} in flight: p99 latency, ms"), |round| round.loaded.p99_ms);
    add_row("1 in flight: median latency, ms", |round| round.single.median_ms);
    add_row("1 in flight: p99 latency, ms", |round| round.single.p99_ms);
    for (name, label) in [
        ("confirmed-rate", "64 in flight: writes/s"),
        ("confirmed-latency", "1 in flight: median latency, ms"),
        ("confirmed-p99", "1 in flight: p99 latency, ms"),
    ] {
        table.headline_cell(&format!("{name}-annulus"), label, "Annulus");
        table.headline_cell(&format!("{name}-consul"), label, "Consul");
    }
    table.print(&options.method());
    Ok(())
}

async fn large_round(kilobytes: usize, limited: bool, options: &Options) -> Result<Round> {
    let mut fleet = DiskFleet::new(NODES);
    fleet.limited = limited;
    fleet.start().await;
    measure(Client::annulus(fleet.agent(0)).disks(2).value_size(kilobytes * 1000), LARGE_KEYS, options).await
}

/// Reports values that exceed a packet, with and without the limits per peer.
pub(crate) async fn report_large(options: &Options) -> Result<()> {
    let mut table = Table::new("durable-large", ["Confirmed writes/s", "With limits", "Without", "Ratio"]);
    for kilobytes in [2, 100] {
        let mut limited = Vec::new();
        let mut exempt = Vec::new();
        for _ in 0..options.rounds {
            limited.push(large_round(kilobytes, true, options).await?);
            exempt.push(large_round(kilobytes, false, options).await?);
        }

        let mut add_row = |in_flight: usize, figure: fn(&Round) -> f64| {
            let limited: Samples = limited.iter().map(figure).collect();
            let exempt: Samples = exempt.iter().map(figure).collect();
            let label = format!("{kilobytes} kB, {in_flight} in flight");
            table.row(label, [limited.plain(), exempt.plain(), limited.ratio_to(&exempt)]);
        };
        add_row(1, |round| round.single.per_second);
        add_row(IN_FLIGHT, |round| round.loaded.per_second);
    }
    table.print(&options.method());
    Ok(())
}
