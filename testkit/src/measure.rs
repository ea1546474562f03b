//! Timing, process statistics and reports for benchmarks and performance tests.

pub mod fleet;
pub mod large_ring;
pub mod process_stats;
#[cfg(feature = "virtual-time")]
pub mod propagation;
pub mod samples;
pub mod spread;
pub mod table;
pub mod timing;
