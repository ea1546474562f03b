//! Errors from decoding network data.

use super::layers::label::Label;

/// Why a packet or stream was rejected.
///
/// A rejection changes no state. The packet, compound part or stream is dropped, and the caller counts it by
/// [`reason`](Self::reason). On a stream every error is final, and the connection should be closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    /// The packet or compound part has no bytes.
    #[error("empty message")]
    Empty,
    /// The data ends before the message does.
    #[error("truncated")]
    Truncated,
    /// A compound ends early. The complete parts before that point were kept.
    #[error("compound message truncated, {lost} parts lost")]
    CompoundTruncated {
        /// How many parts could not be read.
        lost: usize,
    },
    /// The type byte is not defined by the protocol.
    #[error("unknown message type {0}")]
    UnknownType(u8),
    /// A known type appears where it is not allowed: a repeated or misordered layer, a nested compound, or a stream
    /// message in a packet (or the reverse). No legitimate peer sends these, and nesting could exhaust a decoder.
    #[error("message type {0} is not allowed at this position")]
    Misplaced(u8),
    /// The stream is encrypted, but this node has no key. An encrypted *packet* is indistinguishable from a damaged
    /// ping in that case, so it fails with whichever error its bytes cause.
    #[error("the message is encrypted, but the receiver has no key")]
    NoKey,
    /// The message is plaintext, but this node requires encryption.
    #[error("the message is not encrypted, but the receiver requires encryption")]
    NotEncrypted,
    /// Decryption failed. The message was encrypted with another key or for another label or transport, is damaged, or
    /// is a plaintext ping. These cases share one error so that the response reveals nothing to a forger.
    #[error("none of the receiver's keys decrypts the message")]
    NotDecrypted,
    /// The compression algorithm is not defined by the protocol.
    #[error("unknown compression algorithm {0}")]
    UnknownCompression(u8),
    /// The compressed data is damaged or truncated.
    #[error("compressed data is damaged")]
    NotDecompressed,
    /// The label header has length zero.
    #[error("the label header is empty")]
    EmptyLabel,
    /// The label is not accepted: it belongs to another cluster, is missing, or is present although none is configured.
    #[error("{}", wrong_label(got))]
    WrongLabel {
        /// The received label, or [`Label::NONE`] if there was none.
        got: Label,
    },
    /// The checksum does not match. The packet was damaged in transit, or this is not a CRC layer.
    #[error("checksum mismatch: computed {found:08x}, expected {expected:08x}")]
    CrcMismatch {
        /// The checksum in the header.
        expected: u32,
        /// The checksum computed from the data.
        found: u32,
    },
    /// A field, key or message body has the wrong msgpack type.
    #[error("{field}: wrong msgpack type")]
    WrongType {
        /// The field, by its name on the wire.
        field: &'static str,
    },
    /// A number is negative or too large for its field.
    #[error("{field}: number out of range")]
    OutOfRange {
        /// The field, by its name on the wire.
        field: &'static str,
    },
    /// A length exceeds the decoder's limit.
    #[error("{field}: length {len} exceeds the limit of {max}")]
    TooLong {
        /// The field's name on the wire, or the name of the item that is too long.
        field: &'static str,
        /// The declared length, in bytes or items.
        len: u64,
        /// The maximum length.
        max: u64,
    },
    /// A name or error text is not UTF-8. Go accepts this, but Annulus prints and compares names as text.
    #[error("{field}: not UTF-8")]
    NotUtf8 {
        /// The field, by its name on the wire.
        field: &'static str,
    },
    /// A name contains control characters. Go accepts this, but real members have no such names, and names appear in
    /// logs and tables.
    #[error("{field}: contains control characters")]
    NotPrintable {
        /// The field, by its name on the wire.
        field: &'static str,
    },
    /// A value is not empty but shorter than required. Applies to version arrays of fewer than six bytes, which confuse
    /// a cluster of Go members.
    #[error("{field}: length {len} is below the minimum of {min}")]
    TooShort {
        /// The field's name on the wire, or the name of the item that is too short.
        field: &'static str,
        /// The actual length, in bytes.
        len: u64,
        /// The minimum length, in bytes.
        min: u64,
    },
    /// An IP address is not 0, 4 or 16 bytes long.
    #[error("{field}: invalid IP address of {len} bytes")]
    BadAddress {
        /// The field, by its name on the wire.
        field: &'static str,
        /// The length of the address, in bytes.
        len: usize,
    },
    /// Msgpack containers are nested more than eight levels deep.
    #[error("msgpack values are nested too deeply")]
    TooDeep,
    /// On dskit's TCP transport, the first byte of a connection is neither 1 (packet) nor 2 (stream).
    #[error("unknown connection type {0}")]
    UnknownConnection(u8),
    /// On dskit's TCP transport, a packet does not match its MD5 digest, so it is damaged or truncated. dskit counts
    /// this error but still processes the packet, which then lacks its last bytes.
    #[error("the packet does not match its digest")]
    DigestMismatch,
    /// Decoding needs more work or memory than one packet or stream is allowed.
    #[error("decoding exceeds the limit on {what} per packet or stream")]
    OverBudget {
        /// `bytes` or `items`.
        what: &'static str,
    },
}

fn wrong_label(got: &Label) -> String {
    if got.is_empty() {
        "the message has no label, but one is required".to_owned()
    } else {
        format!("label {got} is not accepted")
    }
}

impl WireError {
    /// Returns a short, stable name for metrics and logs. It never contains data from the network.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::Truncated => "truncated",
            Self::CompoundTruncated { .. } => "compound_truncated",
            Self::UnknownType(_) => "unknown_type",
            Self::Misplaced(_) => "misplaced_type",
            Self::NoKey => "no_key",
            Self::NotEncrypted => "not_encrypted",
            Self::NotDecrypted => "not_decrypted",
            Self::UnknownCompression(_) => "unknown_compression",
            Self::NotDecompressed => "not_decompressed",
            Self::EmptyLabel => "label_empty",
            Self::WrongLabel { got } if got.is_empty() => "label_missing",
            Self::WrongLabel { .. } => "label_mismatch",
            Self::CrcMismatch { .. } => "crc_mismatch",
            Self::WrongType { .. } => "wrong_type",
            Self::OutOfRange { .. } => "out_of_range",
            Self::TooLong { .. } => "too_long",
            Self::NotUtf8 { .. } => "not_utf8",
            Self::NotPrintable { .. } => "not_printable",
            Self::TooShort { .. } => "too_short",
            Self::BadAddress { .. } => "bad_address",
            Self::UnknownConnection(_) => "unknown_connection",
            Self::DigestMismatch => "digest_mismatch",
            Self::TooDeep => "too_deep",
            Self::OverBudget { .. } => "over_budget",
        }
    }
}
