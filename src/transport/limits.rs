//! Limits on inbound traffic: stream and memory budgets, and per-source rates.

pub(super) mod accepted;
pub(super) mod budget;
pub(super) mod rate;
