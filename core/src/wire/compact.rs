//! The compact encoding: Annulus-only messages for heartbeats, state comparison and announcements of updates.
//!
//! They travel as user messages, so they work with every transport, label and key. They are sent only to members that
//! advertise support in their [`Trailer`](crate::swim::Trailer). dskit would parse one as protobuf and count it as
//! invalid, because no protobuf message starts with [`MAGIC`].
//!
//! All numbers are little-endian. An entry of a value is identified by its **digest**: a
//! 64-bit hash of the key, the entry's name and all of its content except the timestamp. A node that knows the
//! digest therefore already has the entry's content.
//!
//! Every message starts with [`MAGIC`], the kind, and the length-prefixed name of the sender.
//!
//! | kind | body |
//! |---|---|
//! | 1 beats | a base timestamp; then per entry its digest and its offset from the base (zigzag varint) |
//! | 2 request | digests, 8 bytes each |
//! | 3 entries | 1 for a response, else 0; then key-value pairs as in the state of a push/pull |
//! | 4 compare | the sum of all digests; then the same as beats |
//! | 5 sketch | symbols: sum (8 bytes), check (4 bytes), count (zigzag varint) |
//! | 6 request sketch | the number of symbols requested (4 bytes) |
//! | 7 store | a request ID (8 bytes); then key-value pairs as in the state of a push/pull |
//! | 8 stored | the request ID; the sender's time in milliseconds since the Unix epoch (8 bytes) |
//! | 10 save | the same as store, with one pair |
//! | 11 announce | per update its [id](update_id) (8 bytes) and its length (4 bytes) |
//! | 12 fetch | ids of updates, 8 bytes each |
//! | 13 updates | per update its length (4 bytes) and its bytes |
//! | 14 crash | a [`CrashMessage`] |
//! | 15 reconcile | a step in the repair of one map, in protobuf (`kv/gossip/repair/outline/message.rs`) |
//!
//! Kind 9 is a [transfer](crate::kv::gossip::transfer), which has its own layout and travels only on streams.

mod announcement;
mod crash;

use bytes::{Buf, BufMut, Bytes, BytesMut};

pub(crate) use self::announcement::{ANNOUNCEMENT_LEN, MAX_FETCHED};
pub use self::announcement::{Announcement, update_id};
use self::announcement::{get_announcements, get_updates, put_announcements, put_updates};
pub use self::crash::{CrashMessage, Process};
pub use super::message::Beat;
use super::message::NodeName;

/// The first byte of every compact message. It is an invalid protobuf tag (field 0, wire type 7).
pub const MAGIC: u8 = 0x07;

/// The kind of [`CompactMessage::Beats`].
pub(crate) const BEATS: u8 = 1;

/// The kind of [`CompactMessage::Entries`].
pub(crate) const ENTRIES: u8 = 3;

/// The kind of [`CompactMessage::Compare`].
pub(crate) const COMPARE: u8 = 4;

/// The kind of [`CompactMessage::Save`].
pub(crate) const SAVE: u8 = 10;

/// The kind of [`CompactMessage::Reconcile`].
pub(crate) const RECONCILE: u8 = 15;

const ANNOUNCE: u8 = 11;
const FETCH: u8 = 12;
const UPDATES: u8 = 13;
const CRASH: u8 = 14;

/// Maximum encoded size of a beat, in bytes, if its timestamp is within a minute of the first beat's in the same
/// message.
pub const BEAT_LEN: usize = 10;

/// Minimum encoded size of a symbol, in bytes.
pub(crate) const SYMBOL_LEN: usize = 13;

/// One cell of a sketch, which summarizes a set of digests. See [`kv::gossip`](crate::kv::gossip).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Symbol {
    /// The XOR of all digests in this cell.
    pub sum: u64,
    /// The XOR of their checksums.
    pub check: u32,
    /// The number of digests in this cell.
    pub count: i32,
}

/// A message in the compact encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compact {
    /// The sender, which also receives any response.
    pub from: NodeName,
    /// The message body.
    pub body: CompactMessage,
}

