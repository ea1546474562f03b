//! Decoding of streams, which carry one message in each direction of a connection.
//!
//! The layers, outermost first, are process tag and label (both sent only by the dialer), encryption, compression and
//! message. Streams have no checksums or compounds. A [`StreamDecoder`] accepts input in chunks of any size and scans
//! each byte once per layer.
//!
//! The encrypted frame is `0a ‖ length (u32, big-endian) ‖ blob` (see [`crypt`]). Its five header bytes and the
//! dialer's label are authenticated in both directions. Streams are encoded by
//! [`encode_request`](super::encode_request) and [`encode_reply`](super::encode_reply).
//!
//! Sources: memberlist v0.6.0, net.go, `readStream`, `decryptRemoteState`, `readRemoteState` and `readUserMsg`.

pub(super) mod buffer;
pub(super) mod encode;

use bytes::{Buf, BytesMut};

pub use self::buffer::MAX_ENCRYPTED;
use self::buffer::StreamLayer;
use self::encode::frame_aad;
use super::body;
use super::decode_trace::{DecodeTrace, Stage};
use super::error::WireError;
use super::kind;
use super::layers::compress;
use super::layers::crypt;
use super::layers::label::Label;
use super::layers::tag::{self, ProcessTag, TAG_HEADER};
use super::message::{PushPull, StreamMessage};
use super::packet::PacketOptions;

/// Maximum number of members in a push/pull. memberlist allows a million, but its largest known cluster has on the
/// order of ten thousand.
pub const MAX_PUSH_NODES: usize = 65_536;
/// Longest user state of a push/pull, in bytes.
///
/// Source: memberlist v0.6.0, net.go, `maxPushStateBytes`.
pub const MAX_USER_STATE: usize = 20 << 20;
/// Longest user message of a stream, in bytes.
///
/// Source: memberlist 1b4c746, net.go, `maxUserMsgBytes`.
pub const MAX_USER_MESSAGE: usize = 20 << 20;
/// Maximum length of one direction of a stream, in bytes.
pub const MAX_STREAM: usize = 64 << 20;

/// Which side opened the connection being decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamSide {
    /// The peer opened it. The input starts with the peer's label, which is checked.
    Accepted,
    /// This node opened it. The peer's response has no label.
    Dialed,
}

/// The next item that the decoder expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Label,
    Kind,
    /// The length of the encrypted blob.
    FrameLength,
    /// The encrypted blob of this length.
    Frame(u32),
    /// The msgpack object that follows this type byte.
    Object(u8),
    Nodes {
        left: usize,
        user_state_len: usize,
    },
    UserState(usize),
    UserMessage(usize),
    Done,
}

/// The layers removed so far, which determine the layers that may still follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Depth {
    /// No layer has been removed: the decoder reads raw input.
    Arriving,
    /// The input was decrypted, so the rest of the message is already buffered.
    Decrypted,
    /// The input was decompressed, so the rest of the message is already buffered.
    Decompressed,
}

/// The result of decoding a msgpack object.
enum Step {
    /// A complete message.
    Message(StreamMessage),
    /// The object was only a header. Decoding continues with the given phase.
    Wait(Phase),
}

/// Incrementally decodes the single message that a peer sends on a stream.
///
/// ```
/// use annulus_core::wire::message::StreamMessage;
/// use annulus_core::wire::{PacketOptions, StreamDecoder, StreamSide};
///
/// let mut decoder = StreamDecoder::new(&PacketOptions::default(), StreamSide::Dialed);
/// decoder.feed(b"\x0d\x81\xa5Err")?;
/// assert_eq!(decoder.poll()?, None);
/// decoder.feed(b"or\xa4boom")?;
/// assert_eq!(decoder.poll()?, Some(StreamMessage::Error("boom".to_owned())));
/// # Ok::<(), annulus_core::wire::WireError>(())
/// ```
#[derive(Debug)]
pub struct StreamDecoder {
    options: PacketOptions,
    /// The label that the dialer sent. In an encrypted stream it is part of the authenticated data.
    label: Label,
    tag: Option<ProcessTag>,
    phase: Phase,
    depth: Depth,
    layer: StreamLayer,
    received: usize,
    decompressed: usize,
    push_pull: PushPull,
    refused: Vec<WireError>,
    /// The byte offset, within the message, of the first error in `refused`.
    refused_at: usize,
    failed: Option<WireError>,
}

