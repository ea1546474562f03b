//! What nodes of ours say among themselves, in few bytes: heartbeats, and comparisons of what they hold.
//!
//! It travels as a message of the application, so every transport, label and key takes it as it is. It is for members
//! that announced that they understand it ([`Trailer`](crate::swim::Trailer)) and for nobody else: dskit would take it
//! for a protobuf and count it as invalid, as none begins with [`FIRST`].
//!
//! All numbers are little-endian. An entry of a value is named by its **print**: 64 bits of a hash of the key, the
//! entry's name and all that is in it but its date. So a print says who and what at once, and whoever knows it knows
//! the entry.
//!
//! | message | after [`FIRST`], the kind, and the sender's name behind its length |
//! |---|---|
//! | 1 beats | a date, then for each entry its print, and its date as a difference to that one (varint, zigzag) |
//! | 2 ask | prints, 8 bytes each |
//! | 3 tell | 1 if it is an answer, else 0; then pairs as in the state of a push/pull |
//! | 4 compare | the sum of all prints; then as beats |
//! | 5 sketch | symbols: sum 8 bytes, check 4 bytes, count (varint, zigzag) |
//! | 6 larger | how many symbols are wanted, 4 bytes |
//! | 7 keep | a number, 8 bytes; then pairs as in the state of a push/pull |
//! | 8 kept | that number; the sender's time in milliseconds since the Unix epoch, 8 bytes |

use bytes::{Buf, BufMut, Bytes, BytesMut};

pub use super::message::Beat;
use super::message::NodeName;

/// The first byte of all these messages: a field of protobuf's that cannot be (number 0, type 7).
pub const FIRST: u8 = 0x07;

/// What a beat takes in a message at most, when its date is within a minute of the first: bytes.
pub const BEAT_LEN: usize = 10;

/// One cell of a sketch of many prints; see [`kv::gossip`](crate::kv::gossip).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Symbol {
    /// All prints in this cell, by exclusive or.
    pub sum: u64,
    /// Their checksums, likewise.
    pub check: u32,
    /// How many there are.
    pub count: i32,
}

/// A message for a node that understands it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compact {
    /// Who says it; answers go there.
    pub from: NodeName,
    /// What is said.
    pub said: Said,
}

/// What is said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Said {
    /// These entries are still there.
    Beats(Vec<Beat>),
    /// What are these entries?
    Ask(Vec<u64>),
    /// Here are entries.
    Tell {
        /// Whether whoever gets it should not answer with what is newer there.
        is_answer: bool,
        /// As in the state of a push/pull.
        pairs: Bytes,
    },
    /// Do you hold the same?
    Compare {
        /// The sum of all prints.
        sum: u64,
        /// Those that were not heard of for longest.
        stale: Vec<Beat>,
    },
    /// No; this is what I hold.
    Sketch(Vec<Symbol>),
    /// That is not enough to find the differences: send so many symbols.
    Larger(u32),
    /// Keep this, and say so.
    Keep {
        /// Named in the answer.
        id: u64,
        /// As in the state of a push/pull.
        pairs: Bytes,
    },
    /// It is kept here.
    Kept {
        /// The number of what was to be kept.
        id: u64,
        /// The time there, in milliseconds since the Unix epoch.
        unix_millis: i64,
    },
}

/// Why bytes are no such message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompactError {
    /// They end too early.
    #[error("the message ends too early")]
    Truncated,
    /// A newer version says more.
    #[error("a message of kind {0}, which this version does not know")]
    Unknown(u8),
    /// The name of the sender is none.
    #[error("the sender has no name")]
    NoName,
    /// A number has more than 64 bits, or there is something behind the end.
    #[error("the message is damaged")]
    Damaged,
}

/// Whether a message of the application is one of these.
#[must_use]
pub fn is_compact(message: &[u8]) -> bool {
    message.first() == Some(&FIRST)
}

/// What a message means for whoever wants to know by which way news come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// It is said to many, as it should be.
    Broadcast,
    /// A heartbeat: always in small packets, so it says nothing of how others come.
    Beats,
    /// Somebody was asked, or found out that it was missing.
    Repair,
}

