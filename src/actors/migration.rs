//! Live migration between stores: the multi store and its mirror actor.

pub(crate) mod mirror;
pub(crate) mod multi_store;