impl StreamDecoder {
    /// Creates a decoder for the input from one connection.
    #[must_use]
    pub fn new(options: &PacketOptions, side: StreamSide) -> Self {
        Self {
            label: options.label.clone(),
            tag: None,
            options: options.clone(),
            depth: Depth::Arriving,
            phase: match side {
                StreamSide::Accepted => Phase::Label,
                StreamSide::Dialed => Phase::Kind,
            },
            layer: StreamLayer::new(),
            received: 0,
            decompressed: 0,
            push_pull: PushPull::default(),
            refused: Vec::new(),
            refused_at: 0,
            failed: None,
        }
    }

    /// Appends received bytes. Bytes after the end of the message are ignored.
    ///
    /// # Errors
    ///
    /// Returns [`WireError::TooLong`] above [`MAX_STREAM`] bytes, or any earlier error from [`poll`](Self::poll).
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), WireError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        if self.phase == Phase::Done {
            return Ok(());
        }
        self.received = self.received.saturating_add(bytes.len());
        if self.received > MAX_STREAM {
            let error = WireError::TooLong { field: "stream", len: self.received as u64, max: MAX_STREAM as u64 };
            return Err(self.fail(error));
        }
        // Input after an encrypted or compressed frame is not part of the message.
        if self.depth == Depth::Arriving {
            self.layer.buffer.extend_from_slice(bytes);
        }
        Ok(())
    }

    /// Decodes the buffered input. Returns the message once, when it is complete, and `None` before and after that.
    ///
    /// # Errors
    ///
    /// Every [`WireError`] is final, and later calls return it again.
    pub fn poll(&mut self) -> Result<Option<StreamMessage>, WireError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        match self.advance() {
            Ok(Some(message)) => {
                self.phase = Phase::Done;
                self.layer.buffer = BytesMut::new();
                Ok(Some(message))
            }
            // The decrypted or decompressed data is complete, but the message in it is not.
            Ok(None) if self.depth > Depth::Arriving && self.phase != Phase::Done => {
                self.layer.trace.offset = self.layer.arrived();
                Err(self.fail(WireError::Truncated))
            }
            Ok(None) => Ok(None),
            Err(error) => Err(self.fail(error)),
        }
    }

    /// Returns the label of the stream. On an accepted stream this is the dialer's label, once its header has been
    /// decoded. Pass it to [`encode_reply`](super::encode_reply).
    #[must_use]
    pub fn label(&self) -> &Label {
        &self.label
    }

    /// Returns the tag of the process that the stream is meant for. The caller must check it.
    #[must_use]
    pub const fn tag(&self) -> Option<ProcessTag> {
        self.tag
    }

    /// Returns whether the stream's label has been received and accepted. Always `true` for a dialed stream.
    #[must_use]
    pub fn is_admitted(&self) -> bool {
        self.phase != Phase::Label
    }

    /// Returns the size of the decompressed data, in bytes. The message uses this much memory in addition to the bytes
    /// passed to `feed`.
    #[must_use]
    pub fn decompressed(&self) -> usize {
        self.decompressed
    }

    /// Returns an error for each member of a push/pull that was skipped as invalid, for example for a non-UTF-8 name or
    /// oversized metadata. Other nodes may accept such members, so they do not fail the exchange.
    #[must_use]
    pub fn refused(&self) -> &[WireError] {
        &self.refused
    }

    /// Ends decoding. Call this when the peer has closed its side.
    ///
    /// # Errors
    ///
    /// Returns [`WireError::Truncated`] if the stream ended inside a message, or any earlier error from
    /// [`poll`](Self::poll). A stream that ends before its first byte is not an error.
    pub fn finish(self) -> Result<(), WireError> {
        match self.failed {
            Some(error) => Err(error),
            None if self.phase == Phase::Done || self.received == 0 => Ok(()),
            None => Err(WireError::Truncated),
        }
    }

    /// Returns the decoded layers and the position where the decoder stopped.
    pub(super) fn trace(&self) -> DecodeTrace {
        let trace = self.layer.trace;
        let offset = if self.failed.is_some() { trace.offset } else { self.layer.arrived() };
        DecodeTrace { offset, ..trace }
    }

    /// Returns the offset in the message of the first error in [`refused`](Self::refused).
    pub(super) fn refused_at(&self) -> usize {
        self.refused_at
    }

    fn fail(&mut self, error: WireError) -> WireError {
        self.layer.buffer = BytesMut::new();
        self.push_pull = PushPull::default();
        self.failed = Some(error.clone());
        error
    }

    fn advance(&mut self) -> Result<Option<StreamMessage>, WireError> {
        loop {
            self.phase = match self.phase {
                Phase::Label => {
                    if !self.take_tag() {
                        return Ok(None);
                    }
                    let Some((label, len)) = self.options.check_label(&self.layer.buffer)? else { return Ok(None) };
                    self.label = self.options.label_of(label);
                    self.layer.buffer.advance(len);
                    Phase::Kind
                }
                Phase::Kind => {
                    let Some(kind) = self.layer.take_kind() else { return Ok(None) };
                    self.after_kind(kind)?
                }
                Phase::FrameLength => {
                    let Some(len) = self.layer.take_frame_length()? else { return Ok(None) };
                    Phase::Frame(len)
                }
                Phase::Frame(len) => {
                    let Some(blob) = self.layer.take_frame(len as usize) else { return Ok(None) };
                    self.decrypt(blob, len)?;
                    Phase::Kind
                }
                Phase::Object(kind) => {
                    let Some(object) = self.layer.take_object()? else { return Ok(None) };
                    let step = match kind {
                        kind::COMPRESS => self.decompress(&object),
                        _ => self.header(kind, &object),
                    };
                    match step.map_err(|error| self.layer.stopped(&object, error))? {
                        Step::Message(message) => return Ok(Some(message)),
                        Step::Wait(next) => next,
                    }
                }
                Phase::Nodes { left: 0, user_state_len } => Phase::UserState(user_state_len),
                Phase::Nodes { left, user_state_len } => {
                    let Some(object) = self.layer.take_object()? else { return Ok(None) };
                    self.push_node(&object)?;
                    Phase::Nodes { left: left - 1, user_state_len }
                }
                Phase::UserState(len) => {
                    let Some(user_state) = self.layer.take(len) else { return Ok(None) };
                    let push_pull = PushPull { user_state, ..std::mem::take(&mut self.push_pull) };
                    return Ok(Some(StreamMessage::PushPull(push_pull)));
                }
                Phase::UserMessage(len) => return Ok(self.layer.take(len).map(StreamMessage::User)),
                Phase::Done => return Ok(None),
            };
        }
    }

    /// Removes the tag that may precede the label. Returns `false` if only a part of it has arrived.
    fn take_tag(&mut self) -> bool {
        if self.tag.is_some() {
            return true;
        }
        self.tag = ProcessTag::in_header(&self.layer.buffer);
        if self.tag.is_some() {
            self.layer.buffer.advance(TAG_HEADER);
            return true;
        }
        !tag::is_incomplete(&self.layer.buffer)
    }

    /// Returns the phase that follows the type byte `kind`.
    fn after_kind(&mut self, kind: u8) -> Result<Phase, WireError> {
        let plain = self.depth == Depth::Arriving;
        match kind {
            kind::ENCRYPT if plain && self.options.keyring.is_empty() => return Err(WireError::NoKey),
            kind::ENCRYPT if plain => return Ok(Phase::FrameLength),
            _ if plain && self.options.requires_encryption() => {
                self.layer.trace.enter(Stage::Encryption);
                return Err(WireError::NotEncrypted);
            }
            kind::COMPRESS if self.depth < Depth::Decompressed => {
                // A compressed object may be as long as the whole stream, so raise the size limit. This allocates
                // nothing: the buffer grows only as data arrives.
                self.layer.expect_object(MAX_STREAM);
            }
            kind::PING | kind::ACK | kind::PUSH_PULL | kind::USER | kind::ERROR => {}
            kind::INDIRECT_PING
            | kind::SUSPECT
            | kind::ALIVE
            | kind::DEAD
            | kind::COMPOUND
            | kind::COMPRESS
            | kind::ENCRYPT
            | kind::NACK
            | kind::CRC
            | kind::LABEL => return Err(WireError::Misplaced(kind)),
            _ => return Err(WireError::UnknownType(kind)),
        }
        Ok(Phase::Object(kind))
    }

    /// Removes the encryption layer.
    fn decrypt(&mut self, blob: BytesMut, len: u32) -> Result<(), WireError> {
        let opened = crypt::open(blob, &self.options.keyring, &frame_aad(len, &self.label));
        let (plain, opened) = opened.map_err(|error| match error {
            // The frame's type byte says that it is encrypted, so report a malformed blob as a decryption failure.
            WireError::NotEncrypted | WireError::Empty => WireError::NotDecrypted,
            other => other,
        })?;
        self.layer.trace.opened = Some(opened);
        self.layer.open(plain);
        self.depth = Depth::Decrypted;
        Ok(())
    }

    /// Removes the compression layer.
    fn decompress(&mut self, object: &[u8]) -> Result<Step, WireError> {
        let (plain, unpacked) = compress::decode(object, compress::MAX_STREAM, &mut self.layer.budget)?;
        self.layer.trace.unpacked = Some(unpacked);
        self.decompressed = plain.len();
        self.layer.open(plain.into());
        self.depth = Depth::Decompressed;
        Ok(Step::Wait(Phase::Kind))
    }

    /// Reads one member of a push/pull.
    fn push_node(&mut self, object: &[u8]) -> Result<(), WireError> {
        match body::read_push_node(object, &mut self.layer.budget) {
            Ok(node) => self.push_pull.nodes.push(node),
            Err(error) => {
                let is_final = matches!(error, WireError::OverBudget { .. });
                let error = self.layer.stopped(object, error);
                if is_final {
                    return Err(error);
                }
                if self.refused.is_empty() {
                    self.refused_at = self.layer.trace.offset;
                }
                self.refused.push(error);
            }
        }
        Ok(())
    }

    /// Reads the object that follows the type byte.
    fn header(&mut self, kind: u8, object: &[u8]) -> Result<Step, WireError> {
        let budget = &mut self.layer.budget;
        Ok(Step::Message(match kind {
            kind::PING => StreamMessage::Ping(body::read_ping(object, budget)?),
            kind::ACK => StreamMessage::Ack(body::read_ack(object, budget)?),
            kind::ERROR => StreamMessage::Error(body::read_error(object, budget)?),
            kind::USER => {
                let len = body::read_user_header(object, budget, MAX_USER_MESSAGE)?;
                return Ok(Step::Wait(Phase::UserMessage(len)));
            }
            kind::PUSH_PULL => {
                let header = body::read_push_pull_header(object, budget, MAX_PUSH_NODES, MAX_USER_STATE)?;
                self.push_pull.join = header.join;
                self.push_pull.label = header.label;
                return Ok(Step::Wait(Phase::Nodes { left: header.nodes, user_state_len: header.user_state_len }));
            }
            _ => return Err(WireError::UnknownType(kind)),
        }))
    }
}

#[cfg(test)]
mod tests;