impl Way {
    /// That of a message of the application.
    #[must_use]
    pub fn of(message: &[u8]) -> Self {
        match message {
            [FIRST, 1 | 4, ..] => Self::Beats,
            [FIRST, 3, ..] => Self::Repair,
            _ => Self::Broadcast,
        }
    }
}

impl Compact {
    /// The message for the wire.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(64);
        let name = self.from.as_str().as_bytes();
        let name = name.get(..name.len().min(255)).unwrap_or_default();
        out.put_slice(&[FIRST, self.said.kind(), name.len() as u8]);
        out.put_slice(name);
        match &self.said {
            Said::Beats(beats) => put_beats(&mut out, beats),
            Said::Ask(prints) => prints.iter().for_each(|print| out.put_u64_le(*print)),
            Said::Tell { is_answer, pairs } => {
                out.put_u8(u8::from(*is_answer));
                out.put_slice(pairs);
            }
            Said::Compare { sum, stale } => {
                out.put_u64_le(*sum);
                put_beats(&mut out, stale);
            }
            Said::Sketch(symbols) => {
                for Symbol { sum, check, count } in symbols {
                    out.put_u64_le(*sum);
                    out.put_u32_le(*check);
                    put_signed(&mut out, i64::from(*count));
                }
            }
            Said::Larger(symbols) => out.put_u32_le(*symbols),
            Said::Keep { id, pairs } => {
                out.put_u64_le(*id);
                out.put_slice(pairs);
            }
            Said::Kept { id, unix_millis } => {
                out.put_u64_le(*id);
                out.put_i64_le(*unix_millis);
            }
        }
        out.freeze()
    }

    /// Reads a message. What is made of it takes no more memory than twice its bytes.
    ///
    /// # Errors
    /// [`CompactError`].
    pub fn decode(mut bytes: Bytes) -> Result<Self, CompactError> {
        let short = |_| CompactError::Truncated;
        let (first, kind) = (bytes.try_get_u8().map_err(short)?, bytes.try_get_u8().map_err(short)?);
        if first != FIRST {
            return Err(CompactError::Damaged);
        }
        let len = usize::from(bytes.try_get_u8().map_err(short)?);
        if len > bytes.len() {
            return Err(CompactError::Truncated);
        }
        let name = bytes.split_to(len);
        let name = std::str::from_utf8(&name).ok().filter(|name| !name.is_empty()).ok_or(CompactError::NoName)?;
        let from = NodeName::from(name);
        let said = match kind {
            1 => Said::Beats(get_beats(&mut bytes)?),
            2 => {
                let mut prints = Vec::with_capacity(bytes.len() / 8);
                while bytes.has_remaining() {
                    prints.push(bytes.try_get_u64_le().map_err(short)?);
                }
                Said::Ask(prints)
            }
            3 => Said::Tell { is_answer: bytes.try_get_u8().map_err(short)? != 0, pairs: std::mem::take(&mut bytes) },
            4 => Said::Compare { sum: bytes.try_get_u64_le().map_err(short)?, stale: get_beats(&mut bytes)? },
            5 => {
                let mut symbols = Vec::with_capacity(bytes.len() / 13);
                while bytes.has_remaining() {
                    let (sum, check) = (bytes.try_get_u64_le().map_err(short)?, bytes.try_get_u32_le().map_err(short)?);
                    let count = i32::try_from(get_signed(&mut bytes)?).map_err(|_| CompactError::Damaged)?;
                    symbols.push(Symbol { sum, check, count });
                }
                Said::Sketch(symbols)
            }
            6 => Said::Larger(bytes.try_get_u32_le().map_err(short)?),
            7 => Said::Keep { id: bytes.try_get_u64_le().map_err(short)?, pairs: std::mem::take(&mut bytes) },
            8 => Said::Kept {
                id: bytes.try_get_u64_le().map_err(short)?,
                unix_millis: bytes.try_get_i64_le().map_err(short)?,
            },
            kind => return Err(CompactError::Unknown(kind)),
        };
        if bytes.has_remaining() { Err(CompactError::Damaged) } else { Ok(Self { from, said }) }
    }
}

