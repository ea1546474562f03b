//! Calls between two processes. `interop/actors-bench` has the peers, and describes the processes' protocol.

use std::path::Path;
use std::process::Command;

use annulus::sharding::Sharding;
use annulus_testkit::measure::fleet::{Commands, FleetProcess, WAIT_TIMEOUT, build_rust_peer};
use annulus_testkit::measure::samples::Samples;
use annulus_testkit::measure::table::Table;
use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use crate::actor::{Echo, SHARDS, TABLE, node, owner};
use crate::{ROUNDS, load};

pub(crate) async fn serve(key: Option<&str>) -> Result<()> {
    let (node, _table) = owner(None, key).await?;
    println!("{}", json!(node.gossip_addr()));
    Commands::from_stdin().next_or_exit().await;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn call(seed: &str, key: Option<&str>) -> Result<()> {
    let (_node, ring) = node(Some(seed), key).await?;
    let router = Sharding::builder(&ring, TABLE, SHARDS).start_router().await?;
    println!("{}", load::measure(router, |router, text| async move { Ok(router.ask(7, Echo(text)).await?) }).await?);
    Ok(())
}

/// One implementation of the echo.
struct Side<'a> {
    title: &'a str,
    program: &'a Path,
    /// The argument that selects the implementation in that program.
    name: &'a str,
}

/// Without `has_peers`, measures only the rows of Annulus, and builds nothing.
pub(crate) fn compare(has_peers: bool) -> Result<()> {
    let own = std::env::current_exe()?;
    let peers = has_peers.then(|| build_rust_peer("actors-bench")).transpose()?;
    let mut sides = vec![
        Side { title: "Annulus", program: &own, name: "annulus" },
        Side { title: "Annulus with a gossip key", program: &own, name: "annulus-key" },
    ];
    if let Some(peers) = &peers {
        sides.extend([
            Side { title: "Bare framed TCP", program: peers, name: "tcp" },
            Side { title: "`ractor_cluster`", program: peers, name: "ractor" },
            Side { title: "kameo, which encrypts", program: peers, name: "kameo" },
        ]);
    }
    print_table(&sides)
}

/// Measures the sides in turns, and compares the first with each.
fn print_table(sides: &[Side<'_>]) -> Result<()> {
    let mut results = vec![Vec::new(); sides.len()];
    for _ in 0..ROUNDS {
        for (side, results) in sides.iter().zip(&mut results) {
            results.push(round(side.program, side.name).with_context(|| side.title.to_owned())?);
        }
    }

    let heads = ["Echo", "Calls/s, 64 in flight", "Annulus ÷ this", "Median latency, 1 in flight", "Annulus ÷ this"];
    let mut table = Table::new("messages", heads);
    let figures = |results: &[Value]| ["rate", "latency"].map(|field| Samples::field(results, field));
    let [our_rate, our_latency] = figures(&results[0]);
    for (side, results) in sides.iter().zip(&results) {
        let [rate, latency] = figures(results);
        table.row(side.title, [rate.plain(), our_rate.ratio_to(&rate), latency.time(), our_latency.ratio_to(&latency)]);
    }
    for side in sides {
        table.headline_cell(&format!("call-{}", side.name), side.title, "Median latency, 1 in flight");
    }
    table.print(&format!("Median (range) of {ROUNDS} rounds"));
    Ok(())
}

fn round(program: &Path, name: &str) -> Result<Value> {
    let start = |arguments: &[&str]| {
        anyhow::Ok(FleetProcess::spawn(Command::new(program).args(arguments))?.with_reply_timeout(WAIT_TIMEOUT))
    };
    let mut server = start(&[name])?;
    let address = server.read_reply()?;
    start(&[name, address.as_str().context("no address")?])?.read_reply()
}
