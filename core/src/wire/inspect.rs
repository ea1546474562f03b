//! Describes a packet or stream for debugging: its layers, its messages, and the position and cause of any error.
//!
//! `annulus decode` prints the result. This module calls the production decoders in the same order as a node, so it
//! rejects the same input, for the same reason, as a node with the same options.
//!
//! ```
//! use annulus_core::wire::{PacketOptions, Stage, inspect};
//!
//! let bytes = b"\x0c\xd9\x93\x26\x62\x00\x82\xa4Node\xa2n1\xa5SeqNo\x2a";
//! let seen = inspect::packet(&bytes[..].into(), &PacketOptions::default());
//! assert!(seen.is_ok());
//! assert!(matches!(seen.layers[..], [inspect::Layer::Crc { value: 0xd9932662 }]));
//!
//! let seen = inspect::packet(&b"\x00\x81\xa4Node\xa1\xff"[..].into(), &PacketOptions::default());
//! let stop = seen.error.expect("not UTF-8");
//! assert_eq!((stop.stage, stop.offset, stop.reason.as_str()), (Stage::Message, 7, "Node: not UTF-8"));
//! ```

pub(super) mod json;

use bytes::Bytes;

use super::budget::Budget;
use super::decode_trace::{DecodeTrace, Stage};
use super::error::WireError;
use super::grafana::{Connection, Frame, FrameDecoder, MAX_PACKET};
use super::kind;
use super::layers::compound;
use super::layers::label::{self, Label};
use super::layers::tag::{self, ProcessTag};
use super::message::{Message, StreamMessage};
use super::packet::{PacketOptions, Unsealed, decode_message, decode_part, unpack, unseal};
use super::stream::{StreamDecoder, StreamSide};

/// Minimum length of an encrypted blob: a version byte, a nonce and a tag.
const MIN_ENCRYPTED_LEN: usize = 29;

/// The result of inspecting a packet or stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inspection {
    /// The decoded layers, outermost first.
    pub layers: Vec<Layer>,
    /// The messages, in the order in which they were sent.
    pub messages: Vec<Inspected>,
    /// The first error, if any. The entries in `layers` and `messages` are valid regardless.
    pub error: Option<Stop>,
}

/// A decoded layer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Layer {
    /// dskit's framing.
    Grafana {
        /// What the connection carries.
        connection: Connection,
        /// The sender's advertised address. Only packets have one.
        from: Option<String>,
        /// Payload length, in bytes.
        len: usize,
    },
    /// The tag of the process that the input is meant for.
    Tag(ProcessTag),
    /// A label header.
    Label(Label),
    /// An encryption layer.
    Encryption {
        /// The encryption version: 0 with padding, 1 without.
        version: u8,
        /// The zero-based index of the keyring key that decrypted the blob.
        key: usize,
        /// Length of the encrypted blob, in bytes.
        len: usize,
        /// Length of the plaintext, in bytes.
        plain: usize,
    },
    /// A valid checksum.
    Crc {
        /// The CRC-32.
        value: u32,
    },
    /// A compression layer.
    Compression {
        /// 0 is LZW, 1 is snappy.
        algorithm: u8,
        /// Compressed length, in bytes.
        len: usize,
        /// Decompressed length, in bytes.
        plain: usize,
    },
    /// A compound.
    Compound {
        /// The complete parts.
        parts: Vec<Part>,
        /// The number of declared parts that are missing or incomplete.
        lost: usize,
    },
}

/// One part of a compound, which is a packet that holds several messages.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Part {
    /// Byte offset within the compound.
    pub offset: usize,
    /// Length, in bytes.
    pub len: usize,
    /// Why the part was rejected, if it was. The other parts are still decoded.
    pub refused: Option<WireError>,
}

/// A message of a packet or of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Inspected {
    /// A packet message.
    Packet(Message),
    /// A stream message.
    Stream(StreamMessage),
}

/// The position and cause of a decoding error.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stop {
    /// The layer that was being read.
    pub stage: Stage,
    /// Byte offset from the start of the layer, including its type byte. Inside a compound, the offset is relative to
    /// the message's own type byte. For truncated input, it is the number of bytes available.
    pub offset: usize,
    /// A human-readable description.
    pub reason: String,
    /// The underlying error.
    pub error: WireError,
}

