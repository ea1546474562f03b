//! The frames that carry messages between nodes. This is a wire format.
//!
//! A frame is its length as a `u32`, a kind byte, and the fields of its [`Frame`] variant in order. Numbers are
//! big-endian. A name or label follows its length as a `u16`. A payload or text extends to the end of the frame.

/// The maximum size of an encoded message or reply, in bytes.
pub const MAX_MESSAGE: usize = 1 << 20;
/// The maximum size of a response, in bytes. It exceeds [`MAX_MESSAGE`], because a failure or a lost state can quote an
/// application's error of any length.
pub const MAX_RESPONSE: usize = 16 << 20;
/// The maximum length of a message's name, in bytes.
pub const MAX_NAME: usize = 255;
/// The maximum size of a trace context, in bytes.
pub const MAX_TRACE_CONTEXT: usize = 1024;
/// The bytes that a frame may have beyond its payload.
pub const MAX_HEADER: usize = 512;

const HELLO: u8 = 1;
const REQUEST: u8 = 2;
const REPLY: u8 = 3;
const FAILURE: u8 = 4;
const CLOSE: u8 = 5;

/// The byte after a greeting's label that announces a handshake with a gossip key.
const KEY_HANDSHAKE: u8 = 1;

/// The reason why a message failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MessageErrorKind {
    /// The message was not delivered by its deadline, because no owner was reachable or the owner was busy. An ask
    /// to an instance fails at once if the instance is unreachable or its actor is not running.
    Unavailable = 1,
    /// The owner has no handler for the message's name.
    UnknownMessage = 2,
    /// The sender could not encode the message, or the owner could not decode it.
    Encoding = 3,
    /// The encoded message exceeds 1 MiB.
    TooLarge = 4,
    /// A queue on the way to the handler is full, or the shard is overloaded and cannot answer the ask in time.
    Full = 5,
    /// The owner accepts no messages. It has registered no handler, or lacks the actor.
    Unsupported = 6,
    /// The connection was rejected because of a cluster label, a gossip key or a certificate.
    Refused = 7,
    /// The sending node has ended.
    Closed = 8,
    /// No reply arrived by the deadline. The message may have been handled.
    Timeout = 9,
    /// The connection or the handler ended before the reply. The message may have been handled.
    Interrupted = 10,
    /// The message was handled, but its reply exceeds 1 MiB or could not be encoded or decoded.
    BadReply = 11,
    /// The table has no shard with this number.
    UnknownShard = 12,
}

impl MessageErrorKind {
    /// Decodes a kind. A code from a later release leaves the outcome unknown.
    fn from_code(code: u8) -> Self {
        let known = [
            Self::Unavailable,
            Self::UnknownMessage,
            Self::Encoding,
            Self::TooLarge,
            Self::Full,
            Self::Unsupported,
            Self::Refused,
            Self::Closed,
            Self::Timeout,
            Self::BadReply,
        ];
        known.into_iter().find(|kind| *kind as u8 == code).unwrap_or(Self::Interrupted)
    }
}

/// The purpose of a request. A receiver responds to an unknown verb with [`MessageErrorKind::Unsupported`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verb(u8);

impl Verb {
    /// Handle the message, and reply with the result.
    pub const ASK: Self = Self(1);
    /// Queue the message, and reply at once.
    pub const TELL: Self = Self(2);
    /// Reply at once.
    pub const PING: Self = Self(5);
    /// Begin the [transfer](super::transfer) of a state.
    pub const OPEN_STATE: Self = Self(6);
    /// Reply with a chunk of that state.
    pub const READ_STATE: Self = Self(7);
    /// Free that state, because all chunks have arrived.
    pub const CONFIRM_STATE: Self = Self(8);
    /// Record whether a state was lost.
    pub const REPORT_STATE: Self = Self(9);
    /// Like `CONFIRM_STATE`, but keep a spare copy. Sent only to a node whose claim lends the state.
    pub const CONFIRM_LOAN: Self = Self(10);
    /// Use the payload as the trace context of the next request. Its id is 0, and it gets no response.
    pub const TRACE_CONTEXT: Self = Self(16);
}