/// The body of a compact message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompactMessage {
    /// Heartbeats: new timestamps for otherwise unchanged entries.
    Beats(Vec<Beat>),
    /// Requests the entries with these digests.
    Request(Vec<u64>),
    /// Delivers full entries.
    Entries {
        /// Whether this is a response. If so, the receiver does not reply with its own newer entries.
        is_response: bool,
        /// Key-value pairs, encoded as in the state of a push/pull.
        pairs: Bytes,
    },
    /// Asks the receiver to compare its state with the sender's.
    Compare {
        /// The sum of all the sender's digests.
        sum: u64,
        /// The entries that have gone longest without a heartbeat.
        stale: Vec<Beat>,
    },
    /// A sketch of the sender's state, sent when a comparison finds a difference.
    Sketch(Vec<Symbol>),
    /// Requests a sketch with this many symbols, because the previous one was too small to find the differences.
    RequestSketch(u32),
    /// A step in finding the entries in which two copies of a map differ. The gossip store decodes it.
    Reconcile(Bytes),
    /// Asks the receiver to store entries and acknowledge them.
    Store {
        /// The request ID, repeated in the acknowledgement.
        id: u64,
        /// Key-value pairs, encoded as in the state of a push/pull.
        pairs: Bytes,
    },
    /// Like `Store`, but acknowledged only once the key is on the receiver's disk.
    Save {
        /// The request ID, repeated in the acknowledgement.
        id: u64,
        /// One key-value pair, encoded as in the state of a push/pull.
        pairs: Bytes,
    },
    /// Acknowledges a `Store` or `Save` request.
    Stored {
        /// The ID of the request.
        id: u64,
        /// The sender's time, in milliseconds since the Unix epoch.
        unix_millis: i64,
    },
    /// Announces updates that the sender delivers on request.
    Announce(Vec<Announcement>),
    /// Requests the announced updates with these ids. If it arrives in a packet, the response is one user message for
    /// each update.
    Fetch(Vec<u64>),
    /// Responds to a `Fetch` that arrived on a stream, with those of the updates that the sender still has.
    Updates(Vec<Bytes>),
    /// Watches a process, or confirms or reports its end.
    Crash(CrashMessage),
}

/// Why a compact message could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompactError {
    /// The message ends early.
    #[error("the message is truncated")]
    Truncated,
    /// The message kind is unknown. It may come from a newer version.
    #[error("message kind {0} is unknown to this version")]
    Unknown(u8),
    /// The sender's name is empty or not UTF-8.
    #[error("the sender's name is empty or not UTF-8")]
    NoName,
    /// The first byte is wrong, a number is out of range, or there are trailing bytes.
    #[error("the message is damaged")]
    Damaged,
}

/// Returns whether a user message is in the compact encoding.
#[must_use]
pub fn is_compact(message: &[u8]) -> bool {
    message.first() == Some(&MAGIC)
}

/// Returns whether a user message announces, requests or delivers updates. The membership core handles these itself.
#[must_use]
pub fn is_about_announcements(message: &[u8]) -> bool {
    matches!(message, [MAGIC, ANNOUNCE | FETCH | UPDATES, ..])
}

/// Returns whether a user message is a [`CrashMessage`]. The membership core handles these itself.
#[must_use]
pub fn is_about_crashes(message: &[u8]) -> bool {
    matches!(message, [MAGIC, CRASH, ..])
}

/// Returns whether a user message is [`CrashMessage::Watch`].
#[must_use]
pub fn is_watch(message: &Bytes) -> bool {
    is_about_crashes(message)
        && Compact::decode(message.clone()).is_ok_and(|watch| watch.body == CompactMessage::Crash(CrashMessage::Watch))
}

/// The path by which a message delivers updates, for tracking how updates reach a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// A regular broadcast.
    Broadcast,
    /// A heartbeat. These always fit in small packets, so they do not show whether other updates arrive.
    Beats,
    /// A repair: entries sent on request, or after a peer found that they were missing.
    Repair,
}

impl Delivery {
    /// Classifies a user message.
    #[must_use]
    pub fn of(message: &[u8]) -> Self {
        match message {
            [MAGIC, BEATS | COMPARE, ..] => Self::Beats,
            [MAGIC, ENTRIES, ..] => Self::Repair,
            _ => Self::Broadcast,
        }
    }
}

