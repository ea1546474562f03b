//! Timekeeping for instance health: store outages, clock skew and future heartbeats.

pub mod clock;
pub mod clock_offset;
pub(super) mod sightings;
pub(super) mod write_stall;