/// A request to the owner of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request<'a> {
    /// The number that the response repeats. See [`RequestId`].
    pub id: u64,
    /// The purpose.
    pub verb: Verb,
    /// The shard, or the number of an instance's actor.
    pub shard: u32,
    /// The time left until the caller's deadline.
    pub timeout_ms: u32,
    /// The message's name, of at most [`MAX_NAME`] bytes.
    pub name: &'a [u8],
    /// The message, as CBOR.
    pub payload: &'a [u8],
}

/// The parts of a request's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestId {
    /// The highest byte: the number of nested handlers that wait for the request.
    pub depth: u8,
    /// The other bytes: the request's number on its connection.
    pub number: u64,
}

impl RequestId {
    const NUMBER_BITS: u32 = 56;

    /// Splits an id.
    #[must_use]
    pub const fn decode(id: u64) -> Self {
        Self { depth: (id >> Self::NUMBER_BITS) as u8, number: id % (1 << Self::NUMBER_BITS) }
    }

    /// Joins the parts.
    #[must_use]
    pub const fn encode(self) -> u64 {
        ((self.depth as u64) << Self::NUMBER_BITS) | self.number
    }
}

/// A frame that borrows from a connection's buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// The client's first frame, with its own cluster label. The number names the process that it wants: it is a
    /// participant's incarnation, or the digest of an instance's entry. The client sends requests only after the reply,
    /// whose id is 0. Unknown bytes after the label and in that reply are ignored, so that later releases can agree
    /// on extensions there.
    Hello(u64, &'a [u8]),
    /// A [`Hello`](Self::Hello) that continues with the byte 1 and the first message of a handshake with a gossip key.
    /// The reply has the second message, and all later frames are encrypted. A port without keys sends an empty reply.
    KeyedHello(u64, &'a [u8], &'a [u8]),
    /// A request.
    Request(Request<'a>),
    /// A request's id and its result.
    Reply(u64, &'a [u8]),
    /// A request's id, the reason for its failure, and an explanation in UTF-8.
    Failure(u64, MessageErrorKind, &'a [u8]),
    /// The server's last frame. Requests without a response were not handled and never will be.
    Close,
}

/// The reason why bytes are not a frame. The connection cannot continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame declares this length, which exceeds the limit.
    #[error("received a frame of {0} bytes, which exceeds the limit")]
    TooLarge(usize),
    /// The frame has an unknown kind, or is too short for its kind.
    #[error("received a malformed frame")]
    Malformed,
}

impl<'a> Frame<'a> {
    /// Returns the first frame in `bytes` and its size, or `None` if it is incomplete. Does not allocate.
    ///
    /// # Errors
    /// Returns [`FrameError`] if the frame is malformed, or longer than `max_payload` plus [`MAX_HEADER`].
    pub fn decode(mut bytes: &'a [u8], max_payload: usize) -> Result<Option<(Self, usize)>, FrameError> {
        let Some(length) = take(&mut bytes).map(|length| u32::from_be_bytes(length) as usize) else { return Ok(None) };
        if length > max_payload + MAX_HEADER {
            return Err(FrameError::TooLarge(length));
        }
        let Some(body) = bytes.get(..length) else { return Ok(None) };
        Ok(Some((Self::parse(body).ok_or(FrameError::Malformed)?, size_of::<u32>() + length)))
    }

    fn parse(mut body: &'a [u8]) -> Option<Self> {
        let [kind] = take(&mut body)?;
        if kind == CLOSE {
            return Some(Self::Close);
        }
        let id = u64::from_be_bytes(take(&mut body)?);
        match kind {
            HELLO => Some(match split_name(body)? {
                (label, [KEY_HANDSHAKE, handshake @ ..]) => Self::KeyedHello(id, label, handshake),
                (label, _) => Self::Hello(id, label),
            }),
            REPLY => Some(Self::Reply(id, body)),
            FAILURE => {
                body.split_first().map(|(code, text)| Self::Failure(id, MessageErrorKind::from_code(*code), text))
            }
            REQUEST => {
                let [verb] = take(&mut body)?;
                let [shard, timeout_ms] = [take(&mut body)?, take(&mut body)?].map(u32::from_be_bytes);
                let (name, payload) = split_name(body)?;
                Some(Self::Request(Request { id, verb: Verb(verb), shard, timeout_ms, name, payload }))
            }
            _ => None,
        }
    }

    /// Appends the frame to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut put = |fields: &[&[u8]]| {
            let length: usize = fields.iter().map(|field| field.len()).sum();
            out.extend_from_slice(&(length as u32).to_be_bytes());
            fields.iter().for_each(|field| out.extend_from_slice(field));
        };
        match *self {
            Self::Hello(incarnation, label) => {
                put(&[&[HELLO], &incarnation.to_be_bytes(), &(label.len() as u16).to_be_bytes(), label]);
            }
            Self::KeyedHello(incarnation, label, handshake) => {
                let length = (label.len() as u16).to_be_bytes();
                put(&[&[HELLO], &incarnation.to_be_bytes(), &length, label, &[KEY_HANDSHAKE], handshake]);
            }
            Self::Request(Request { id, verb, shard, timeout_ms, name, payload }) => put(&[
                &[REQUEST],
                &id.to_be_bytes(),
                &[verb.0],
                &shard.to_be_bytes(),
                &timeout_ms.to_be_bytes(),
                &(name.len() as u16).to_be_bytes(),
                name,
                payload,
            ]),
            Self::Reply(id, payload) => put(&[&[REPLY], &id.to_be_bytes(), payload]),
            Self::Failure(id, kind, text) => put(&[&[FAILURE], &id.to_be_bytes(), &[kind as u8], text]),
            Self::Close => put(&[&[CLOSE]]),
        }
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

fn split_name(mut bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = u16::from_be_bytes(take(&mut bytes)?);
    bytes.split_at_checked(length.into())
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::test_support::fuzz::message_frame;
    use crate::test_support::seeds::seeds;

    #[test]
    fn frames_survive_any_split_and_damaged_frames_never_panic() {
        for seed in seeds(0..2000) {
            let mut rng = StdRng::seed_from_u64(seed);
            let bytes: Vec<u8> = (0..rng.random_range(0..100)).map(|_| rng.random()).collect();
            let id = rng.random();
            let (name, payload) = bytes.split_at(rng.random_range(0..=bytes.len()));
            let verb = Verb(rng.random());
            let shard = rng.random();
            let timeout_ms = rng.random();
            let frame = [
                Frame::Hello(id, name),
                Frame::KeyedHello(id, name, payload),
                Frame::Request(Request { id, verb, shard, timeout_ms, name, payload }),
                Frame::Reply(id, payload),
                Frame::Failure(id, MessageErrorKind::from_code(rng.random_range(0..13)), payload),
                Frame::Close,
            ][seed as usize % 6];
            let mut stream = Vec::new();
            frame.encode(&mut stream);
            let size = stream.len();
            frame.encode(&mut stream);
            for end in 0..=stream.len() {
                assert_eq!(Frame::decode(&stream[..end], 0), Ok((end >= size).then_some((frame, size))), "seed {seed}");
            }
            for _ in 0..20 {
                let mut damaged = stream.clone();
                damaged[rng.random_range(0..size)] = rng.random::<u8>() >> rng.random_range(0..8_u32);
                message_frame(&damaged);
            }
        }
    }

    #[test]
    fn the_encoding_is_stable_and_an_oversized_frame_is_refused_by_its_length() {
        let request = Request { id: 7, verb: Verb::ASK, shard: 3, timeout_ms: 256, name: b"a", payload: &[0xf6] };
        let mut out = Vec::new();
        Frame::Request(request).encode(&mut out);
        assert_eq!(hex::encode(out), "00000016 02 0000000000000007 01 00000003 00000100 0001 61 f6".replace(' ', ""));
        let extended = b"\0\0\0\x0f\x01\0\0\0\0\0\0\0\x07\0\x01anew";
        assert_eq!(Frame::decode(extended, 0), Ok(Some((Frame::Hello(7, b"a"), 19))));
        assert_eq!(Frame::decode(&[0, 0, 2, 1], 1), Ok(None));
        assert_eq!(Frame::decode(&[0, 0, 2, 2], 1), Err(FrameError::TooLarge(514)));
        assert_eq!(Frame::decode(&[0, 0, 0, 1, REPLY], 1), Err(FrameError::Malformed));
    }
}
