//! The log in which the included store lists clients' puts. This is a stored format and a wire format.
//!
//! Members read each other's logs to find the writes that they have missed. No acknowledged row depends on that.

use serde::{Deserialize, Serialize};

use super::message::Version;

/// One opening of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Start {
    /// The number of earlier starts.
    pub ordinal: u64,
    /// A random number, which tells this start from one that follows a restored snapshot.
    pub id: u64,
}

/// A place in a disk's log. Everything before it is synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Mark {
    /// The start under which the disk has reported the number.
    pub start: Start,
    /// The number of the next entry.
    pub number: u64,
}

/// Rows that clients have put.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Writes {
    /// The rows' tenant.
    pub tenant: String,
    /// The keys, each with the [fingerprint](super::encoding::Entry::fingerprint) of the row as the client sent it.
    pub versions: Vec<Version>,
}

/// Consecutive entries of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPage {
    /// The entries' contents.
    pub writes: Vec<Writes>,
    /// The number of the next entry.
    pub next: u64,
}
