//! Measures how a new node catches up on a large store, beside a new Consul server, and the traffic of idle nodes.
//!
//! ```sh
//! cargo bench --bench catch_up      # needs Consul, and root for network namespaces
//! ```
//!
//! | file | subject |
//! |---|---|
//! | `node` | a process with one node, which the benchmark uses only through HTTP |
//! | `consul` | a Consul server |
//! | `joining` | the time and memory of a new member |
//! | `idle` | the traffic of idle fleets |

mod consul;
mod idle;
mod joining;
mod node;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};

/// Measures catch-up and idle traffic.
#[derive(Debug, Parser)]
struct Options {
    /// Number of rounds, and of windows in which idle traffic is counted.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Keys of 10 kB in the larger store. The smaller one has a tenth of them.
    #[arg(long, default_value_t = 10_000)]
    keys: usize,
    /// Keys in the larger idle stores.
    #[arg(long, default_value_t = 50_000)]
    idle_keys: usize,
    /// Length of a window, in seconds.
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// Passed by `cargo bench`; ignored.
    #[arg(long, hide = true)]
    bench: bool,
    #[command(subcommand)]
    child: Option<Child>,
}

/// The roles of the benchmark's child processes.
#[derive(Debug, Subcommand)]
enum Child {
    #[command(hide = true)]
    Agent {
        #[arg(long)]
        config: PathBuf,
    },
    #[command(hide = true)]
    Idle(idle::Contents),
}

#[tokio::main]
async fn main() -> Result<()> {
    let options = Options::parse();
    match &options.child {
        Some(Child::Agent { config }) => node::serve(config).await,
        Some(Child::Idle(contents)) => idle::run_fleet(contents, &options).await,
        None => {
            joining::report(&options).await?;
            idle::report(&options).await
        }
    }
}

/// Polls a condition, slowly enough to leave the processor to the measured processes.
async fn until(expected: &str, condition: impl AsyncFn() -> bool) -> Result<()> {
    let poll = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(300), poll).await.with_context(|| format!("waiting until {expected}"))
}
