//! The wire format of transfers. A stream carries one request and one response, each as a user message.
//!
//! A message consists of the bytes `07 09`, the length of its header as a little-endian `u32`, the header in protobuf,
//! and key-value pairs as in the state of a push/pull. Unknown header fields are skipped.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

use crate::kv::codec::Scope;
use crate::kv::gossip::durability::lineage::Lineage;
use crate::kv::gossip::durability::report::{Report, Standing, Summary};
use crate::kv::gossip::durability::roster::Version;
use crate::kv::gossip::repair::outline::message::{Outline, Wanted};
use crate::kv::gossip::state::doubts::DoubtRecord;
use crate::wire::compact::MAGIC;

/// The first bytes of every message: a kind of the compact encoding that packets never use.
const START: [u8; 2] = [MAGIC, 9];

/// Maximum size of a header, in bytes.
const MAX_HEADER: usize = 512 << 10;

/// Maximum number of scopes in one request.
pub(super) const MAX_SCOPES: usize = 16;

/// Maximum number of keys that one page compares or carries.
pub(super) const MAX_PAGE_KEYS: usize = 4096;

/// Maximum number of outlines in one request.
pub(super) const MAX_OUTLINES: usize = 128;

/// Why a transfer message could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// The message has another kind, or ends inside its header.
    #[error("the transfer message is truncated or has another kind")]
    Framing,
    /// The header exceeds its size limit.
    #[error("the transfer header has {0} bytes; the limit is {MAX_HEADER}")]
    TooLong(usize),
    /// The header is not valid protobuf.
    #[error("the transfer header is damaged: {0}")]
    Header(#[from] prost::DecodeError),
}

/// Returns whether a user message on a stream belongs to a transfer.
#[must_use]
pub fn is_transfer(message: &[u8]) -> bool {
    message.starts_with(&START)
}

/// A header and the pairs that follow it.
#[derive(Clone, Debug, PartialEq)]
pub struct Envelope<H> {
    /// The [`Request`] or [`Response`].
    pub header: H,
    /// The pairs. The receiver merges them before it handles the header.
    pub pairs: Bytes,
}

impl<H: Message + Default> Envelope<H> {
    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let header = self.header.encode_to_vec();
        let mut out = BytesMut::with_capacity(START.len() + size_of::<u32>() + header.len() + self.pairs.len());
        out.put_slice(&START);
        out.put_u32_le(u32::try_from(header.len()).unwrap_or(u32::MAX));
        out.put_slice(&header);
        out.put_slice(&self.pairs);
        out.freeze()
    }

    /// Decodes a message. The pairs share the memory of `bytes`, and are checked when they are merged.
    ///
    /// # Errors
    /// Returns a [`TransferError`] if the framing or the header is invalid.
    pub fn decode(mut bytes: Bytes) -> Result<Self, TransferError> {
        if !is_transfer(&bytes) {
            return Err(TransferError::Framing);
        }
        bytes.advance(START.len());

        let len = bytes.try_get_u32_le().map_err(|_| TransferError::Framing)? as usize;
        if len > MAX_HEADER {
            return Err(TransferError::TooLong(len));
        }
        let header = H::decode(bytes.get(..len).ok_or(TransferError::Framing)?)?;
        Ok(Self { header, pairs: bytes.slice(len..) })
    }
}

/// The header of a request. A request without questions only delivers its pairs.
#[derive(Clone, PartialEq, Message)]
pub struct Request {
    /// The member that the sender expects at this address. Any other member ignores the request.
    #[prost(string, tag = "1")]
    pub to: String,
    /// The scopes to summarize.
    #[prost(message, repeated, tag = "2")]
    pub(super) scopes: Vec<Scope>,
    #[prost(message, optional, tag = "3")]
    pub(super) page: Option<PageRequest>,
    #[prost(message, optional, tag = "4")]
    pub(super) delivered: Option<Delivered>,
    #[prost(message, optional, tag = "5")]
    pub(super) doubts: Option<DoubtRecord>,
    /// Requests the record of doubt, unless it has this digest.
    #[prost(fixed64, optional, tag = "6")]
    pub(super) doubts_digest: Option<u64>,
    /// The deliveries of a round. Each gets a [`Receipt`].
    #[prost(message, repeated, tag = "7")]
    pub(super) deliveries: Vec<Delivered>,
    /// Whether the receiver must write its disk before it responds.
    #[prost(bool, tag = "8")]
    pub must_save: bool,
    #[prost(message, optional, tag = "9")]
    pub(super) outlines: Option<OutlineRequest>,
    #[prost(message, optional, tag = "15")]
    pub(super) coverage: Option<Coverage>,
}

/// The types that the sender has for the keys under a prefix. Requests a key there that has another type.
#[derive(Clone, PartialEq, Message)]
pub struct Coverage {
    #[prost(string, tag = "1")]
    pub(super) prefix: String,
    #[prost(message, repeated, tag = "2")]
    pub(super) scopes: Vec<Scope>,
}

