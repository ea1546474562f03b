//! Compares Annulus with dskit under two migration hazards: late responses from the old store, and a node that is cut
//! off from gossip.
//!
//! ```sh
//! cargo bench --bench hazards    # everything: some 40 minutes, mostly idle
//! cargo bench --bench hazards -- --runs 1 --hazard late    # quick run: two minutes
//! ```
//!
//! dskit's multi store mirrors a write by overwriting the secondary with the whole value. This has two effects.
//! **late**: a node that mirrors a two-second-old ring to gossip marks instances that joined since then as LEFT.
//! **cut**: a node that receives no gossip overwrites all heartbeats in Consul with its stale ring. Annulus merges only
//! the delta of each operation, which prevents both. This benchmark exposes both implementations to both hazards.
//!
//! Each side runs N complete members in its own process: `interop/dskit-fleet` (built with `go`) or N
//! [`annulus::Node`]s. Both use the same heartbeat period and a real Consul behind the same proxy. The same seeds
//! decide which responses are late and when nodes join. The sides alternate. Prints one line of JSON per run, then a
//! table.
//!
//! | file | subject |
//! |---|---|
//! | `fleet` | the process with N Annulus nodes and the observers |
//! | `process` | starts and controls one side's process |
//! | `scenarios` | the scenarios |
//! | `report` | the table |

mod fleet;
mod process;
mod report;
mod scenarios;

use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::{Args, Parser, ValueEnum};

use self::process::Side;
use self::report::Report;

/// The two hazards of a live migration, side by side with dskit.
#[derive(Debug, Parser)]
struct Options {
    /// Runs of each hazard and side.
    #[arg(long, default_value_t = 10)]
    runs: u64,
    /// The seed of the first run; each run has the next one.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// late: Consul responds late while nodes join. cut: a node receives no gossip after the flip.
    #[arg(long)]
    hazard: Option<Hazard>,
    /// Which implementations to run.
    #[arg(long, default_value = "both")]
    side: Sides,
    /// A built `interop/dskit-fleet`, instead of building it.
    #[arg(long)]
    go: Option<PathBuf>,
    /// Internal: run as the child process that hosts the nodes.
    #[arg(long, hide = true)]
    be_fleet: bool,
    #[command(flatten)]
    fleet: FleetOptions,
    /// Passed by `cargo bench`; ignored.
    #[arg(long, hide = true)]
    bench: bool,
}

/// Options of the child process. `interop/dskit-fleet` has the same options.
#[derive(Clone, Debug, Args)]
struct FleetOptions {
    /// Nodes at the start.
    #[arg(long, default_value_t = 12, hide = true)]
    nodes: usize,
    /// Members of the gossip cluster that only watch.
    #[arg(long, default_value_t = 3, hide = true)]
    observers: usize,
    /// The last node never reaches the gossip cluster.
    #[arg(long, hide = true)]
    isolated: bool,
    /// host:port of Consul.
    #[arg(long, default_value = "127.0.0.1:8500", hide = true)]
    consul: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Hazard {
    Late,
    Cut,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Sides {
    Annulus,
    Dskit,
    Both,
}

fn main() -> Result<()> {
    let options = Options::parse();
    if options.be_fleet {
        return fleet::main(&options.fleet);
    }
    let mut sides = Vec::new();
    if options.side != Sides::Dskit {
        sides.push(Side::annulus()?);
    }
    if options.side != Sides::Annulus {
        match Side::dskit(options.go.clone()) {
            Some(side) => sides.push(side),
            None => eprintln!("SKIPPED: dskit, because there is no `go` to build interop/dskit-fleet with"),
        }
    }
    if sides.is_empty() {
        bail!("nobody takes part");
    }
    let hazards = options.hazard.map_or(vec![Hazard::Late, Hazard::Cut], |one| vec![one]);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let mut report = Report::default();
    for seed in options.seed..options.seed + options.runs {
        for hazard in &hazards {
            for side in &sides {
                let result = runtime.block_on(scenarios::run(*hazard, side, seed))?;
                println!("{result}");
                report.add(*hazard, &result);
            }
        }
    }
    report.print();
    Ok(())
}
