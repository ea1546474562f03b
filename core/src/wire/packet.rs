//! Encoding and decoding of packets, such as UDP datagrams.
//!
//! The layers, outermost first, are process tag, label, encryption, checksum, compression, compound and message. The
//! decoder accepts each at most once and only in this order, which is the order that every Go sender uses.
//!
//! Sources: memberlist v0.6.0, net.go, `rawSendMsgPacket`, `ingestPacket` and `handleCommand`.

use std::borrow::Cow;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use rand::CryptoRng;

use super::body;
use super::budget::{Budget, PACKET_BYTES};
use super::decode_trace::{DecodeTrace, Stage};
use super::error::WireError;
use super::keyring::{Key, Keyring};
use super::kind;
use super::layers::compound::{self, COMPOUND_MAX_PART, COMPOUND_MAX_PARTS};
use super::layers::compress::{self, Compression};
use super::layers::crc::{self, CRC_HEADER};
use super::layers::crypt::{self, EncryptionVersion};
use super::layers::label::{self, Label};
use super::layers::tag::{self, ProcessTag};
use super::message::Message;

/// Label, encryption and compression settings for packets and streams.
///
/// The default has no label, no key and no compression. It rejects labeled input and accepts compressed input.
///
/// # Enabling encryption in a running cluster
///
/// Complete each step on all nodes before starting the next:
///
/// 1. Install the key, with [`verify_incoming`](Self::verify_incoming) and
///    [`verify_outgoing`](Self::verify_outgoing) off.
/// 2. Turn on `verify_outgoing`.
/// 3. Turn on `verify_incoming`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PacketOptions {
    /// The label that this node sends and accepts.
    pub label: Label,
    /// Whether to reject packets with a different or missing label. `false` accepts any label, like the option in
    /// Grafana's fork of memberlist that skips the label check. Set it to `false` only while a cluster changes its
    /// label.
    pub verify_label: bool,
    /// Labels to accept in addition to [`label`](Self::label). This is safer for changing a label than disabling the
    /// check. Include [`Label::NONE`] to accept unlabeled packets.
    pub accepted_labels: Vec<Label>,
    /// The keys. Empty, the default, means no encryption.
    pub keyring: Keyring,
    /// Whether a node that has a key rejects plaintext. Default true.
    pub verify_incoming: bool,
    /// Whether a node that has a key encrypts outgoing messages. Default true.
    pub verify_outgoing: bool,
    /// The encryption format of outgoing messages. Default version 1.
    pub encryption_version: EncryptionVersion,
    /// The compression of outgoing messages, applied only if it makes them shorter. Default none.
    pub compression: Compression,
    /// Maximum decompressed size of a packet, in bytes. The default of 512 KiB is ample for a datagram. On a transport
    /// with larger packets, such as the TCP transport of Grafana's databases, it must exceed the packet size.
    pub max_unpacked: usize,
}

impl Default for PacketOptions {
    fn default() -> Self {
        Self {
            label: Label::NONE,
            verify_label: true,
            accepted_labels: Vec::new(),
            keyring: Keyring::default(),
            verify_incoming: true,
            verify_outgoing: true,
            encryption_version: EncryptionVersion::V1,
            compression: Compression::None,
            max_unpacked: PACKET_BYTES,
        }
    }
}

impl PacketOptions {
    /// Returns whether a packet or inbound stream with this label is accepted.
    #[must_use]
    pub fn accepts(&self, label: &Label) -> bool {
        self.accepts_bytes(label.as_bytes())
    }

    fn accepts_bytes(&self, label: &[u8]) -> bool {
        let ours = |own: &Label| own.as_bytes() == label;
        !self.verify_label || ours(&self.label) || self.accepted_labels.iter().any(ours)
    }

    /// Returns the key for outgoing messages, or `None` if they are sent as plaintext.
    pub(super) fn sealing_key(&self) -> Option<&Key> {
        self.keyring.primary().filter(|_| self.verify_outgoing)
    }

    /// Returns whether plaintext is rejected.
    pub(super) fn requires_encryption(&self) -> bool {
        self.verify_incoming && !self.keyring.is_empty()
    }

