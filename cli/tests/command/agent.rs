//! Tests of `annulus agent`: its settings, and faults in its environment.

mod catch_up;
pub(crate) mod clock_skew;
pub(crate) mod config_validation;
pub(crate) mod consul_environment;
mod disks;
mod log;
mod memory_limit;
pub(crate) mod process_environment;
pub(crate) mod settings;