impl Inspection {
    /// Returns `true` if there was no error.
    #[must_use]
    pub const fn is_ok(&self) -> bool {
        self.error.is_none()
    }

    /// Records an error, unless there is an earlier one.
    fn stop(&mut self, stage: Stage, offset: usize, error: WireError) {
        self.stop_because(stage, offset, error.to_string(), error);
    }

    fn stop_because(&mut self, stage: Stage, offset: usize, reason: String, error: WireError) {
        self.error.get_or_insert(Stop { stage, offset, reason, error });
    }

    /// Appends the layers recorded in `trace`, outermost first.
    fn record_layers(&mut self, label: Label, trace: &DecodeTrace) {
        if !label.is_empty() {
            self.layers.push(Layer::Label(label));
        }
        let encryption = trace.opened.map(|opened| Layer::Encryption {
            version: opened.version,
            key: opened.key,
            len: opened.sealed,
            plain: opened.plain,
        });
        let crc = trace.crc.map(|value| Layer::Crc { value });
        let compression = trace.unpacked.map(|unpacked| Layer::Compression {
            algorithm: unpacked.algorithm,
            len: unpacked.packed,
            plain: unpacked.plain,
        });
        self.layers.extend([encryption, crc, compression].into_iter().flatten());
    }
}

/// Inspects one datagram.
#[must_use]
pub fn packet(bytes: &Bytes, options: &PacketOptions) -> Inspection {
    let mut seen = Inspection::default();
    inspect_packet(&mut seen, bytes, options);
    seen
}

fn inspect_packet(seen: &mut Inspection, bytes: &Bytes, options: &PacketOptions) {
    let mut budget = Budget::packet_of(options.max_unpacked);
    let mut trace = DecodeTrace::default();
    let (tag, bytes) = tag::split(bytes);
    seen.layers.extend(tag.map(Layer::Tag));
    let label = label::split(&bytes).ok().flatten().map_or(Label::NONE, |(label, _)| Label::received(label));
    let unsealed = unseal(&bytes, options, &mut trace);
    let unpacked = unsealed.and_then(|Unsealed { bytes, maybe_encrypted, .. }| {
        // An encrypted packet starts with 0 or 1, which are also the type bytes of pings. Without the right key, it
        // therefore looks like a damaged ping.
        let sealed = maybe_encrypted || options.keyring.is_empty() && looks_encrypted(&bytes);
        unpack(bytes, &mut budget, &mut trace).map(|bytes| (bytes, sealed, maybe_encrypted))
    });
    seen.record_layers(label, &trace);
    let (bytes, sealed, maybe_encrypted) = match unpacked {
        Ok(unpacked) => unpacked,
        Err(error) => return seen.stop(trace.stage, trace.offset, error),
    };
    if bytes.first() == Some(&kind::COMPOUND) {
        return inspect_compound(seen, &bytes, &mut budget);
    }
    let read = decode_message(&bytes, 0..bytes.len(), &mut budget);
    let doubt = match &read {
        _ if !sealed => None,
        Ok(message) if is_blank(message) => Some("its fields are empty".to_owned()),
        Ok(_) => None,
        Err(error) => Some(error.to_string()),
    };
    match (read, doubt) {
        (_, Some(_)) if maybe_encrypted => seen.stop(Stage::Encryption, 0, WireError::NotDecrypted),
        (_, Some(why)) => {
            let other = if bytes.first() == Some(&kind::PING) { "ping" } else { "indirect ping" };
            let reason = format!("encrypted, and no key was given (or this is a damaged {other}: {why})");
            seen.stop_because(Stage::Encryption, 0, reason, WireError::NoKey);
        }
        (Ok(message), None) => seen.messages.push(Inspected::Packet(message)),
        (Err(error), None) => seen.stop(Stage::Message, budget.stopped_at, error),
    }
}

/// Guesses whether a packet is encrypted. There is no marker: the version bytes 0 and 1 are also the ping types.
fn looks_encrypted(bytes: &[u8]) -> bool {
    matches!(bytes.first(), Some(&(kind::PING | kind::INDIRECT_PING))) && bytes.len() >= MIN_ENCRYPTED_LEN
}