impl Compact {
    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(64);
        let name = self.from.as_str().as_bytes();
        let name = name.get(..name.len().min(255)).unwrap_or_default();
        out.put_slice(&[MAGIC, self.body.kind(), name.len() as u8]);
        out.put_slice(name);
        match &self.body {
            CompactMessage::Beats(beats) => put_beats(&mut out, beats),
            CompactMessage::Request(hashes) | CompactMessage::Fetch(hashes) => {
                hashes.iter().for_each(|hash| out.put_u64_le(*hash));
            }
            CompactMessage::Entries { is_response, pairs } => {
                out.put_u8(u8::from(*is_response));
                out.put_slice(pairs);
            }
            CompactMessage::Compare { sum, stale } => {
                out.put_u64_le(*sum);
                put_beats(&mut out, stale);
            }
            CompactMessage::Sketch(symbols) => put_symbols(&mut out, symbols),
            CompactMessage::Reconcile(step) => out.put_slice(step),
            CompactMessage::RequestSketch(symbols) => out.put_u32_le(*symbols),
            CompactMessage::Store { id, pairs } | CompactMessage::Save { id, pairs } => {
                out.put_u64_le(*id);
                out.put_slice(pairs);
            }
            CompactMessage::Stored { id, unix_millis } => {
                out.put_u64_le(*id);
                out.put_i64_le(*unix_millis);
            }
            CompactMessage::Announce(announcements) => put_announcements(&mut out, announcements),
            CompactMessage::Updates(updates) => put_updates(&mut out, updates),
            CompactMessage::Crash(message) => message.put(&mut out),
        }
        out.freeze()
    }

    /// Decodes a message. The result uses at most twice as much memory as the input, plus 128 KiB.
    ///
    /// # Errors
    /// Returns a [`CompactError`] if the message is invalid.
    pub fn decode(mut bytes: Bytes) -> Result<Self, CompactError> {
        let short = |_| CompactError::Truncated;
        let first = bytes.try_get_u8().map_err(short)?;
        let kind = bytes.try_get_u8().map_err(short)?;
        if first != MAGIC {
            return Err(CompactError::Damaged);
        }
        let len = usize::from(bytes.try_get_u8().map_err(short)?);
        if len > bytes.len() {
            return Err(CompactError::Truncated);
        }
        let name = bytes.split_to(len);
        let name = std::str::from_utf8(&name).ok().filter(|name| !name.is_empty()).ok_or(CompactError::NoName)?;
        let from = NodeName::from(name);
        let body = match kind {
            1 => CompactMessage::Beats(get_beats(&mut bytes)?),
            2 => CompactMessage::Request(get_hashes(&mut bytes)?),
            3 => CompactMessage::Entries {
                is_response: bytes.try_get_u8().map_err(short)? != 0,
                pairs: std::mem::take(&mut bytes),
            },
            4 => CompactMessage::Compare { sum: bytes.try_get_u64_le().map_err(short)?, stale: get_beats(&mut bytes)? },
            5 => CompactMessage::Sketch(get_symbols(&mut bytes)?),
            RECONCILE => CompactMessage::Reconcile(std::mem::take(&mut bytes)),
            6 => CompactMessage::RequestSketch(bytes.try_get_u32_le().map_err(short)?),
            7 => {
                CompactMessage::Store { id: bytes.try_get_u64_le().map_err(short)?, pairs: std::mem::take(&mut bytes) }
            }
            8 => CompactMessage::Stored {
                id: bytes.try_get_u64_le().map_err(short)?,
                unix_millis: bytes.try_get_i64_le().map_err(short)?,
            },
            SAVE => {
                CompactMessage::Save { id: bytes.try_get_u64_le().map_err(short)?, pairs: std::mem::take(&mut bytes) }
            }
            ANNOUNCE => CompactMessage::Announce(get_announcements(&mut bytes)?),
            FETCH => CompactMessage::Fetch(get_hashes(&mut bytes)?),
            UPDATES => CompactMessage::Updates(get_updates(&mut bytes)?),
            CRASH => CompactMessage::Crash(CrashMessage::get(&mut bytes)?),
            kind => return Err(CompactError::Unknown(kind)),
        };
        if bytes.has_remaining() { Err(CompactError::Damaged) } else { Ok(Self { from, body }) }
    }
}

