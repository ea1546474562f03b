//! The operations that are counted. They run in virtual time on one thread, so valgrind's slowness fires no timers.
//!
//! The same source must build against earlier commits. Put a workload that needs a newer API behind a feature.

mod ask;
#[cfg(feature = "instances")]
mod instances;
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
    Workload { name: "ask", operations: 5_000, run: ask::local_asks },
    Workload { name: "remote ask", operations: 5_000, run: ask::remote_asks },
    #[cfg(feature = "instances")]
    Workload { name: "instance ask", operations: 5_000, run: instances::local_asks },
    #[cfg(feature = "instances")]
    Workload { name: "remote instance ask", operations: 5_000, run: instances::remote_asks },
];

/// A workload that must take no more instructions than another one in the same build.
pub(crate) struct Bound {
    pub(crate) workload: &'static str,
    pub(crate) at_most: &'static str,
}

pub(crate) const BOUNDS: &[Bound] = &[
    #[cfg(feature = "instances")]
    Bound { workload: "instance ask", at_most: "ask" },
    #[cfg(feature = "instances")]
    Bound { workload: "remote instance ask", at_most: "remote ask" },
];
