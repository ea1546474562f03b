//! Measures a new member from the start of its process until it has the data of the only other member.

use std::time::{Duration, Instant};

use annulus_testkit::checks::data_set::DataSet;
use annulus_testkit::measure::process_stats::Process;
use annulus_testkit::measure::samples::Samples;
use annulus_testkit::measure::table::Table;
use anyhow::Result;

use crate::consul::Server;
use crate::{Options, node};

const VALUE_SIZE: usize = 10_000;

/// The time after catch-up at which a member's memory counts as settled.
const SETTLING: Duration = Duration::from_secs(2);

/// The figures of one new member.
struct Round {
    seconds: f64,
    peak_mib: f64,
    buffers_mib: f64,
}

impl Round {
    async fn finish(begun: Instant, process: u32) -> Result<Self> {
        let seconds = begun.elapsed().as_secs_f64();
        tokio::time::sleep(SETTLING).await;
        let memory = Process::with_id(process).memory()?;
        Ok(Self { seconds, peak_mib: memory.peak / 1024.0, buffers_mib: (memory.peak - memory.resident) / 1024.0 })
    }
}

async fn join_annulus(data: &DataSet) -> Result<Round> {
    let source = node::start("source", None).await?;
    data.write(&source).await;

    let begun = Instant::now();
    let new = node::start("new", Some(&source)).await?;
    data.assert_keys(&new).await;
    let round = Round::finish(begun, new.child.id()).await?;
    data.assert_values(&new).await;
    Ok(round)
}

async fn join_consul(data: &DataSet) -> Result<Round> {
    let leader = Server::spawn("source", None)?;
    let index = leader.fill(data).await?;

    let begun = Instant::now();
    let new = Server::spawn("new", Some(&leader))?;
    new.catch_up(index).await?;
    Round::finish(begun, new.child.id()).await
}

/// Adds a row, and returns its times.
fn add_row(table: &mut Table, label: String, rounds: &[Round]) -> Samples {
    let samples = |figure: fn(&Round) -> f64| rounds.iter().map(figure).collect::<Samples>();
    let times = samples(|round| round.seconds);
    let peaks = samples(|round| round.peak_mib);
    let buffers = samples(|round| round.buffers_mib);
    table.row(label, [times.plain(), peaks.plain(), buffers.plain()]);
    times
}

pub(crate) async fn report(options: &Options) -> Result<()> {
    let small = DataSet::new(options.keys / 10, VALUE_SIZE);
    let large = DataSet::new(options.keys, VALUE_SIZE);
    let mut small_rounds = Vec::new();
    let mut large_rounds = Vec::new();
    let mut consul_rounds = Vec::new();
    for _ in 0..options.rounds {
        small_rounds.push(join_annulus(&small).await?);
        large_rounds.push(join_annulus(&large).await?);
        consul_rounds.push(join_consul(&large).await?);
    }

    let mut table = Table::new("catch_up", ["New member", "Time, s", "Peak memory, MiB", "Peak − settled, MiB"]);
    let small_times = add_row(&mut table, format!("Annulus, {small}"), &small_rounds);
    let large_times = add_row(&mut table, format!("Annulus, {large}"), &large_rounds);
    let consul_times = add_row(&mut table, format!("Consul, {large}"), &consul_rounds);
    table.row("Consul ÷ Annulus", [consul_times.ratio_to(&large_times), String::new(), String::new()]);
    table.row("Annulus, larger ÷ smaller store", [large_times.ratio_to(&small_times), String::new(), String::new()]);
    table.print(&format!("Median (range) of {} rounds", options.rounds));
    Ok(())
}