/// Returns `true` for an empty ping. The random nonce of an encrypted packet can decode as one, whereas real pings have
/// sequence numbers from 1 up.
fn is_blank(message: &Message) -> bool {
    match message {
        Message::Ping(ping) => ping.seq_no == 0 && ping.node.is_empty(),
        Message::IndirectPing(ping) => ping.seq_no == 0 && ping.node.is_empty(),
        _ => false,
    }
}

fn inspect_compound(seen: &mut Inspection, bytes: &Bytes, budget: &mut Budget) {
    let mut ranges = match compound::split(bytes) {
        Ok(ranges) => ranges,
        Err(error) => return seen.stop(Stage::Compound, bytes.len(), error),
    };
    let mut parts = Vec::new();
    for range in &mut ranges {
        let offset = range.start;
        let len = range.len();
        let refused = match decode_part(bytes, range, budget) {
            Ok(message) => {
                seen.messages.push(Inspected::Packet(message));
                None
            }
            Err(error) => {
                let reason = format!("part {} of the compound: {error}", parts.len() + 1);
                seen.stop_because(Stage::Message, budget.stopped_at, reason, error.clone());
                Some(error)
            }
        };
        parts.push(Part { offset, len, refused });
    }
    let lost = ranges.left();
    if lost > 0 {
        seen.stop(Stage::Compound, bytes.len(), WireError::CompoundTruncated { lost });
    }
    seen.layers.push(Layer::Compound { parts, lost });
}

/// Inspects the bytes that one side wrote to a stream.
#[must_use]
pub fn stream(bytes: &[u8], options: &PacketOptions, side: StreamSide) -> Inspection {
    let mut seen = Inspection::default();
    inspect_stream(&mut seen, bytes, options, side);
    seen
}

fn inspect_stream(seen: &mut Inspection, bytes: &[u8], options: &PacketOptions, side: StreamSide) {
    let mut decoder = StreamDecoder::new(options, side);
    let polled = decoder.feed(bytes).and_then(|()| decoder.poll());
    let trace = decoder.trace();
    seen.layers.extend(decoder.tag().map(Layer::Tag));
    // A dialed stream has no label header. Its decoder returns this node's own label, which must not be reported as a
    // layer of the input.
    let label = if side == StreamSide::Accepted { decoder.label().clone() } else { Label::NONE };
    seen.record_layers(label, &trace);
    match polled {
        Ok(Some(message)) => seen.messages.push(Inspected::Stream(message)),
        Ok(None) => seen.stop(trace.stage, trace.offset, WireError::Truncated),
        Err(error) => return seen.stop(trace.stage, trace.offset, error),
    }
    if let Some(error) = decoder.refused().first() {
        let offset = decoder.refused_at();
        let all = decoder.refused().len();
        let reason = format!("the push/pull has invalid members ({all}); first error: {error}");
        seen.stop_because(Stage::Message, offset, reason, error.clone());
    }
}

/// Inspects the bytes that one side wrote to a connection of dskit's TCP transport, either a packet or a stream.
#[must_use]
pub fn grafana(bytes: &[u8], options: &PacketOptions) -> Inspection {
    let mut seen = Inspection::default();
    let connection = match bytes.first().copied().map_or(Err(WireError::Empty), Connection::by) {
        Ok(connection) => connection,
        Err(error) => {
            seen.stop(Stage::Grafana, 0, error);
            return seen;
        }
    };
    if connection == Connection::Stream {
        let rest = bytes.get(1..).unwrap_or_default();
        seen.layers.push(Layer::Grafana { connection, from: None, len: rest.len() });
        inspect_stream(&mut seen, rest, options, StreamSide::Accepted);
        return seen;
    }
    let mut decoder = FrameDecoder::new(MAX_PACKET);
    match decoder.feed(bytes).and_then(|()| decoder.finish()) {
        Ok(Frame { from, packet }) => {
            seen.layers.push(Layer::Grafana { connection, from: Some(from), len: packet.len() });
            inspect_packet(&mut seen, &packet, options);
        }
        Err(error) => {
            let offset = match error {
                WireError::Truncated => bytes.len(),
                WireError::DigestMismatch | WireError::Empty => bytes.len().saturating_sub(16),
                WireError::NotUtf8 { .. } | WireError::NotPrintable { .. } => 2,
                _ => 0,
            };
            seen.stop(Stage::Grafana, offset, error);
        }
    }
    seen
}

#[cfg(test)]
mod tests;
