//! Counts the traffic of idle fleets. They run at the same time, each in its own network namespace.

use std::process::Stdio;
use std::time::Duration;

use annulus_testkit::checks::data_set::DataSet;
use annulus_testkit::cluster::agent::Agent;
use annulus_testkit::measure::process_stats::{has_namespaces, in_namespace, loopback};
use annulus_testkit::measure::samples::Samples;
use annulus_testkit::measure::table::Table;
use annulus_testkit::metric_value;
use anyhow::{Result, ensure};
use futures_util::future::join_all;

use crate::{Options, node, until};

const FEW_KEYS: usize = 10;
const VALUE_SIZE: usize = 100;

/// The store of one fleet.
#[derive(Debug, clap::Args)]
pub(crate) struct Contents {
    live: usize,
    deleted: usize,
}

async fn metric(agent: &Agent, name: &str) -> f64 {
    metric_value(&agent.get("/metrics").await.1, name)
}

/// Runs three nodes, and prints the bytes per node and second of each window.
pub(crate) async fn run_fleet(contents: &Contents, options: &Options) -> Result<()> {
    let keys = contents.live + contents.deleted;
    let mut writer = node::start("writer", None).await?;
    DataSet::new(keys, VALUE_SIZE).write(&writer).await;
    DataSet::new(contents.deleted, VALUE_SIZE).delete(&writer).await;

    // The writer leaves, because it would repeat its broadcasts for many minutes.
    let first = node::start("first", Some(&writer)).await?;
    writer.child.signal("TERM");
    ensure!(writer.ends_with() == Some(0), "the writer did not leave");

    let fleet = [node::start("second", Some(&first)).await?, node::start("third", Some(&first)).await?, first];
    for agent in &fleet {
        let is_quiet = async || metric(agent, "memberlist_client_messages_in_broadcast_queue_bytes").await == 0.0;
        until("the broadcasts have ended", is_quiet).await?;
    }
    // Comparisons are more frequent for a while after a change.
    let window = Duration::from_secs(options.seconds);
    tokio::time::sleep(window / 2).await;

    for _ in 0..options.rounds {
        let before = loopback()?.0;
        tokio::time::sleep(window).await;
        println!("{}", (loopback()?.0 - before) / window.as_secs_f64() / fleet.len() as f64);
    }
    for agent in &fleet {
        let held = metric(agent, "memberlist_client_kv_store_count").await;
        ensure!(held >= keys as f64, "{} holds only {held} of {keys} keys and tombstones", agent.id);
    }
    Ok(())
}

async fn measure(contents: &Contents, options: &Options) -> Result<Samples> {
    let mut command = tokio::process::Command::from(in_namespace(&std::env::current_exe()?));
    command.args(["--rounds", &options.rounds.to_string(), "--seconds", &options.seconds.to_string()]);
    command.args(["idle", &contents.live.to_string(), &contents.deleted.to_string()]);
    let output = command.stdout(Stdio::piped()).spawn()?.wait_with_output().await?;
    ensure!(output.status.success(), "the fleet with {contents:?} ended with {}", output.status);
    Ok(String::from_utf8(output.stdout)?.lines().map(str::parse::<f64>).collect::<Result<_, _>>()?)
}

pub(crate) async fn report(options: &Options) -> Result<()> {
    ensure!(has_namespaces(), "counting idle traffic needs network namespaces; run the benchmark as root");
    let stores = [
        Contents { live: FEW_KEYS, deleted: 0 },
        Contents { live: options.idle_keys, deleted: 0 },
        Contents { live: FEW_KEYS, deleted: options.idle_keys },
    ];
    let results = join_all(stores.iter().map(|contents| measure(contents, options))).await;

    let mut table = Table::new("catch_up-idle", ["Keys", "Deleted keys", "Traffic per node, bytes/s"]).label_columns(2);
    for (contents, traffic) in stores.iter().zip(results) {
        table.row(contents.live, [contents.deleted.to_string(), traffic?.plain()]);
    }
    table.print(&format!("Median (range) of {} windows of {} s", options.rounds, options.seconds));
    Ok(())
}
