//! Measures a change of one entry that two of three disks confirm, in a small map and in a large one.

use std::time::Instant;

use annulus_testkit::cluster::disk_fleet::DiskFleet;
use annulus_testkit::measure::process_stats::Process;
use annulus_testkit::measure::samples::Samples;
use annulus_testkit::measure::table::Table;
use annulus_testkit::measure::timing::quantile;
use anyhow::Result;
use serde_json::Map;

use crate::client::Client;
use crate::{NODES, Options};

const SMALL: usize = 50;
const LARGE: usize = 50_000;

struct Round {
    median_ms: f64,
    /// The CPU time of all agents, per change.
    cpu_ms: f64,
}

/// Returns the body of a request that sets these entries.
fn body(entries: impl IntoIterator<Item = usize>, value: usize) -> Result<String> {
    let map: Map<_, _> = entries.into_iter().map(|entry| (format!("{entry:06}"), value.into())).collect();
    Ok(serde_json::to_string(&map)?)
}

async fn measure(entries: usize, options: &Options) -> Result<Round> {
    let mut fleet = DiskFleet::new(NODES);
    fleet.start().await;
    Client::annulus(fleet.agent(0)).disks(NODES).put(0, body(0..entries, 0)?).await?;

    let client = Client::annulus(fleet.agent(0)).disks(2);
    let cpu_seconds =
        || fleet.agents().map(|agent| Process::with_id(agent.child.id()).cpu_seconds()).sum::<Result<f64>>();
    let before = cpu_seconds()?;
    let end = Instant::now() + options.window;
    let mut millis = Vec::new();
    while Instant::now() < end {
        let change = millis.len() + 1;
        millis.push(client.put(0, body([change % entries], change)?).await?);
    }
    let cpu_ms = (cpu_seconds()? - before) * 1e3 / millis.len() as f64;
    Ok(Round { median_ms: quantile(&mut millis, 0.5), cpu_ms })
}

pub(crate) async fn report(options: &Options) -> Result<()> {
    let mut large = Vec::new();
    let mut small = Vec::new();
    for _ in 0..options.rounds {
        large.push(measure(LARGE, options).await?);
        small.push(measure(SMALL, options).await?);
    }

    let mut table = Table::new("durable-map", ["One entry, confirmed", "Map of 50,000", "Map of 50", "Ratio"]);
    let mut add_row = |label: &str, figure: fn(&Round) -> f64| {
        let large: Samples = large.iter().map(figure).collect();
        let small: Samples = small.iter().map(figure).collect();
        table.row(label, [large.plain(), small.plain(), large.ratio_to(&small)]);
    };
    add_row("Median latency, ms", |round| round.median_ms);
    add_row("CPU of the three agents, ms", |round| round.cpu_ms);
    table.print(&options.method());
    Ok(())
}
