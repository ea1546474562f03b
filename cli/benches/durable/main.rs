//! Measures three `annulus agent` processes with `memberlist.durable`, beside three Consul servers on the same disk.
//!
//! ```sh
//! cargo bench --bench durable                    # eight minutes; needs Consul; TMPDIR selects the disk
//! cargo bench --bench durable -- file-size       # takes minutes, but needs no quiet machine
//! ```
//!
//! | file | subject |
//! |---|---|
//! | `client` | the HTTP client for both stores |
//! | `confirmed` | the rate and latency of writes that two disks confirm, also of large values |
//! | `cold_start` | the time to start after all processes were killed, and the memory per key |
//! | `unconfirmed` | the cost of the disk for writes that do not wait for it |
//! | `large_map` | a confirmed change of one entry, in a small and a large map |
//! | `file_size` | the size of the file after many overwrites |

mod client;
mod cold_start;
mod confirmed;
mod file_size;
mod large_map;
mod unconfirmed;

use std::time::{Duration, Instant};

use annulus::internal::parse_duration;
use anyhow::Result;
use clap::{Parser, ValueEnum};

const NODES: usize = 3;

/// The number of concurrent writes under load.
const IN_FLIGHT: usize = 64;

/// The number of keys that the writes cycle through.
const WORKING_SET: usize = 10_000;

/// Measures durable gossip beside Consul.
#[derive(Debug, Parser)]
struct Options {
    /// The tables to measure.
    #[arg(default_values = ["confirmed", "large-values", "cold-start", "unconfirmed", "large-map"])]
    parts: Vec<Part>,
    /// Number of rounds.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Duration of the writes in one round.
    #[arg(long, default_value = "3s", value_parser = parse_duration)]
    window: Duration,
    /// Keys at a cold start. The last default is just under `memberlist.max_keys`.
    #[arg(long, value_delimiter = ',', default_value = "9999,50000,99990")]
    keys: Vec<usize>,
    /// Overwrites before the file is measured.
    #[arg(long, default_value_t = 1_000_000)]
    overwrites: usize,
    /// Passed by `cargo bench`; ignored.
    #[arg(long, hide = true)]
    bench: bool,
}

impl Options {
    /// Returns the caption of a table of timed writes.
    fn method(&self) -> String {
        format!("Median (range) of {} rounds of {} s", self.rounds, self.window.as_secs_f64())
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    Confirmed,
    LargeValues,
    ColdStart,
    Unconfirmed,
    LargeMap,
    FileSize,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let options = Options::parse();
    for part in &options.parts {
        let begun = Instant::now();
        match part {
            Part::Confirmed => confirmed::report(&options).await?,
            Part::LargeValues => confirmed::report_large(&options).await?,
            Part::ColdStart => cold_start::report(&options).await?,
            Part::Unconfirmed => unconfirmed::report(&options).await?,
            Part::LargeMap => large_map::report(&options).await?,
            Part::FileSize => file_size::report(&options).await?,
        }
        eprintln!("{part:?} took {:.0?}", begun.elapsed());
    }
    Ok(())
}
