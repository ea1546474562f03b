//! Process tags, which keep traffic for a member from reaching another process at its address.
//!
//! On the wire: `f4 ‖ 00 ‖ tag`, at the start of a packet or of a dialed stream, before any label. The tag has four
//! bytes, and its first bit is set, so it never starts like a message.
//!
//! In a packet, the other 31 bits are XORed with the CRC-32 of all that follows. A damaged packet then has a wrong tag, so
//! it needs no checksum layer. Without that saving, tags would add a fifth to the traffic of an idle cluster.
//!
//! To other programs, this is a label header of length zero. memberlist drops such traffic even while
//! they accept any label, and do not report it as another cluster's.
//!
//! A tag guards against accidents, so it is not authenticated. One encrypted packet can therefore go to several members.
//!
//! Source: memberlist v0.6.0, label.go, `RemoveLabelHeaderFromPacket` and `RemoveLabelHeaderFromStream`.

use std::fmt;

use bytes::Bytes;
use rand::{Rng, RngExt};

use crate::wire::kind;

/// The length of the header that carries a tag, in bytes.
pub const TAG_HEADER: usize = PREFIX.len() + TAG_LEN;

const PREFIX: [u8; 2] = [kind::LABEL, 0];
const TAG_LEN: usize = 4;

/// The bit that is set in the first byte of every tag.
const MARKER: u8 = 0x80;

/// A random number that identifies one process lifetime of a member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessTag([u8; TAG_LEN]);

impl ProcessTag {
    /// Generates the tag of a new process.
    #[must_use]
    pub fn random(rng: &mut impl Rng) -> Self {
        let mut bytes = rng.random::<u32>().to_be_bytes();
        bytes[0] |= MARKER;
        Self(bytes)
    }

    /// Returns the tag at the start of a stream request, if it has one.
    #[must_use]
    pub fn in_header(bytes: &[u8]) -> Option<Self> {
        Self::read(bytes.strip_prefix(&PREFIX)?.get(..TAG_LEN)?)
    }

    /// Decodes a tag. Returns `None` if `bytes` is not exactly one.
    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        let bytes: [u8; TAG_LEN] = bytes.try_into().ok()?;
        (bytes[0] & MARKER != 0).then_some(Self(bytes))
    }

    /// Mixes in the checksum of `body`. A second call removes it.
    fn mixed_with(self, body: &[u8]) -> Self {
        let mut checksum = crc32fast::hash(body).to_be_bytes();
        checksum[0] &= !MARKER;
        Self(std::array::from_fn(|index| self.0[index] ^ checksum[index]))
    }

    pub(crate) const fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Display for ProcessTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", u32::from_be_bytes(self.0))
    }
}

impl fmt::Debug for ProcessTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Restricts an encoded packet to the process with this tag. Without a tag, any process accepts it.
#[must_use]
pub fn tagged_packet(packet: Bytes, tag: Option<ProcessTag>) -> Bytes {
    let mixed = tag.map(|tag| tag.mixed_with(&packet));
    with_header(packet, mixed)
}

/// Like [`tagged_packet`], for a stream request.
#[must_use]
pub fn tagged_request(request: Bytes, tag: Option<ProcessTag>) -> Bytes {
    with_header(request, tag)
}

fn with_header(encoded: Bytes, tag: Option<ProcessTag>) -> Bytes {
    match tag {
        Some(tag) => [&PREFIX[..], tag.as_bytes(), &encoded[..]].concat().into(),
        None => encoded,
    }
}

/// Splits a packet into its tag, if it has one, and the rest.
pub(crate) fn split(packet: &Bytes) -> (Option<ProcessTag>, Bytes) {
    let Some(mixed) = ProcessTag::in_header(packet) else { return (None, packet.clone()) };
    let body = packet.slice(TAG_HEADER..);
    (Some(mixed.mixed_with(&body)), body)
}

/// Returns whether `bytes` is the start of a header with a tag, whose rest has not arrived.
pub(crate) fn is_incomplete(bytes: &[u8]) -> bool {
    let Some(rest) = bytes.strip_prefix(&PREFIX) else { return false };
    rest.len() < TAG_LEN && rest.first().is_none_or(|first| first & MARKER != 0)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;
    use crate::wire::layers::label;
    use crate::wire::{
        Key, Keyring, Label, MAX_LABEL, Message, PacketOptions, StreamDecoder, StreamMessage, StreamSide, WireError,
        decode_packet, encode_message, encode_packets, encode_request,
    };

    #[test]
    fn a_tag_fits_beside_any_label_and_key() {
        let mut rng = StdRng::seed_from_u64(1);
        let tag = Some(ProcessTag::random(&mut rng));
        let label = Label::new([7; MAX_LABEL]).unwrap();
        let keyring = Keyring::new([Key::new(&[1; 32]).unwrap()]).unwrap();
        let payload = Bytes::from_static(b"payload");
        for options in [PacketOptions::default(), PacketOptions { label, keyring, ..PacketOptions::default() }] {
            let message = Message::User(payload.clone());
            let bytes = encode_packets(&[encode_message(&message)], &options, true, &mut rng).remove(0);
            let packet = decode_packet(&tagged_packet(bytes, tag), &options).unwrap();
            assert_eq!((packet.tag, &packet.label, packet.messages), (tag, &options.label, vec![message]));

            let request = StreamMessage::User(payload.clone());
            let mut decoder = StreamDecoder::new(&options, StreamSide::Accepted);
            let mut decoded = None;
            for byte in tagged_request(encode_request(&request, &options, &mut rng), tag) {
                decoder.feed(&[byte]).unwrap();
                decoded = decoder.poll().unwrap();
            }
            assert_eq!((decoder.tag(), decoder.label(), decoded), (tag, &options.label, Some(request)));
        }
    }

    #[test]
    fn a_damaged_packet_loses_its_tag() {
        let tag = Some(ProcessTag::random(&mut StdRng::seed_from_u64(1)));
        let packet = tagged_packet(Bytes::from_static(b"\x08a user message"), tag);
        assert_eq!(split(&packet).0, tag);
        for bit in 0..8 * packet.len() {
            let mut damaged = packet.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_ne!(split(&damaged.into()).0, tag, "bit {bit}");
        }
    }

    #[test]
    fn a_decoder_that_knows_no_tags_sees_an_empty_label() {
        let tag = Some(ProcessTag::random(&mut StdRng::seed_from_u64(1)));
        let once = tagged_packet(Bytes::from_static(b"\x08x"), tag);
        assert_eq!(label::split(&once), Err(WireError::EmptyLabel));
        assert_eq!(decode_packet(&tagged_packet(once, tag), &PacketOptions::default()), Err(WireError::EmptyLabel));
    }
}