impl CompactMessage {
    const fn kind(&self) -> u8 {
        match self {
            Self::Beats(_) => 1,
            Self::Request(_) => 2,
            Self::Entries { .. } => 3,
            Self::Compare { .. } => 4,
            Self::Sketch(_) => 5,
            Self::RequestSketch(_) => 6,
            Self::Reconcile(_) => RECONCILE,
            Self::Store { .. } => 7,
            Self::Stored { .. } => 8,
            Self::Save { .. } => SAVE,
            Self::Announce(_) => ANNOUNCE,
            Self::Fetch(_) => FETCH,
            Self::Updates(_) => UPDATES,
            Self::Crash(_) => CRASH,
        }
    }
}

fn get_hashes(bytes: &mut Bytes) -> Result<Vec<u64>, CompactError> {
    let mut hashes = Vec::with_capacity(bytes.len() / 8);
    while bytes.has_remaining() {
        hashes.push(bytes.try_get_u64_le().map_err(|_| CompactError::Truncated)?);
    }
    Ok(hashes)
}

pub(crate) fn put_symbols(out: &mut BytesMut, symbols: &[Symbol]) {
    for Symbol { sum, check, count } in symbols {
        out.put_u64_le(*sum);
        out.put_u32_le(*check);
        put_signed(out, i64::from(*count));
    }
}

pub(crate) fn get_symbols(bytes: &mut Bytes) -> Result<Vec<Symbol>, CompactError> {
    let mut symbols = Vec::with_capacity(bytes.len() / SYMBOL_LEN);
    while bytes.has_remaining() {
        let sum = bytes.try_get_u64_le().map_err(|_| CompactError::Truncated)?;
        let check = bytes.try_get_u32_le().map_err(|_| CompactError::Truncated)?;
        let count = i32::try_from(get_signed(bytes)?).map_err(|_| CompactError::Damaged)?;
        symbols.push(Symbol { sum, check, count });
    }
    Ok(symbols)
}

fn put_beats(out: &mut BytesMut, beats: &[Beat]) {
    let Some(first) = beats.first().map(|beat| beat.timestamp) else { return };
    out.reserve(8 + BEAT_LEN * beats.len());
    out.put_i64_le(first);
    for Beat { digest, timestamp } in beats {
        out.put_u64_le(*digest);
        put_signed(out, timestamp.wrapping_sub(first));
    }
}

fn get_beats(bytes: &mut Bytes) -> Result<Vec<Beat>, CompactError> {
    if bytes.is_empty() {
        return Ok(Vec::new());
    }
    let first = bytes.try_get_i64_le().map_err(|_| CompactError::Truncated)?;
    let mut beats = Vec::with_capacity(bytes.len() / 9);
    while bytes.has_remaining() {
        let digest = bytes.try_get_u64_le().map_err(|_| CompactError::Truncated)?;
        beats.push(Beat { digest, timestamp: first.wrapping_add(get_signed(bytes)?) });
    }
    Ok(beats)
}

