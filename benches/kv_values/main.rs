//! Compares merging, cloning, encoding and decoding a ring value with dskit.
//!
//! ```sh
//! cargo bench --bench kv_values      # two minutes
//! ```
//!
//! The second table covers only Annulus. It shows the cost of receiving one heartbeat, by ring size.
//!
//! | file | subject |
//! |---|---|
//! | `values` | the operations on a value; `interop/dskit-kv-bench -values` is the other side |
//! | `received` | a heartbeat from the payload of a packet to the snapshot |

mod received;
mod values;

use std::process::{Command, Stdio};

use annulus_testkit::measure::comparison::{self, Row, digits, time};
use annulus_testkit::peers::go;
use anyhow::{Result, ensure};
use clap::Parser;
use serde_json::Value;

use crate::received::Form;

/// Operations on the value of a ring.
#[derive(Debug, Parser)]
struct Options {
    /// Instances in the ring that both sides work on, with 128 tokens each.
    #[arg(long, default_value_t = 1000)]
    instances: usize,
    /// Sizes of the rings that receive a heartbeat.
    #[arg(long, value_delimiter = ',', default_value = "100,300,1000,10000")]
    receivers: Vec<usize>,
    /// Number of alternating rounds. Each figure is the minimum over all rounds.
    #[arg(long, default_value_t = 7)]
    rounds: usize,
    /// Passed by `cargo bench`; ignored.
    #[arg(long, hide = true)]
    bench: bool,
}

const ROWS: &[Row] = &[
    ("merge of a full ring into an equal one", "merge_equal", time),
    ("the same by dskit's rule, which compares dates and no tokens", "merge_equal_by_dates", time),
    ("an equal ring arrives: decode and merge", "arrives_equal", time),
    ("merge of a full ring into an empty one", "merge_empty", time),
    ("merge of one heartbeat", "merge_heartbeat", time),
    ("clone", "clone", time),
    ("encode", "encode", time),
    ("decode", "decode", time),
    ("encoded size, bytes", "encoded_size", digits),
];

fn main() -> Result<()> {
    let options = Options::parse();
    let round = || Ok([values::measure(options.instances)?, dskit(options.instances)?]);
    let [ours, dskit] = comparison::in_rounds(options.rounds, round)?;
    println!("{} instances with {} tokens each\n", options.instances, values::TOKENS);
    comparison::print(ROWS, &ours, &dskit);
    println!("\n| instances | a received heartbeat, from packet to snapshot | a compact one |\n|---|---|---|");
    for instances in options.receivers {
        let [whole, compact] = [Form::Whole, Form::Compact].map(|form| {
            let rounds: Result<Vec<f64>> = (0..options.rounds).map(|_| received::nanos(instances, form)).collect();
            rounds.map(|rounds| rounds.into_iter().fold(f64::INFINITY, f64::min))
        });
        println!("| {instances} | {} | {} |", time(whole?), time(compact?));
    }
    Ok(())
}

/// Returns dskit's measurements, which are empty if Go is not installed.
fn dskit(instances: usize) -> Result<Value> {
    let Some(program) = go::build("dskit-kv-bench", "dskit-kv-bench", &[]) else { return Ok(Value::Null) };
    let arguments = ["-values".to_owned(), format!("-instances={instances}")];
    let done = Command::new(program).args(arguments).stderr(Stdio::inherit()).output()?;
    ensure!(done.status.success(), "dskit-kv-bench ended with {}", done.status);
    Ok(serde_json::from_slice(&done.stdout)?)
}