impl Said {
    const fn kind(&self) -> u8 {
        match self {
            Self::Beats(_) => 1,
            Self::Ask(_) => 2,
            Self::Tell { .. } => 3,
            Self::Compare { .. } => 4,
            Self::Sketch(_) => 5,
            Self::Larger(_) => 6,
            Self::Keep { .. } => 7,
            Self::Kept { .. } => 8,
        }
    }
}

fn put_beats(out: &mut BytesMut, beats: &[Beat]) {
    let Some(first) = beats.first().map(|beat| beat.date) else { return };
    out.reserve(8 + BEAT_LEN * beats.len());
    out.put_i64_le(first);
    for Beat { print, date } in beats {
        out.put_u64_le(*print);
        put_signed(out, date.wrapping_sub(first));
    }
}

fn get_beats(bytes: &mut Bytes) -> Result<Vec<Beat>, CompactError> {
    if bytes.is_empty() {
        return Ok(Vec::new());
    }
    let first = bytes.try_get_i64_le().map_err(|_| CompactError::Truncated)?;
    let mut beats = Vec::with_capacity(bytes.len() / 9);
    while bytes.has_remaining() {
        let print = bytes.try_get_u64_le().map_err(|_| CompactError::Truncated)?;
        beats.push(Beat { print, date: first.wrapping_add(get_signed(bytes)?) });
    }
    Ok(beats)
}

/// Small numbers of either sign take one byte.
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn beats() -> impl Strategy<Value = Vec<Beat>> {
        proptest::collection::vec((any::<u64>(), any::<i64>()).prop_map(|(print, date)| Beat { print, date }), 0..20)
    }

    fn said() -> impl Strategy<Value = Said> {
        let bytes = || proptest::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from);
        let symbol =
            (any::<u64>(), any::<u32>(), any::<i32>()).prop_map(|(sum, check, count)| Symbol { sum, check, count });
        prop_oneof![
            beats().prop_map(Said::Beats),
            proptest::collection::vec(any::<u64>(), 0..20).prop_map(Said::Ask),
            (any::<bool>(), bytes()).prop_map(|(is_answer, pairs)| Said::Tell { is_answer, pairs }),
            (any::<u64>(), beats()).prop_map(|(sum, stale)| Said::Compare { sum, stale }),
            proptest::collection::vec(symbol, 0..20).prop_map(Said::Sketch),
            any::<u32>().prop_map(Said::Larger),
            (any::<u64>(), bytes()).prop_map(|(id, pairs)| Said::Keep { id, pairs }),
            (any::<u64>(), any::<i64>()).prop_map(|(id, unix_millis)| Said::Kept { id, unix_millis }),
        ]
    }

    proptest! {
        #[test]
        fn what_is_said_is_heard(said in said()) {
            let message = Compact { from: NodeName::from("n1"), said };
            prop_assert_eq!(Compact::decode(message.encode()), Ok(message));
        }

        #[test]
        fn hostile_bytes_are_refused_or_read(mut bytes in proptest::collection::vec(any::<u8>(), 0..80), kind in 0_u8..10) {
            for (at, byte) in [FIRST, kind, 1, b'n'].into_iter().enumerate() {
                if let Some(place) = bytes.get_mut(at) {
                    *place = byte;
                }
            }
            let _ = Compact::decode(bytes.into());
        }
    }

    #[test]
    fn a_heartbeat_takes_ten_bytes() {
        let beat =
            |at: u64| Beat { print: at.wrapping_mul(0x9e37_79b9_7f4a_7c15), date: 1_700_000_000 + at as i64 % 60 };
        let encoded = |beats| Compact { from: NodeName::from("n1"), said: Said::Beats(beats) }.encode();
        let (few, many) = (encoded((0..1).map(beat).collect()), encoded((0..101).map(beat).collect()));
        assert!(many.len() - few.len() <= 100 * BEAT_LEN, "{}", many.len());
        assert!(is_compact(&few));
    }
}