    /// Converts a received label, without allocating in the common case that it equals the local one.
    pub(super) fn label_of(&self, label: &[u8]) -> Label {
        if label == self.label.as_bytes() { self.label.clone() } else { Label::received(label) }
    }

    /// Parses and checks the label header. Returns the label and the header's length, or `None` if it is incomplete.
    pub(super) fn check_label<'a>(&self, bytes: &'a [u8]) -> Result<Option<(&'a [u8], usize)>, WireError> {
        let Some((label, len)) = label::split(bytes)? else { return Ok(None) };
        if !self.accepts_bytes(label) {
            return Err(WireError::WrongLabel { got: Label::received(label) });
        }
        Ok(Some((label, len)))
    }
}

/// A decoded packet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Packet {
    /// The tag of the process that the packet is meant for. The caller must check it.
    pub tag: Option<ProcessTag>,
    /// The packet's label.
    pub label: Label,
    /// The messages, in the order in which they were sent.
    pub messages: Vec<Message>,
    /// The errors of rejected compound parts. The other parts are still valid.
    pub refused: Vec<WireError>,
}

/// Decodes a packet.
///
/// ```
/// use annulus_core::wire::{PacketOptions, decode_packet};
/// use annulus_core::wire::message::{Message, Nack};
///
/// let packet = decode_packet(&b"\x0b\x81\xa5SeqNo\x2a"[..].into(), &PacketOptions::default())?;
/// assert_eq!(packet.messages, [Message::Nack(Nack { seq_no: 42 })]);
/// # Ok::<(), annulus_core::wire::WireError>(())
/// ```
///
/// # Errors
///
/// Returns a [`WireError`] if a layer is invalid, or if the only message of a non-compound packet is. The caller should
/// drop the packet and count it by [`WireError::reason`].
pub fn decode_packet(bytes: &Bytes, options: &PacketOptions) -> Result<Packet, WireError> {
    let mut budget = Budget::packet_of(options.max_unpacked);
    let mut trace = DecodeTrace::default();
    let (tag, bytes) = tag::split(bytes);
    let Unsealed { label, bytes, maybe_encrypted } = unseal(&bytes, options, &mut trace)?;
    match decode_plain(bytes, &mut budget, &mut trace) {
        Ok(packet) => Ok(Packet { tag, label, ..packet }),
        Err(_) if maybe_encrypted => Err(WireError::NotDecrypted),
        Err(error) => Err(error),
    }
}

/// A packet with its label and encryption removed.
pub(super) struct Unsealed {
    pub(super) label: Label,
    pub(super) bytes: Bytes,
    /// Whether the packet looked encrypted although no key decrypted it. Such a packet is treated as plaintext if
    /// `verify_incoming` is off.
    pub(super) maybe_encrypted: bool,
}

/// Removes the label and the encryption.
pub(super) fn unseal(bytes: &Bytes, options: &PacketOptions, trace: &mut DecodeTrace) -> Result<Unsealed, WireError> {
    if bytes.is_empty() {
        return Err(WireError::Empty);
    }
    let checked = options.check_label(bytes).and_then(|label| label.ok_or(WireError::Truncated));
    let (label, header) = checked.map_err(|error| {
        let offset = match error {
            WireError::Truncated => bytes.len(),
            WireError::EmptyLabel => 1,
            _ => 0,
        };
        trace.stop(offset, error)
    })?;
    let sealed = bytes.slice(header..);
    if options.keyring.is_empty() {
        return Ok(Unsealed { label: options.label_of(label), bytes: sealed, maybe_encrypted: false });
    }
    trace.enter(Stage::Encryption);
    // Authenticate the received label, which may differ from the local one while the cluster changes its label.
    match crypt::open(BytesMut::from(&sealed[..]), &options.keyring, label) {
        Ok((plain, opened)) => {
            trace.opened = Some(opened);
            Ok(Unsealed { label: options.label_of(label), bytes: plain.freeze(), maybe_encrypted: false })
        }
        Err(error) if options.verify_incoming => Err(error),
        Err(error) => {
            let maybe_encrypted = error == WireError::NotDecrypted;
            Ok(Unsealed { label: options.label_of(label), bytes: sealed, maybe_encrypted })
        }
    }
}

