//! The operations that are counted. They run in virtual time on one thread, so valgrind's slowness fires no timers.
//!
//! Use only the released API of `annulus` here: the same source must build against earlier commits.

mod ask;
mod ring;
mod values;

use anyhow::Result;

/// One row of the table.
pub(crate) struct Workload {
    pub(crate) name: &'static str,
    /// The number of operations over which instructions are averaged.
    pub(crate) operations: u32,
    /// Runs the operations in a [`section`](annulus_costs::section), and checks their effect. If another section
    /// precedes that one, its count is subtracted as a baseline.
    pub(crate) run: fn(operations: u32) -> Result<()>,
}

pub(crate) const WORKLOADS: &[Workload] = &[
    Workload { name: "lookup", operations: 20_000, run: ring::lookups },
    Workload { name: "heartbeat", operations: 3_000, run: ring::heartbeats },
    Workload { name: "hot read", operations: 10_000, run: values::hot_reads },
    Workload { name: "write", operations: 1_000, run: values::writes },
    Workload { name: "loaded key", operations: 2_000, run: values::loaded_keys },
    Workload { name: "ask", operations: 5_000, run: ask::asks },
];
