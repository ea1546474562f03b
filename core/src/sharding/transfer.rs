//! The payloads of the requests that carry a shard's state to its next owner. This is a wire format.
//!
//! | Verb | Request | Reply |
//! |---|---|---|
//! | `OPEN_STATE` | [`Query`] | [`Manifest`], with the first bytes of the state |
//! | `READ_STATE` | [`Position`] | The next [`CHUNK`] bytes, or all that remain |
//! | `CONFIRM_STATE` | The state's id | Empty. The old owner frees its copy. |
//! | `CONFIRM_LOAN` | [`Receipt`] | Empty. The old owner keeps its copy, in case the reply is lost. |
//! | `REPORT_STATE` | The cause of a loss, or `None` if the state was decoded | Empty |
//!
//! Every request can be repeated, so a transfer continues on a new connection. A node that drains or leaves also sends
//! `REPORT_STATE` for each of its own losses, so that a surviving node shows them.

use serde::{Deserialize, Serialize};

use crate::payload::{from_payload, to_payload};

/// The maximum size of the encoded state that a shard hands over, in bytes.
pub const MAX_STATE: usize = 256 << 20;
/// The number of bytes that travel with the manifest.
pub const FIRST_CHUNK: usize = 64 << 10;
/// The size of each further chunk.
pub const CHUNK: usize = 256 << 10;
/// The number of chunks that are requested from one peer at a time. A large state takes all of them, so that states
/// arrive one after another and an interruption leaves few of them incomplete.
pub const WINDOW: usize = 8;

/// Describes the run that needs a state, so that the old owner can refuse to send an outdated one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    /// The id of the run's instance.
    pub reader: String,
    /// The run's epoch.
    pub epoch: u64,
    /// The id of the previous owner, if the reader knows it.
    pub previous: Option<String>,
    /// Whether the previous owner did not release the shard in order.
    pub is_takeover: bool,
    /// Whether the run waits a whole handoff timeout for the reply before it starts without the state.
    pub waits: bool,
}

/// Describes a state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Manifest {
    /// Distinguishes the state from others of the same shard.
    pub id: u64,
    /// The size in bytes, which is 0 if the previous run handed nothing over.
    pub size: usize,
    /// The reason why the previous run could not hand its state over.
    pub lost: Option<String>,
    /// Whether the old owner expects `REPORT_STATE`.
    pub wants_report: bool,
}

impl Manifest {
    /// Returns the manifest's length as a `u32`, the manifest as CBOR, and `first`.
    pub(super) fn encode(&self, first: &[u8]) -> Result<Vec<u8>, String> {
        let manifest = to_payload(self)?;
        Ok([&(manifest.len() as u32).to_be_bytes()[..], &manifest[..], first].concat())
    }

    /// Returns the manifest in a reply, and the first bytes of the state.
    ///
    /// # Errors
    /// Returns the reason if the reply is malformed, or the state exceeds [`MAX_STATE`].
    pub fn decode(reply: &[u8]) -> Result<(Self, &[u8]), String> {
        let (manifest, first) = reply
            .split_first_chunk()
            .and_then(|(length, rest)| rest.split_at_checked(u32::from_be_bytes(*length) as usize))
            .ok_or("the state's manifest is truncated")?;
        let manifest: Self = from_payload(manifest)?;
        if !(first.len()..=MAX_STATE).contains(&manifest.size) {
            return Err(format!("the state's manifest declares an invalid size of {} bytes", manifest.size));
        }
        Ok((manifest, first))
    }
}

/// The start of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The id in the state's manifest.
    pub id: u64,
    /// The number of bytes before the chunk.
    pub offset: usize,
}

/// Confirms the arrival of a borrowed state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The id in the state's manifest.
    pub id: u64,
    /// The loan's tag in the lender's claim.
    pub tag: u32,
    /// The incarnation of the sender.
    pub borrower: u64,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn truncated_manifests_and_impossible_sizes_are_refused() {
        let manifest = |size| Manifest { id: 7, size, ..Manifest::default() };
        let reply = manifest(MAX_STATE).encode(b"abc").unwrap();
        assert_eq!(Manifest::decode(&reply), Ok((manifest(MAX_STATE), b"abc".as_slice())));
        for end in 0..reply.len() - 3 {
            assert!(Manifest::decode(&reply[..end]).is_err());
        }
        for size in [2, MAX_STATE + 1] {
            assert!(Manifest::decode(&manifest(size).encode(b"abc").unwrap()).is_err());
        }
    }
}
