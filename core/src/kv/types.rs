//! Built-in mergeable value types, and the map that stores their entries.

pub(super) mod counter;
pub mod digest_map;
pub(super) mod lazy_value;
pub mod lww_map;
pub(super) mod lww_register;
pub(super) mod lww_set;
pub(super) mod merge_map;
#[cfg(test)]
mod tests;
pub(super) mod tuple;
