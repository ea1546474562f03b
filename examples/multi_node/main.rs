//! A demonstration of a live migration. Five nodes move their ring from an old store to gossip, with a rollback half
//! way. Then one node is killed and one actor panics. Finally, all nodes stop and start again from their disks.
//!
//! Every node runs lookups, compare-and-swaps and removals throughout. At the end, a checker verifies that every
//! acknowledged write is still there, and that removed data stayed removed. The exit status is 1 if an operation or a
//! check failed.
//!
//! ```text
//! cargo run -p annulus --example multi_node
//! cargo run --release -p annulus --example multi_node -- --fast --output json
//! cargo run --release --example multi_node -- --old-store consul=http://127.0.0.1:8500 --processes
//! cargo run --release -p annulus --features etcd --example multi_node -- --old-store etcd=http://127.0.0.1:2379
//! ```
//!
//! | option | effect |
//! |---|---|
//! | `--fast` | uses shorter timeouts and pauses |
//! | `--serve` | keeps the nodes and their status pages running at the end, until Ctrl-C |
//! | `--guided` | one node leads the migration and is killed half way; takes about a minute longer |
//! | `--old-store consul=URL` | starts in a real Consul instead of an in-memory store |
//! | `--old-store etcd=URL` | starts in a real etcd; requires `--features etcd` |
//! | `--processes` | runs each node as an `annulus agent` process; requires Consul or etcd |
//! | `--nodes N` | runs 4 to 20 nodes instead of 5 |
//! | `--output json` | prints only the summary, as one JSON object |
//!
//! | file | contents |
//! |---|---|
//! | `scenario.rs` | the scenario: five migration steps, the kill, the panic and the full stop |
//! | `checks.rs` | the parity and gate checks before each step |
//! | `flip.rs` | step 3: flip half of the nodes, roll back, then flip all |
//! | `guided.rs` | steps 2 and 3 with `--guided` |
//! | `fleet.rs` | the nodes' configuration files, ports and restarts |
//! | `peer.rs` | one node, in this process or as an `annulus agent` |
//! | `http.rs` | HTTP requests to agents and to the old store |
//! | `workload.rs` | lookups, writes, and the checks for lost writes and instances |
//! | `pace.rs` | slows the workload down on a busy machine |
//! | `removals.rs` | removals of entries and keys, and the check that they stay removed |
//! | `screen.rs` | terminal output |

#![allow(unreachable_pub, reason = "a binary has no public API")]
#![allow(clippy::disallowed_methods, reason = "an application may use the system clock")]

mod checks;
mod fleet;
mod flip;
mod guided;
mod http;
mod pace;
mod peer;
mod removals;
mod scenario;
mod screen;
mod workload;

use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use crate::fleet::{Fleet, OldStore};
use crate::screen::Screen;

/// Demonstrates a live migration of a hash ring from an old store to gossip.
///
/// Five nodes migrate their ring, with a rollback half way. Then one node is killed and one actor panics. Every node
/// runs lookups, writes and removals throughout. Finally, all nodes stop and start again from their disks. The exit
/// status is 1 if an operation failed, anything was lost, or removed data returned.
#[derive(Clone, Debug, Parser)]
#[command(name = "multi_node", after_help = "Set RUST_LOG=annulus=debug to see the logs of in-process nodes.")]
struct Options {
    /// Number of nodes, from 4 to 20.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(4..=20))]
    nodes: u8,
    /// Store to migrate from: `memory`, `consul=http://HOST:PORT` or `etcd=http://HOST:PORT`.
    ///
    /// The Consul or etcd server must be running. The demonstration uses its own key prefix and deletes its keys at the
    /// end. For etcd, build with `--features etcd`.
    #[arg(long, default_value = "memory")]
    old_store: OldStore,
    /// Run each node as a separate `annulus agent` process. Requires Consul or etcd as --old-store.
    ///
    /// The `annulus` binary is built if necessary. Set `ANNULUS_BIN` to use an existing one.
    #[arg(long)]
    processes: bool,
    /// Let one node lead the migration, instead of editing each node's runtime file.
    ///
    /// The leader is killed half way and another node takes over. This takes about a minute longer.
    #[arg(long)]
    guided: bool,
    /// Keep the nodes and their status pages running at the end, until Ctrl-C.
    #[arg(long)]
    serve: bool,
    /// Use shorter timeouts and shorter pauses between steps.
    #[arg(long)]
    fast: bool,
    /// Output format. `json` prints only the summary, as one object.
    #[arg(long, value_enum, default_value_t = Output::Text)]
    output: Output,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Output {
    Text,
    Json,
}

fn main() -> ExitCode {
    let options = Options::parse();
    // `RUST_LOG=annulus=debug` shows the nodes' logs.
    let filter: Targets = std::env::var("RUST_LOG").ok().and_then(|text| text.parse().ok()).unwrap_or_default();
    tracing_subscriber::registry()
        .with(tracing_subscriber::fmt::layer().with_writer(std::io::stderr))
        .with(filter)
        .init();
    // In the repository, a dev-dependency enables the feature. The packaged crate lacks that entry.
    if !cfg!(feature = "durable") {
        eprintln!("this build skips the stop of all nodes; add --features durable to include it");
    }
    if options.processes && matches!(options.old_store, OldStore::Memory) {
        eprintln!(
            "--processes needs a store that processes can share: add --old-store consul=http://127.0.0.1:8500, \
             or etcd=http://127.0.0.1:2379"
        );
        return ExitCode::from(2);
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("failed to start the tokio runtime: {error}");
            return ExitCode::FAILURE;
        }
    };
    let screen = Screen::new(options.output == Output::Json);
    show_panics_briefly();
    let result = runtime.block_on(async {
        let fleet = Fleet::prepare(&options)?;
        scenario::run(fleet, screen.clone(), options.serve).await
    });
    match result {
        Ok(summary) => {
            screen.summary(&summary);
            if summary.succeeded() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln!("the demonstration failed: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Prints panics on node threads briefly, because the scenario causes one on purpose. Other panics print in full.
fn show_panics_briefly() {
    let loud = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let thread = std::thread::current();
        match thread.name() {
            Some(name) if name.starts_with("annulus-") => eprintln!("\n{name}: {panic}"),
            _ => loud(panic),
        }
    }));
}
