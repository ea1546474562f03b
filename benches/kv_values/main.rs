//! Compares merging, cloning, encoding and decoding a ring value with dskit.
//!
//! ```sh
//! cargo bench --bench kv_values    # 30 seconds
//! ```
//!
//! `values` has the operations on a value. `interop/dskit-kv-bench -values` is the other side.

mod values;

use std::process::{Command, Stdio};

use annulus_testkit::measure::samples::Samples;
use annulus_testkit::measure::table::Table;
use annulus_testkit::peers::go;
use anyhow::{Context, Result, ensure};
use clap::Parser;
use serde_json::Value;

/// Operations on the value of a ring.
#[derive(Debug, Parser)]
struct Options {
    /// Instances in the ring that both sides work on, with 128 tokens each.
    #[arg(long, default_value_t = 1000)]
    instances: usize,
    /// Number of alternating rounds.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Passed by `cargo bench`; ignored.
    #[arg(long, hide = true)]
    bench: bool,
}

/// Each row's title and JSON field.
const ROWS: [(&str, &str); 8] = [
    ("Merge into an empty ring", "merge_empty"),
    ("Merge into an identical ring", "merge_equal"),
    ("Merge into an identical ring, with `merge_strategy: dskit`", "merge_equal_by_dates"),
    ("Decode a ring and merge it into an identical one", "arrives_equal"),
    ("Merge one heartbeat", "merge_heartbeat"),
    ("Clone", "clone"),
    ("Encode", "encode"),
    ("Decode", "decode"),
];

fn main() -> Result<()> {
    let options = Options::parse();
    let round = |_| Ok([values::measure(options.instances)?, dskit(options.instances)?]);
    let rounds = (0..options.rounds).map(round).collect::<Result<Vec<_>>>()?;
    let mut table = Table::new("kv_values", ["Operation", "Annulus", "dskit", "dskit ÷ Annulus"]);
    for (title, field) in ROWS {
        let [annulus, dskit] = [0, 1].map(|side| Samples::field(rounds.iter().map(|round| &round[side]), field));
        table.row(title, [annulus.time(), dskit.time(), dskit.ratio_to(&annulus)]);
    }
    table.print(&format!("Median (range) of {} rounds, {} instances", options.rounds, options.instances));
    Ok(())
}

/// Returns dskit's measurements.
fn dskit(instances: usize) -> Result<Value> {
    let program = go::build("dskit-kv-bench", "dskit-kv-bench", &[]).context("Go is missing")?;
    let arguments = ["-values".to_owned(), format!("-instances={instances}")];
    let done = Command::new(program).args(arguments).stderr(Stdio::inherit()).output()?;
    ensure!(done.status.success(), "dskit-kv-bench ended with {}", done.status);
    Ok(serde_json::from_slice(&done.stdout)?)
}
