//! Measures writes that wait for no disk, with and without `memberlist.durable`.

use std::time::Duration;

use annulus_testkit::cluster::agent::annulus_command;
use annulus_testkit::cluster::disk_fleet::DiskFleet;
use annulus_testkit::measure::process_stats::Process;
use annulus_testkit::measure::samples::Samples;
use annulus_testkit::measure::table::Table;
use anyhow::Result;

use crate::client::{Client, Writes, keys_for};
use crate::{IN_FLIGHT, NODES, Options};

/// The time in which the last unconfirmed writes reach the disk. Their CPU time counts too.
const WRITE_BEHIND: Duration = Duration::from_millis(1500);

struct Round {
    single: Writes,
    loaded: Writes,
    /// The CPU time of the agent that received the loaded writes.
    cpu_seconds: f64,
}

async fn measure(durable: bool, options: &Options) -> Result<Round> {
    let mut fleet = DiskFleet::new(NODES);
    fleet.durable = durable;
    for number in 0..NODES {
        fleet.spawn(number, annulus_command());
    }
    fleet.ready().await;
    let client = Client::annulus(fleet.agent(0));
    let process = Process::with_id(fleet.agent(0).child.id());

    let single = client.write(keys_for(options.window), 1).await?;
    let before = process.cpu_seconds()?;
    let loaded = client.write(keys_for(options.window), IN_FLIGHT).await?;
    tokio::time::sleep(WRITE_BEHIND).await;
    Ok(Round { single, loaded, cpu_seconds: process.cpu_seconds()? - before })
}

pub(crate) async fn report(options: &Options) -> Result<()> {
    let mut with_disk = Vec::new();
    let mut without = Vec::new();
    for _ in 0..options.rounds {
        with_disk.push(measure(true, options).await?);
        without.push(measure(false, options).await?);
    }

    let mut table = Table::new("durable-unconfirmed", ["Unconfirmed writes", "With a disk", "Without", "Ratio"]);
    add_rows(&mut table, &with_disk, &without);
    table.print(&options.method());
    Ok(())
}

fn add_rows(table: &mut Table, first: &[Round], second: &[Round]) {
    let mut add_row = |label: &str, figure: fn(&Round) -> f64| {
        let first: Samples = first.iter().map(figure).collect();
        let second: Samples = second.iter().map(figure).collect();
        table.row(label, [first.plain(), second.plain(), first.ratio_to(&second)]);
    };
    add_row("1 in flight: median latency, µs", |round| round.single.median_ms * 1e3);
    add_row(&format!("{IN_FLIGHT} in flight: elapsed time per write, µs"), |round| 1e6 / round.loaded.per_second);
    add_row(&format!("{IN_FLIGHT} in flight: the writing agent's CPU per write, µs"), |round| {
        round.cpu_seconds * 1e6 / round.loaded.count as f64
    });
}
