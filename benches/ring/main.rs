//! Compares ring lookups and ring updates with dskit, and single-owner lookups with `hashring` and `pingora-ketama`.
//!
//! ```sh
//! cargo bench --bench ring                        # all sizes
//! cargo bench --bench ring -- --sizes 60x128      # quick run
//! ```
//!
//! Annulus and dskit use identical tokens, three zones and a replication factor of 3, and must return the same owners.
//! Memory is measured by `--bench ring_memory`, whose counting allocator would distort the times here.
//!
//! | file | subject |
//! |---|---|
//! | `workload` | keys and tenants |
//! | `subject` | a running node and the other crates' rings |
//! | `calls` | the calls that applications write, on one thread and on two |
//! | `annulus`, `partitions` | operations on a snapshot; `interop/dskit-ring-bench` is dskit's side |
//! | `instructions` | instruction counts under valgrind |
//! | `report` | the tables |

mod annulus;
mod calls;
mod instructions;
mod partitions;
mod report;
mod subject;
mod workload;

use std::fmt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::str::FromStr;

use annulus_testkit::peers::go;
use anyhow::{Context, Error, Result, ensure};
use clap::Parser;
use serde_json::Value;

use self::report::Measured;
use self::subject::Subject;

/// Measures ring lookups and ring updates.
#[derive(Debug, Parser)]
struct Options {
    /// Rings, as instances x tokens of each. Instructions are counted in the first.
    #[arg(long, value_delimiter = ',', default_value = "60x128,1000x128,1000x512")]
    sizes: Vec<Size>,
    /// Only make each call this many times in each ring, without timing it. For use with profilers.
    #[arg(long)]
    lookups: Option<u32>,
    /// Leave out dskit.
    #[arg(long)]
    no_go: bool,
    /// Leave out the instruction counts, which need valgrind.
    #[arg(long)]
    no_instructions: bool,
    /// Number of alternating rounds. Each figure is the median over all rounds.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Passed by `cargo bench`; ignored.
    #[arg(long, hide = true)]
    bench: bool,
}

/// A ring size: the number of instances and the number of tokens per instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Size {
    instances: usize,
    tokens: usize,
}

impl Size {
    /// Returns the arguments of `dskit-ring-bench` for this size.
    fn go_arguments(self) -> [String; 2] {
        [format!("-instances={}", self.instances), format!("-tokens={}", self.tokens)]
    }
}

impl FromStr for Size {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let (instances, tokens) = text.split_once('x').context("write it as 60x128")?;
        let size = Self { instances: instances.parse()?, tokens: tokens.parse()? };
        ensure!(size.instances >= 3 && size.tokens > 0, "a ring needs at least 3 instances with 1 token each");
        Ok(size)
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}x{}", self.instances, self.tokens)
    }
}

fn main() -> Result<()> {
    let options = Options::parse();
    if let Some(count) = options.lookups {
        for size in options.sizes {
            instructions::run_calls(Subject::start(size)?, count);
        }
        return Ok(());
    }
    let dskit = if options.no_go { None } else { go::build("dskit-ring-bench", "dskit-ring-bench", &[]) };
    let dskit = dskit.as_deref();
    let counts = match options.no_instructions {
        true => instructions::Counts::default(),
        false => instructions::count(options.sizes[0], dskit)?,
    };
    let measured = options.sizes.iter().map(|size| measure(*size, options.rounds, dskit));
    let measured = measured.collect::<Result<Vec<_>>>()?;
    report::print(&measured, &counts, options.rounds);
    Ok(())
}

/// Measures one ring size, alternating between dskit and Annulus.
fn measure(size: Size, rounds: u32, dskit: Option<&Path>) -> Result<Measured> {
    let subject = Subject::start(size)?;
    let mut measured = Measured { size, annulus: Vec::new(), dskit: Vec::new() };
    for round in 1..=rounds {
        eprintln!("{size}: round {round} of {rounds}");
        let mut figures = annulus::measure(size, &subject.ring)?;
        calls::measure(&subject, &mut figures);
        if let Some(program) = dskit {
            let done = Command::new(program).args(size.go_arguments()).stderr(Stdio::inherit()).output()?;
            ensure!(done.status.success(), "dskit-ring-bench ended with {}", done.status);
            let peer: Value = serde_json::from_slice(&done.stdout)?;
            for checksum in ["owners", "shards", "partition_shards"] {
                ensure!(
                    figures[checksum].as_f64() == peer[checksum].as_f64(),
                    "Annulus and dskit differ in {checksum}"
                );
            }
            measured.dskit.push(peer);
        }
        measured.annulus.push(figures);
    }
    Ok(measured)
}
