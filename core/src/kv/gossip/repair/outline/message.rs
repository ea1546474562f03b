//! The wire format of outlines and their responses, in protobuf. Packets and transfers both carry them.

use bytes::Bytes;
use prost::Message;

use crate::wire::NodeName;
use crate::wire::compact::{Compact, CompactMessage};

/// A sketch of the entries of one map.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Outline {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    /// The id of the key's codec.
    #[prost(string, tag = "2")]
    pub(crate) codec: String,
    /// A hash of the key's liveness.
    #[prost(fixed64, tag = "3")]
    pub(crate) creation: u64,
    /// The symbols, encoded as in a compact message. Without any, the two sides exchange the whole key.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) symbols: Bytes,
}

/// The part of a key that one side of a comparison lacks.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Wanted {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    /// The [`Outline::creation`] that both sides had, or `None` for the whole key.
    #[prost(fixed64, optional, tag = "2")]
    pub(crate) creation: Option<u64>,
    /// The digests of the entries.
    #[prost(fixed64, repeated, tag = "3")]
    pub(crate) digests: Vec<u64>,
    /// If set, the outline was too small, and one with this many symbols is wanted instead.
    #[prost(uint32, optional, tag = "4")]
    pub(crate) symbols: Option<u32>,
}

impl Wanted {
    pub(crate) fn whole(key: &str) -> Self {
        Self { key: key.to_owned(), ..Self::default() }
    }

    /// Returns `true` if the comparison has shown that no entry is missing.
    pub(crate) const fn is_nothing(&self) -> bool {
        self.creation.is_some() && self.digests.is_empty()
    }
}

/// The body of [`CompactMessage::Reconcile`]. It has an outline, the response to one, or only a request to save.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Step {
    #[prost(message, optional, tag = "1")]
    pub(crate) outline: Option<Outline>,
    #[prost(message, optional, tag = "2")]
    pub(crate) wanted: Option<Wanted>,
    /// Set in all steps of a confirmation on disks.
    #[prost(message, optional, tag = "3")]
    pub(crate) save: Option<Save>,
}

impl Step {
    pub(crate) fn body(&self) -> CompactMessage {
        CompactMessage::Reconcile(self.encode_to_vec().into())
    }

    pub(crate) fn message(&self, from: NodeName) -> Bytes {
        Compact { from, body: self.body() }.encode()
    }
}

/// The state of a confirmation on disks. Each step repeats it, so that neither side keeps any.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Save {
    /// The request ID, repeated in the acknowledgement.
    #[prost(fixed64, tag = "1")]
    pub(crate) id: u64,
    /// When the writer began to wait, in microseconds since the Unix epoch.
    #[prost(int64, tag = "2")]
    pub(crate) asked_micros: i64,
    /// The start time of the process that compared the outline, and that therefore has the other entries.
    #[prost(fixed64, tag = "3")]
    pub(crate) process: u64,
    /// In the last step, a pair with the wanted entries, encoded as in the state of a push/pull.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) pairs: Bytes,
}