/// Removes the checksum and the compression, leaving a compound or a message.
pub(super) fn unpack(bytes: Bytes, budget: &mut Budget, trace: &mut DecodeTrace) -> Result<Bytes, WireError> {
    let bytes = crc::strip(bytes, trace)?;
    trace.enter(Stage::Message);
    let (kind, body) = bytes.split_first().ok_or(WireError::Empty)?;
    if *kind != kind::COMPRESS {
        return Ok(bytes);
    }
    trace.enter(Stage::Compression);
    let unpacked = compress::decode(body, budget.bytes_left(), budget);
    let (plain, unpacked) = unpacked.map_err(|error| trace.stop(1 + budget.stopped_at, error))?;
    trace.unpacked = Some(unpacked);
    trace.enter(Stage::Message);
    Ok(plain)
}

/// Decodes a packet whose label and encryption have been removed.
fn decode_plain(bytes: Bytes, budget: &mut Budget, trace: &mut DecodeTrace) -> Result<Packet, WireError> {
    let bytes = unpack(bytes, budget, trace)?;
    if bytes.first() == Some(&kind::COMPOUND) {
        return decode_compound(&bytes, budget);
    }
    let message = decode_message(&bytes, 0..bytes.len(), budget)?;
    Ok(Packet { messages: vec![message], ..Packet::default() })
}

fn decode_compound(bytes: &Bytes, budget: &mut Budget) -> Result<Packet, WireError> {
    let mut parts = compound::split(bytes)?;
    let mut packet = Packet { messages: Vec::with_capacity(parts.at_most()), ..Packet::default() };
    for part in &mut parts {
        match decode_part(bytes, part, budget) {
            Ok(message) => packet.messages.push(message),
            Err(error) => packet.refused.push(error),
        }
    }
    if let lost @ 1.. = parts.left() {
        packet.refused.push(WireError::CompoundTruncated { lost });
    }
    Ok(packet)
}

/// Decodes one part of a compound.
pub(super) fn decode_part(bytes: &Bytes, part: Range<usize>, budget: &mut Budget) -> Result<Message, WireError> {
    budget.stopped_at = 0;
    budget.item()?;
    decode_message(bytes, part, budget)
}

/// Decodes the message in `bytes[range]`. On failure, `budget` records the offset of the error.
pub(super) fn decode_message(bytes: &Bytes, range: Range<usize>, budget: &mut Budget) -> Result<Message, WireError> {
    let message = bytes.get(range.clone()).and_then(<[u8]>::split_first);
    let (&kind, body) = message.ok_or(WireError::Empty)?;
    let read = match kind {
        kind::PING => body::read_ping(body, budget).map(Message::Ping),
        kind::INDIRECT_PING => body::read_indirect_ping(body, budget).map(Message::IndirectPing),
        kind::ACK => body::read_ack(body, budget).map(Message::Ack),
        kind::SUSPECT => body::read_suspect(body, budget).map(Message::Suspect),
        kind::ALIVE => body::read_alive(body, budget).map(Message::Alive),
        kind::DEAD => body::read_dead(body, budget).map(Message::Dead),
        kind::USER => return Ok(Message::User(bytes.slice(range.start + 1..range.end))),
        kind::NACK => body::read_nack(body, budget).map(Message::Nack),
        kind::PUSH_PULL | kind::COMPOUND | kind::COMPRESS | kind::ENCRYPT | kind::CRC | kind::ERROR | kind::LABEL => {
            return Err(WireError::Misplaced(kind));
        }
        _ => return Err(WireError::UnknownType(kind)),
    };
    // The error's offset counts from the start of the body. Add 1 for the type byte that precedes the body.
    read.inspect_err(|_| budget.stopped_at += 1)
}

