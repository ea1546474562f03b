//! Compares ring lookups and ring updates with dskit.
//!
//! ```sh
//! cargo bench --bench ring                        # all sizes: some ten minutes
//! cargo bench --bench ring -- --sizes 60x128      # quick run
//! ```
//!
//! Both sides use identical tokens, three zones and a replication factor of 3, and must return the same owners. Lookups
//! check the health of each replica. This program's allocator counts allocations.
//!
//! | file | subject |
//! |---|---|
//! | `workload` | keys and tenants |
//! | `partitions` | our side of partitions |
//! | `annulus` | the rest of our side; `interop/dskit-ring-bench` is the other one |

mod annulus;
mod partitions;
mod workload;

use std::process::{Command, Stdio};
use std::str::FromStr;

use annulus_testkit::measure::comparison::{self, Row, digits, time};
use annulus_testkit::peers::go;
use anyhow::{Context, Error, Result, ensure};
use clap::Parser;
use serde_json::Value;

/// Measures ring lookups and ring updates.
#[derive(Debug, Parser)]
struct Options {
    /// Rings, as instances x tokens of each.
    #[arg(long, value_delimiter = ',', default_value = "60x128,300x128,1000x128,1000x512")]
    sizes: Vec<Size>,
    /// Only run this many lookups in each ring, without timing them. For use with profilers.
    #[arg(long)]
    lookups: Option<u32>,
    /// Leave out dskit.
    #[arg(long)]
    no_go: bool,
    /// Number of alternating rounds. Each figure is the minimum over all rounds.
    #[arg(long, default_value_t = 7)]
    rounds: usize,
    /// Passed by `cargo bench`; ignored.
    #[arg(long, hide = true)]
    bench: bool,
}

/// A ring size: the number of instances and the number of tokens per instance.
#[derive(Clone, Copy, Debug)]
struct Size {
    instances: usize,
    tokens: usize,
}

impl FromStr for Size {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let (instances, tokens) = text.split_once('x').context("write it as 60x128")?;
        Ok(Self { instances: instances.parse()?, tokens: tokens.parse()? })
    }
}

const ROWS: &[Row] = &[
    ("`replicas`, independent keys", "get", time),
    ("`replicas_of_each`, the same keys, 100 a call", "get_each", time),
    ("`get`, which keeps the ring, the same keys", "get_owned", time),
    ("`replicas`, each key hangs on the last answer", "get_chained", time),
    ("`replicas`, two threads on one ring", "get_shared", time),
    ("`replicas`, two threads, each on its own ring", "get_apart", time),
    ("allocations of a look-up", "get_allocations", digits),
    ("the healthy set for reads", "healthy_set", time),
    ("the 15 instances of a tenant, chosen", "shard_chosen", time),
    ("the same, known", "shard_known", time),
    ("a key of a tenant's shard", "shard_get", time),
    ("100 keys, each with a quorum of calls", "batch_100", time),
    ("5000 keys", "batch_5000", time),
    ("the partition of a key, of as many as instances", "partition_get", time),
    ("the 15 partitions of a tenant, chosen", "partition_shard_chosen", time),
    ("the same, known", "partition_shard_known", time),
    ("an instance joins or leaves", "changed", time),
    ("a heartbeat", "heartbeat", time),
    ("memory, bytes a token", "bytes_per_token", digits),
];

fn main() -> Result<()> {
    let options = Options::parse();
    if let Some(count) = options.lookups {
        options.sizes.iter().for_each(|size| annulus::only_look_up(*size, count));
        return Ok(());
    }
    let dskit = if options.no_go { None } else { go::build("dskit-ring-bench", "dskit-ring-bench", &[]) };
    for size in options.sizes {
        let Size { instances, tokens } = size;
        let [ours, theirs] = comparison::in_rounds(options.rounds, || {
            let mut theirs = Value::Null;
            if let Some(program) = &dskit {
                let arguments = [format!("-instances={instances}"), format!("-tokens={tokens}")];
                let done = Command::new(program).args(arguments).stderr(Stdio::inherit()).output()?;
                ensure!(done.status.success(), "dskit-ring-bench ended with {}", done.status);
                theirs = serde_json::from_slice(&done.stdout)?;
            }
            Ok([annulus::measure(size)?, theirs])
        })?;
        println!("\n{instances} instances with {tokens} tokens each\n");
        comparison::print(ROWS, &ours, &theirs);
        for same in ["owners", "shards", "partition_shards"] {
            ensure!(
                theirs.is_null() || ours[same].as_f64() == theirs[same].as_f64(),
                "the two sides name other {same}"
            );
        }
    }
    Ok(())
}
