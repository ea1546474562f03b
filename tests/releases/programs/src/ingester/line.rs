//! The service's row.

use annulus::rows::{Row, RowKey};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// A log line. Equal lines count as one, so a write can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Line {
    /// The time that the client has given the line.
    pub time: u64,
    /// The line's source. All lines of a stream have the same replicas.
    pub stream: String,
    /// The content.
    pub text: String,
}

impl Row for Line {
    fn key(&self) -> RowKey {
        let digest = Sha256::digest(&self.text);
        RowKey::in_group(&self.stream, [&self.time.to_be_bytes()[..], &digest[..]].concat())
    }

    /// The key covers every field, so a line has only one version.
    fn merge(&mut self, _: Self) {}
}
