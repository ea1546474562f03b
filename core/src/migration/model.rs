//! Settings, messages and plain data types, with the pure functions on them.

pub(super) mod absence;
pub(super) mod atomic_delete;
pub(super) mod comparison;
pub(super) mod config;
pub(super) mod corrections;
pub(super) mod coverage;
pub mod data_loss;
pub(super) mod entries;
pub(super) mod event;
pub(super) mod merge;
pub(super) mod message;
pub(super) mod missing;
pub(super) mod objection;
pub mod order;
pub(super) mod peers;
pub(super) mod problem;
pub(super) mod progress;
pub(super) mod queued;
pub(super) mod record;
pub(super) mod record_state;
pub mod retirement;
pub(super) mod status;
pub(super) mod table_key;
pub mod values;
pub(super) mod view;