/// Writes a zigzag varint, in which small numbers of either sign take one byte.
fn put_signed(out: &mut BytesMut, number: i64) {
    let mut rest = (number << 1 ^ number >> 63) as u64;
    while rest >= 0x80 {
        out.put_u8(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.put_u8(rest as u8);
}

fn get_signed(bytes: &mut Bytes) -> Result<i64, CompactError> {
    let mut number = 0_u64;
    for shift in (0..64).step_by(7) {
        let byte = bytes.try_get_u8().map_err(|_| CompactError::Truncated)?;
        if shift == 63 && byte > 1 {
            return Err(CompactError::Damaged);
        }
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok((number >> 1) as i64 ^ -((number & 1) as i64));
        }
    }
    Err(CompactError::Damaged)
}

/// Traffic that the gossip store asks the membership protocol to send, apart from broadcasts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outbound {
    /// A message to one member, sent once: as a packet if it fits, otherwise over a stream. Dropped if the member is
    /// unknown.
    ToMember {
        /// The recipient.
        to: NodeName,
        /// The message.
        bytes: Bytes,
    },
    /// A message to one random live member that supports the compact encoding, if there is one.
    ToRandomPeer(Bytes),
    /// A full push/pull with a random member, because compact messages could not repair a difference.
    PushPull,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::ProcessTag;

    fn beats() -> impl Strategy<Value = Vec<Beat>> {
        proptest::collection::vec(
            (any::<u64>(), any::<i64>()).prop_map(|(digest, timestamp)| Beat { digest, timestamp }),
            0..20,
        )
    }

    fn crash() -> impl Strategy<Value = CrashMessage> {
        (any::<u32>(), any::<[u8; 4]>(), "[a-z]{1,9}", any::<bool>()).prop_flat_map(
            |(seq_no, tag, name, is_refused)| {
                let process = Process { name: name.into(), incarnation: !seq_no, tag: ProcessTag::read(&tag) };
                proptest::sample::select(vec![
                    CrashMessage::Watch,
                    CrashMessage::CheckPort { seq_no, process: process.clone() },
                    CrashMessage::PortChecked { seq_no, is_refused },
                    CrashMessage::Crashed(process),
                ])
            },
        )
    }

    fn body() -> impl Strategy<Value = CompactMessage> {
        let bytes = || proptest::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from);
        let symbol =
            (any::<u64>(), any::<u32>(), any::<i32>()).prop_map(|(sum, check, count)| Symbol { sum, check, count });
        let announcement = (any::<u64>(), any::<u32>()).prop_map(|(id, size)| Announcement { id, size });
        prop_oneof![
            beats().prop_map(CompactMessage::Beats),
            proptest::collection::vec(any::<u64>(), 0..20).prop_map(CompactMessage::Request),
            (any::<bool>(), bytes()).prop_map(|(is_response, pairs)| CompactMessage::Entries { is_response, pairs }),
            (any::<u64>(), beats()).prop_map(|(sum, stale)| CompactMessage::Compare { sum, stale }),
            proptest::collection::vec(symbol, 0..20).prop_map(CompactMessage::Sketch),
            any::<u32>().prop_map(CompactMessage::RequestSketch),
            bytes().prop_map(CompactMessage::Reconcile),
            (any::<u64>(), bytes()).prop_map(|(id, pairs)| CompactMessage::Store { id, pairs }),
            (any::<u64>(), bytes()).prop_map(|(id, pairs)| CompactMessage::Save { id, pairs }),
            (any::<u64>(), any::<i64>()).prop_map(|(id, unix_millis)| CompactMessage::Stored { id, unix_millis }),
            proptest::collection::vec(announcement, 0..20).prop_map(CompactMessage::Announce),
            proptest::collection::vec(any::<u64>(), 0..20).prop_map(CompactMessage::Fetch),
            proptest::collection::vec(bytes(), 0..5).prop_map(CompactMessage::Updates),
            crash().prop_map(CompactMessage::Crash),
        ]
    }

    proptest! {
        #[test]
        fn compact_messages_round_trip(body in body()) {
            let message = Compact { from: NodeName::from("n1"), body };
            prop_assert_eq!(Compact::decode(message.encode()), Ok(message));
        }

        #[test]
        fn hostile_bytes_are_refused_or_read(mut bytes in proptest::collection::vec(any::<u8>(), 0..80), kind in 0_u8..17) {
            for (at, byte) in [MAGIC, kind, 1, b'n'].into_iter().enumerate() {
                if let Some(place) = bytes.get_mut(at) {
                    *place = byte;
                }
            }
            let _ = Compact::decode(bytes.into());
        }
    }

    #[test]
    fn a_heartbeat_takes_ten_bytes() {
        let beat = |at: u64| Beat {
            digest: at.wrapping_mul(0x9e37_79b9_7f4a_7c15),
            timestamp: 1_700_000_000 + at as i64 % 60,
        };
        let encoded = |beats| Compact { from: NodeName::from("n1"), body: CompactMessage::Beats(beats) }.encode();
        let few = encoded((0..1).map(beat).collect());
        let many = encoded((0..101).map(beat).collect());
        assert!(many.len() - few.len() <= 100 * BEAT_LEN, "{}", many.len());
        assert!(is_compact(&few));
    }
}
