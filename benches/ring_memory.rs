//! Compares the memory that a ring and its tenants' shards retain with dskit's.
//!
//! ```sh
//! cargo bench --bench ring_memory
//! ```
//!
//! This is separate from `--bench ring` because its allocator counts allocations, which nearly doubles their cost.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use annulus::clock::Now;
use annulus::ring::{Operation, RingOptions, Snapshot};
use annulus_testkit::measure::large_ring;
use annulus_testkit::measure::samples::digits;
use annulus_testkit::measure::table::Table;
use annulus_testkit::peers::go;
use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// Each ring's number of instances, and of tokens per instance.
const SIZES: [(usize, usize); 3] = [(60, 128), (1000, 128), (1000, 512)];

/// The number of instances in a tenant's shard.
const SHARD: usize = 15;

fn main() -> Result<()> {
    let heads = ["Memory", "60 × 128", "1,000 × 128", "1,000 × 512"];
    let mut table = Table::new("ring_memory", heads);
    let program = go::build("dskit-ring-bench", "dskit-ring-bench", &[]);
    let rows: [(&str, &str, Measure); 3] = [
        ("bytes_per_token", "Ring, bytes per token", bytes_per_token),
        ("few_tenants", "Shards of 1,000 tenants, KiB", |instances, tokens| kib_of_shards(instances, tokens, 1000)),
        ("many_tenants", "Shards of 20,000 tenants, or 10,000 with 512 tokens, KiB", |instances, tokens| {
            kib_of_shards(instances, tokens, if tokens > 128 { 10_000 } else { 20_000 })
        }),
    ];
    let dskit = program.iter().flat_map(|program| SIZES.map(|(instances, tokens)| dskit(program, instances, tokens)));
    let dskit = dskit.collect::<Result<Vec<_>>>()?;
    for (figure, title, measure) in rows {
        table.row(title, SIZES.map(|(instances, tokens)| digits(measure(instances, tokens))));
        if !dskit.is_empty() {
            let cells = dskit.iter().map(|figures| figures[figure].as_f64().map(digits)).collect::<Option<Vec<_>>>();
            table.row("The same in dskit", cells.context("dskit-ring-bench did not report its memory")?);
        }
    }
    if dskit.is_empty() {
        table.incomplete("dskit was not measured");
    }
    table.print("Live heap memory, one run");
    Ok(())
}

/// Measures a ring with this many instances, and tokens per instance.
type Measure = fn(usize, usize) -> f64;

/// Returns dskit's figures.
fn dskit(program: &Path, instances: usize, tokens: usize) -> Result<Value> {
    let arguments = ["-memory".to_owned(), format!("-instances={instances}"), format!("-tokens={tokens}")];
    let done = Command::new(program).args(arguments).stderr(Stdio::inherit()).output()?;
    ensure!(done.status.success(), "dskit-ring-bench ended with {}", done.status);
    Ok(serde_json::from_slice(&done.stdout)?)
}

/// Returns the memory that a ring gains from a lookup in each tenant's shard.
fn kib_of_shards(instances: usize, tokens: usize, tenants: u32) -> f64 {
    let options = RingOptions { zone_awareness: true, ..RingOptions::default() };
    let ring = Arc::new(Snapshot::build(&large_ring::desc(instances, tokens), &options, Now::read().unix));
    let counted = allocation_counter::measure(|| {
        for number in 0..tenants {
            drop(ring.shuffle_shard(&format!("tenant-{number}"), SHARD).get(number, Operation::Write));
        }
    });
    counted.bytes_current as f64 / 1024.0
}

/// Returns the memory that a ring retains when it is the only owner of its value.
fn bytes_per_token(instances: usize, tokens: usize) -> f64 {
    let options = RingOptions { zone_awareness: true, ..RingOptions::default() };
    let mut kept = None;
    let counted = allocation_counter::measure(|| {
        kept = Some(Snapshot::build(&large_ring::desc(instances, tokens), &options, Now::read().unix));
    });
    drop(kept);
    counted.bytes_current as f64 / (instances * tokens) as f64
}
