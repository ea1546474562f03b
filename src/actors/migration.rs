//! Live migration between stores: the multi store, its mirror actor and the migration coordinator.

pub(crate) mod coordinator;
pub(crate) mod mirror;
pub(crate) mod multi_store;
