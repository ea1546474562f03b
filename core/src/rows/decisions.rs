//! The decisions about replicated rows, as pure functions and state machines.

pub mod notes;
pub mod plan;
pub mod report;
pub mod saved;
pub mod status;
pub mod survey;
pub mod upkeep;