/// States that the receiver has everything in the copy with this lineage.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Delivered {
    #[prost(message, required, tag = "1")]
    pub(super) scope: Scope,
    #[prost(message, required, tag = "2")]
    pub(super) lineage: Lineage,
    /// [`Report::rejected`] before the keys were sent. The statement is void if the count has changed.
    #[prost(uint64, tag = "3")]
    pub(super) rejected: u64,
    /// Whether a round under the lineage's roster has succeeded.
    #[prost(bool, tag = "4")]
    pub(super) is_checked: bool,
}

/// The response to one of [`Request::deliveries`].
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Receipt {
    /// `false` if the statement was void.
    #[prost(bool, tag = "1")]
    pub(super) is_accepted: bool,
    /// The responder's roster afterwards.
    #[prost(message, optional, tag = "2")]
    pub(super) roster: Option<Version>,
}

/// Requests the keys in a range that the sender lacks or has in another version.
#[derive(Clone, PartialEq, Message)]
pub(super) struct PageRequest {
    #[prost(message, required, tag = "1")]
    pub(super) scope: Scope,
    /// The range starts after this key. No key is empty, so the empty string is the start of the scope.
    #[prost(string, tag = "2")]
    pub(super) after: String,
    /// The last key of the range, or `None` for the end of the scope.
    #[prost(string, optional, tag = "3")]
    pub(super) until: Option<String>,
    /// The digests of the sender's keys in the range.
    #[prost(fixed64, repeated, tag = "4")]
    pub(super) digests: Vec<u64>,
    /// The maximum size of the pairs in the response. A larger pair travels alone.
    #[prost(uint64, tag = "5")]
    pub(super) max_bytes: u64,
    /// The hashes of the names of the sender's maps in the range. The responder defers those that differ.
    #[prost(fixed64, repeated, tag = "6")]
    pub(super) maps: Vec<u64>,
}

/// Requests the entries that the sender lacks in the maps that a page has deferred.
#[derive(Clone, PartialEq, Message)]
pub(super) struct OutlineRequest {
    #[prost(message, required, tag = "1")]
    pub(super) scope: Scope,
    #[prost(message, repeated, tag = "2")]
    pub(super) outlines: Vec<Outline>,
    /// See [`PageRequest::max_bytes`].
    #[prost(uint64, tag = "3")]
    pub(super) max_bytes: u64,
    /// Whether the pass has further pages or outlines.
    #[prost(bool, tag = "4")]
    pub(super) has_more: bool,
}

/// The header of a response.
#[derive(Clone, PartialEq, Message)]
pub struct Response {
    /// The responder's cluster label. A response has no label on the wire, and the responder may accept any.
    #[prost(bytes = "vec", tag = "1")]
    pub label: Vec<u8>,
    /// One summary for each requested scope, in order.
    #[prost(message, repeated, tag = "2")]
    pub(super) summaries: Vec<Summary>,
    #[prost(message, optional, tag = "3")]
    pub(super) page: Option<Page>,
    /// One report for each summary.
    #[prost(message, repeated, tag = "4")]
    pub(super) reports: Vec<Report>,
    /// The responder's record of doubt, if it was requested.
    #[prost(message, optional, tag = "5")]
    pub doubts: Option<DoubtRecord>,
    #[prost(message, repeated, tag = "6")]
    pub(super) receipts: Vec<Receipt>,
    /// Whether the responder has written its disk, as [`Request::must_save`] asked.
    #[prost(bool, tag = "7")]
    pub is_saved: bool,
    /// A live key that the request's [`Coverage`] omits.
    #[prost(string, optional, tag = "15")]
    pub uncovered: Option<String>,
}

/// Describes the pairs that answer a [`PageRequest`] or an [`OutlineRequest`].
#[derive(Clone, PartialEq, Message)]
pub(super) struct Page {
    /// Repeated on every page, because the responder may have restarted since its summary.
    #[prost(enumeration = "Standing", tag = "1")]
    pub(super) standing: i32,
    /// The key after which the next page starts, or `None` at the end of the scope.
    #[prost(string, optional, tag = "2")]
    pub(super) last: Option<String>,
    /// The number of the responder's keys that this page covers, whether or not they were sent.
    #[prost(uint64, tag = "3")]
    pub(super) keys: u64,
    /// The digests in the request that the responder does not have.
    #[prost(fixed64, repeated, tag = "4")]
    pub(super) wanted: Vec<u64>,
    /// See [`Summary::process`].
    #[prost(fixed64, optional, tag = "5")]
    pub(super) process: Option<u64>,
    /// Those of [`PageRequest::maps`] that differ, and were left out.
    #[prost(fixed64, repeated, tag = "6")]
    pub(super) deferred: Vec<u64>,
    /// The responses to the first outlines of the request, in order. The pairs for the others did not fit.
    #[prost(message, repeated, tag = "7")]
    pub(super) compared: Vec<Wanted>,
}
