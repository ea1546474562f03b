//! Reads and writes CBOR so that the entries of a value can keep the bytes that they were decoded from.

pub(crate) mod added_defaults;
mod scoped;
pub(super) mod sink;
pub(super) mod source;
pub(super) mod structure;