/// Encodes a message's type byte and body as the current Go memberlist does.
///
/// The caller must enforce limits. Metadata over 512 bytes or a name over 255 bytes is encoded, but the decoder rejects
/// it.
#[must_use]
pub fn encode_message(message: &Message) -> Bytes {
    match message {
        Message::Ping(ping) => body::write_ping(ping),
        Message::IndirectPing(ping) => body::write_indirect_ping(ping),
        Message::Ack(ack) => body::write_ack(ack),
        Message::Suspect(suspect) => body::write_suspect(suspect),
        Message::Alive(alive) => body::write_alive(alive),
        Message::Dead(dead) => body::write_dead(dead),
        Message::User(payload) => [&[kind::USER], &payload[..]].concat(),
        Message::Nack(nack) => body::write_nack(nack),
    }
    .into()
}

/// Returns the maximum number of bytes that the label, the encryption and the checksum add to a packet.
///
/// A compound also needs [`COMPOUND_HEADER`](super::COMPOUND_HEADER) bytes, plus
/// [`COMPOUND_PART`](super::COMPOUND_PART) per part. The result always counts the checksum, because the sender fills a
/// packet before it knows whether to add one. Go does not count the checksum, so its packets can be five bytes too
/// long.
#[must_use]
pub fn packet_overhead(options: &PacketOptions) -> usize {
    let encryption = options.sealing_key().map_or(0, |_| options.encryption_version.overhead());
    options.label.header_len() + encryption + CRC_HEADER
}

/// Builds packets from encoded messages (see [`encode_message`]). Each packet is compressed if that makes it shorter,
/// checksummed if `crc` is set, encrypted if there is a key, and labeled.
///
/// Multiple messages are combined into compounds of at most 255 parts. A message over 65,535 bytes does not fit in a
/// compound and gets its own packet. Packet size is not otherwise limited, so the caller must choose parts that fit its
/// transport.
///
/// Each encrypted packet takes twelve bytes from `nonces`. It must be a cryptographic generator seeded from the
/// operating system, and not a copy of another: a repeated nonce breaks the encryption of the whole cluster.
#[must_use]
pub fn encode_packets(parts: &[Bytes], options: &PacketOptions, crc: bool, nonces: &mut impl CryptoRng) -> Vec<Bytes> {
    let is_small = |part: &Bytes| part.len() <= COMPOUND_MAX_PART;
    let mut small = Cow::Borrowed(parts);
    if !parts.iter().all(is_small) {
        small.to_mut().retain(is_small);
    }
    let large = parts.iter().filter(|part| !is_small(part)).cloned();
    let compounds = small.chunks(COMPOUND_MAX_PARTS).map(|group| match group {
        [single] => single.clone(),
        _ => {
            let mut out = Vec::with_capacity(compound::encoded_len(group));
            compound::write(&mut out, group);
            out.into()
        }
    });
    compounds.chain(large).map(|packet| wrap(packet, options, crc, nonces)).collect()
}

/// Minimum packet length for compression. Shorter packets, such as those of an idle cluster, gain little, because the
/// compression layer itself takes about 16 bytes.
const MIN_COMPRESS_LEN: usize = 128;

/// Adds the layers around the message or compound.
fn wrap(packet: Bytes, options: &PacketOptions, crc: bool, nonces: &mut impl CryptoRng) -> Bytes {
    let shorter = if packet.len() < MIN_COMPRESS_LEN { None } else { compress::encode(&packet, options.compression) };
    let packet = shorter.map_or(packet, Bytes::from);
    let key = options.sealing_key();
    if options.label.is_empty() && !crc && key.is_none() {
        return packet;
    }
    let mut out = Vec::with_capacity(packet_overhead(options) + packet.len());
    options.label.write(&mut out);
    let Some(key) = key else {
        checksummed(&mut out, &packet, crc);
        return out.into();
    };
    let mut plain = Vec::with_capacity(CRC_HEADER + packet.len());
    checksummed(&mut plain, &packet, crc);
    let nonce = crypt::nonce(nonces);
    crypt::seal(&mut out, &plain, key, options.encryption_version, nonce, options.label.as_bytes());
    out.into()
}

fn checksummed(out: &mut Vec<u8>, packet: &[u8], crc: bool) {
    if crc {
        crc::write(out, packet);
    }
    out.extend_from_slice(packet);
}
