//! The member table, its entries and their metadata.

pub(super) mod census;
pub(super) mod destination;
pub(super) mod durable;
mod former;
pub(super) mod local_node;
pub(super) mod member;
pub(super) mod place;
pub(super) mod removal_window;
pub(super) mod table;
pub(super) mod trailer;
