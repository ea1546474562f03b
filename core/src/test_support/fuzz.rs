//! The bodies of the fuzz targets, and the properties that must hold for any input.
//!
//! The targets in `fuzz/fuzz_targets/` only call these functions. `tests/wire/fuzz_corpus.rs` runs them on the seeds and on all
//! past findings. A violated property panics. See `tests/README.md` for how to run them.
//!
//! The targets use only the public API, because remote input cannot reach any other code.

mod announcements;

pub use self::announcements::OFFERED_UPDATE;

use std::sync::Arc;

use crate::clock::Now;
use crate::kv::gossip::Input;
use crate::kv::gossip::transfer::{Envelope, Transfers};
use crate::kv::{Codecs, GossipConfig, GossipStore, Value};
use crate::payload::{from_payload, to_payload};
use crate::ring::{Desc, Instance, RingCodec};
use crate::rows::decisions::saved::Saved;
use crate::rows::model::message::{Request, Response};
use crate::rows::model::view::View;
use crate::sharding::frame::{Frame, MAX_MESSAGE};
use crate::wire::NodeName;
use crate::wire::compact::Compact;
use crate::wire::grafana::{self, Connection, FrameDecoder};
use crate::wire::inspect::{self, Inspected, Inspection, Layer};
use crate::wire::{
    COMPOUND_MAX_PARTS, Compression, EncryptionVersion, Key, Keyring, Label, MAX_LABEL, Message, Packet, PacketOptions,
    Stage, StreamDecoder, StreamMessage, StreamSide, WireError, decode_packet, encode_message, encode_packets,
    encode_reply, encode_request,
};
use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::StdRng;

/// The documented limit on the bytes that all layers of one packet may produce: 512 KiB.
const PACKET_BYTES: usize = 512 << 10;

/// The lengths of the encryption keys, for the fuzz targets that use keys. Each key's bytes count up from 0, as in the
/// golden test data.
const KEYS: [u8; 3] = [16, 24, 32];

fn nonces() -> StdRng {
    StdRng::seed_from_u64(1)
}

fn keyring() -> Keyring {
    Keyring::new(KEYS.map(key)).expect("three keys")
}

fn key(len: u8) -> Key {
    Key::new(&(0..len).collect::<Vec<u8>>()).expect("a key")
}

/// Returns the packet options encoded by `choice`, the first byte of the fuzz input.
fn options(choice: u8) -> PacketOptions {
    PacketOptions {
        label: if choice & 1 == 0 { Label::NONE } else { Label::new("lab").expect("a label") },
        verify_label: choice & 2 == 0,
        keyring: if choice & 4 == 0 { Keyring::default() } else { keyring() },
        verify_incoming: choice & 8 == 0,
        encryption_version: if choice & 16 == 0 { EncryptionVersion::V1 } else { EncryptionVersion::V0 },
        compression: match choice >> 5 & 3 {
            0 | 1 => Compression::None,
            2 => Compression::Lzw,
            _ => Compression::Snappy,
        },
        ..PacketOptions::default()
    }
}

/// Fuzzes packet decoding with any combination of layers. The first byte selects the options, and the rest is the
/// packet.
pub fn packet(data: &[u8]) {
    let Some((choice, rest)) = data.split_first() else { return };
    let _ = check_packet(&Bytes::copy_from_slice(rest), &options(*choice));
}

/// Fuzzes stream decoding with any combination of layers. The first byte selects the options. The second selects the
/// side (accepted or dialed) and the chunk size.
pub fn stream(data: &[u8]) {
    let [choice, cut, rest @ ..] = data else { return };
    let side = if cut & 1 == 0 { StreamSide::Accepted } else { StreamSide::Dialed };
    let _ = check_stream(rest, &options(*choice), side, usize::from(cut >> 1));
}

/// Fuzzes the label header. The input is decoded both as a packet and as the start of a stream.
pub fn label(data: &[u8]) {
    let packet = Bytes::copy_from_slice(data);
    let any = PacketOptions { verify_label: false, ..PacketOptions::default() };
    let _ = check_packet(&packet, &any);
    let _ = check_stream(data, &any, StreamSide::Accepted, 1);
    let seen = inspect::packet(&packet, &any);
    let Some(Layer::Label(label)) = seen.layers.first() else {
        let whole = matches!(data, [0xf4, len, rest @ ..] if *len > 0 && rest.len() >= usize::from(*len));
        assert!(!whole, "a label was not seen");
        return;
    };
    assert_eq!(label.as_bytes(), &data[2..2 + usize::from(data[1])]);
    assert!(label.as_bytes().len() <= MAX_LABEL && !label.is_empty());
    assert!(label.to_string().bytes().all(|byte| (0x20..0x7f).contains(&byte)), "a label in a log is printable");
    let strict = |label: Label| PacketOptions { label, ..PacketOptions::default() };
    assert_eq!(decode_packet(&packet, &strict(label.clone())), decode_packet(&packet, &any));
    let longer = Label::new([label.as_bytes(), b"x"].concat()).unwrap_or(Label::NONE);
    for other in [Label::NONE, longer] {
        assert_eq!(decode_packet(&packet, &strict(other)), Err(WireError::WrongLabel { got: label.clone() }));
    }
}

/// Fuzzes encryption. The first byte selects the version, key and label. The rest is the plaintext.
pub fn encryption(data: &[u8]) {
    let Some((&choice, plain)) = data.split_first() else { return };
    let ours = options(choice & !0b0110_1010 | 4);
    let plain = Bytes::copy_from_slice(plain);
    // Input that was not encrypted with the key must not decrypt.
    let _ = check_packet(&plain, &ours);
    assert!(decode_packet(&plain, &ours).is_err(), "a forgery was accepted");
    assert!(
        decode_stream(&plain, &PacketOptions { label: Label::NONE, ..ours.clone() }, StreamSide::Dialed, 0).is_err()
    );
    // An encrypted packet decodes to the same messages as its plaintext.
    let theirs = match choice & 128 {
        0 => ours.clone(),
        _ => PacketOptions { keyring: Keyring::new([key(KEYS[2])]).expect("one key"), ..ours.clone() },
    };
    let sealed = encode_packets(std::slice::from_ref(&plain), &theirs, false, &mut nonces()).remove(0);
    let _ = check_packet(&sealed, &ours);
    let clear = decode_packet(&plain, &PacketOptions::default());
    if plain.first() != Some(&0xf4) {
        let clear = clear.map(|packet| Packet { label: ours.label.clone(), ..packet });
        assert_eq!(decode_packet(&sealed, &ours), clear);
    }
    // The version byte is not authenticated, so a swapped version is accepted only if the padding is valid.
    let mut swapped = sealed.to_vec();
    swapped[ours.label.header_len()] ^= 1;
    let _ = check_packet(&swapped.into(), &ours);
    // A cluster with another key cannot decode the packet.
    let other = PacketOptions { keyring: Keyring::new([Key::new(&[7; 24]).expect("a key")]).expect("one key"), ..ours };
    assert_eq!(decode_packet(&sealed, &other), Err(WireError::NotDecrypted));
}

/// Fuzzes compression. The first byte selects the algorithm. The rest is used both as data to decompress and as data to
/// compress.
pub fn compression(data: &[u8]) {
    let Some((&algorithm, rest)) = data.split_first() else { return };
    let message = [&[9, 0x82, 0xa4][..], b"Algo", &[algorithm & 3, 0xa3], b"Buf", &raw(rest), rest].concat();
    let _ = check_packet(&Bytes::from(message.clone()), &PacketOptions::default());
    let _ = check_stream(&message, &PacketOptions::default(), StreamSide::Dialed, 0);
    let compression = if algorithm & 1 == 0 { Compression::Lzw } else { Compression::Snappy };
    let options = PacketOptions { compression, ..PacketOptions::default() };
    let user = Message::User(Bytes::copy_from_slice(rest));
    let sent = encode_packets(&[encode_message(&user)], &options, false, &mut nonces()).remove(0);
    assert_eq!(decode_packet(&sent, &PacketOptions::default()).expect("our own").messages, [user]);
}

/// A compound message. The input is used both as the data after the type byte and as a list of payload lengths.
pub fn compound(data: &[u8]) {
    let bytes = Bytes::from([&[7], data].concat());
    let decoded = check_packet(&bytes, &PacketOptions::default());
    if let Ok(packet) = decoded {
        let lost = packet.refused.iter().map(|error| match error {
            WireError::CompoundTruncated { lost } => *lost,
            _ => 1,
        });
        assert_eq!(packet.messages.len() + lost.sum::<usize>(), usize::from(data[0]));
    }
    // Build payloads with lengths taken from the input.
    let mut payloads = Vec::new();
    let mut rest = &data[..data.len().min(PACKET_BYTES / 2)];
    while let [len, tail @ ..] = rest {
        let (payload, tail) = tail.split_at(usize::from(*len).min(tail.len()));
        payloads.push(Message::User(Bytes::copy_from_slice(payload)));
        rest = tail;
    }
    let parts: Vec<Bytes> = payloads.iter().map(encode_message).collect();
    let packets = encode_packets(&parts, &PacketOptions::default(), true, &mut nonces());
    assert_eq!(packets.len(), parts.len().div_ceil(COMPOUND_MAX_PARTS));
    let heard =
        packets.iter().flat_map(|packet| decode_packet(packet, &PacketOptions::default()).expect("our own").messages);
    assert!(heard.eq(payloads));
}

/// Fuzzes the msgpack body of each message type. The first byte selects the type.
pub fn body(data: &[u8]) {
    let Some((&kind, body)) = data.split_first() else { return };
    let bytes = [&[kind & 15], body].concat();
    let _ = check_packet(&Bytes::from(bytes.clone()), &PacketOptions::default());
    let _ = check_stream(&bytes, &PacketOptions::default(), StreamSide::Dialed, 0);
}

/// Fuzzes push/pull decoding. The first byte selects the chunk size, and the rest is the data after the type byte.
pub fn push_pull(data: &[u8]) {
    let Some((&cut, rest)) = data.split_first() else { return };
    let bytes = [&[6], rest].concat();
    let decoded = check_stream(&bytes, &PacketOptions::default(), StreamSide::Dialed, usize::from(cut));
    if let Ok(StreamMessage::PushPull(push_pull)) = decoded {
        assert!(push_pull.nodes.len() + push_pull.user_state.len() <= rest.len(), "more than arrived");
    }
}

/// Fuzzes the framing of dskit's TCP transport. The first byte selects the chunk size.
pub fn grafana_frame(data: &[u8]) {
    let Some((&cut, bytes)) = data.split_first() else { return };
    const MAX: usize = 4 << 10;
    let decode = |size: usize| {
        let mut decoder = FrameDecoder::new(MAX);
        for piece in bytes.chunks(size.max(1)) {
            decoder.feed(piece)?;
        }
        decoder.finish()
    };
    let frame = decode(usize::MAX);
    let cut = decode(usize::from(cut));
    // Chunked input hits the size limit early, so the reported length may differ.
    assert!(frame == cut || matches!((&frame, &cut), (Err(WireError::TooLong { .. }), Err(WireError::TooLong { .. }))));
    let options = PacketOptions { verify_label: false, ..PacketOptions::default() };
    check_inspection(&inspect::grafana(bytes, &options), bytes.len());
    if let Ok(frame) = frame {
        assert!(frame.packet.len() + frame.from.len() + 18 == bytes.len() && frame.packet.len() <= MAX);
        assert_eq!(grafana::encode_packet(&frame.from, &frame.packet).expect("short enough"), bytes);
        let _ = check_packet(&frame.packet, &options);
    } else if let Some(Ok(Connection::Stream)) = bytes.first().copied().map(Connection::by) {
        let _ = check_stream(&bytes[1..], &options, StreamSide::Accepted, 0);
    }
    // With a correct digest, the packet must be accepted.
    if let [1, len, rest @ ..] = bytes
        && let Some((from, packet)) = rest.split_at_checked(usize::from(*len))
        && let Ok(from) = std::str::from_utf8(from)
        && !from.chars().any(char::is_control)
        && (1..=MAX).contains(&packet.len())
    {
        let sent = grafana::encode_packet(from, packet).expect("short enough");
        let mut decoder = FrameDecoder::new(MAX);
        decoder.feed(&sent).expect("not too long");
        assert_eq!(decoder.finish().expect("our own").packet, packet);
        let _ = check_packet(&Bytes::copy_from_slice(packet), &options);
    }
}

/// Returns the msgpack header for a raw string with the length of `bytes`.
fn raw(bytes: &[u8]) -> Vec<u8> {
    [&[0xdb][..], &(bytes.len() as u32).to_be_bytes()].concat()
}

/// Checks that decoding is deterministic, survives a round trip, respects the size limit and agrees with the inspector.
fn check_packet(bytes: &Bytes, options: &PacketOptions) -> Result<crate::wire::Packet, WireError> {
    let decoded = decode_packet(bytes, options);
    let seen = inspect::packet(bytes, options);
    check_inspection(&seen, bytes.len());
    match &decoded {
        Ok(packet) => {
            let payloads = packet.messages.iter().map(|message| match message {
                Message::User(payload) => payload.len(),
                Message::Ack(ack) => ack.payload.len(),
                Message::Alive(alive) => alive.meta.len(),
                _ => 0,
            });
            assert!(payloads.sum::<usize>() <= PACKET_BYTES + bytes.len(), "more than a packet may make");
            let inspected: Vec<Inspected> = packet.messages.iter().cloned().map(Inspected::Packet).collect();
            // The two may differ in one case: the inspector guesses that an empty ping is an encrypted packet, and the
            // decoder does not.
            let guess = seen.error.as_ref().is_some_and(|stop| stop.stage == Stage::Encryption);
            let agree = inspected == seen.messages && seen.is_ok() == packet.refused.is_empty();
            assert!(agree || guess && packet.messages.len() == 1, "the explanation differs");
            if packet.messages.iter().map(encode_message).all(|message| message.len() <= PACKET_BYTES / 255) {
                let parts: Vec<Bytes> = packet.messages.iter().map(encode_message).collect();
                let again = encode_packets(&parts, options, true, &mut nonces());
                let heard = again.iter().flat_map(|packet| decode_packet(packet, options).expect("our own").messages);
                assert!(heard.eq(packet.messages.iter().cloned()), "a round trip changes it");
            }
        }
        Err(error) => {
            let stop = seen.error.expect("refused, and the explanation says it is in order");
            // The errors may differ, because the inspector guesses that an undecodable packet is encrypted and the
            // decoder does not.
            assert!(stop.error == *error || stop.error == WireError::NoKey || *error == WireError::NotDecrypted);
        }
    }
    decoded
}

/// Checks the properties of `check_packet` for a stream, with any chunk size.
fn check_stream(
    bytes: &[u8],
    options: &PacketOptions,
    side: StreamSide,
    piece: usize,
) -> Result<StreamMessage, WireError> {
    let decoded = decode_stream(bytes, options, side, 0);
    let cut = decode_stream(bytes, options, side, piece);
    assert!(decoded == cut, "in pieces of {piece}: {cut:?}, at once: {decoded:?}");
    let seen = inspect::stream(bytes, options, side);
    check_inspection(&seen, bytes.len());
    match &decoded {
        Ok(message) => {
            assert_eq!(seen.messages, [Inspected::Stream(message.clone())]);
            let mut again = match side {
                StreamSide::Accepted => encode_request(message, options, &mut nonces()),
                StreamSide::Dialed => encode_reply(message, options, &options.label, &mut nonces()),
            };
            let heard = decode_stream(&again, options, side, 0);
            assert!(heard.as_ref() == Ok(message), "a round trip changes it");
            again.truncate(again.len() - 1);
            assert!(decode_stream(&again, options, side, 0).is_err(), "cut, and still in order");
        }
        Err(error) => {
            let stop = seen.error.expect("refused, and the explanation says it is in order");
            assert_eq!(stop.error, *error);
        }
    }
    decoded
}

fn decode_stream(
    bytes: &[u8],
    options: &PacketOptions,
    side: StreamSide,
    piece: usize,
) -> Result<StreamMessage, WireError> {
    let mut decoder = StreamDecoder::new(options, side);
    let mut message = None;
    // A chunk size of 0 means a single chunk.
    for piece in bytes.chunks(if piece == 0 { usize::MAX } else { piece }) {
        decoder.feed(piece)?;
        message = message.or(decoder.poll()?);
    }
    decoder.finish()?;
    message.ok_or(WireError::Truncated)
}

/// Checks that an inspection's offsets lie within the input or a decoded layer, and that its JSON has no control
/// characters.
fn check_inspection(seen: &Inspection, len: usize) {
    let inside = seen.layers.iter().map(|layer| match layer {
        Layer::Encryption { plain, .. } | Layer::Compression { plain, .. } => *plain,
        _ => 0,
    });
    let most = inside.max().unwrap_or(0).max(len);
    if let Some(stop) = &seen.error {
        assert!(stop.offset <= most, "{stop:?} points beyond {most} bytes");
        assert!(!stop.reason.is_empty());
    }
    for layer in &seen.layers {
        if let Layer::Compound { parts, .. } = layer {
            assert!(parts.iter().all(|part| part.offset + part.len <= most));
        }
    }
    let json = seen.to_json();
    assert_eq!(json["ok"], seen.is_ok());
    assert_eq!(json["error"].is_null(), seen.is_ok());
}

/// Fuzzes the compact encoding. Decoded messages must survive a round trip, and both cores must handle any input.
pub fn compact(data: &[u8]) {
    let bytes = Bytes::copy_from_slice(data);
    if let Ok(message) = Compact::decode(bytes.clone()) {
        assert_eq!(Compact::decode(message.encode()), Ok(message));
    }
    announcements::deliver(&bytes);
    let codecs = Arc::new(Codecs::default());
    codecs.register_key("ring", Arc::new(RingCodec));
    let config = GossipConfig { node: Some(NodeName::from("me")), ..GossipConfig::default() };
    let mut store = GossipStore::new(config, codecs);
    let now = Now::read();
    let instance = Instance { timestamp: now.unix_secs(), tokens: [7].into(), ..Instance::default() };
    let ring = Desc { instances: [("a".into(), instance)].into(), ..Desc::default() };
    let _ = store.join(now, "ring", &Value::new(ring));
    if let Ok(request) = Envelope::decode(bytes.clone()) {
        Transfers::new(now, "me".into(), &store, false).respond(now, &mut store, &request.header);
    }
    store.handle(now, Input::UserMessage(bytes));
    let mut said = 0;
    while let Some(output) = store.poll_output() {
        said += 1;
        assert!(said < 1000, "one message leads to many: {output:?}");
    }
}

/// Decodes a stream of message frames. A frame needs all of its bytes, and is the same after encoding it again.
pub fn message_frame(mut data: &[u8]) {
    while let Ok(Some((frame, size))) = Frame::decode(data, MAX_MESSAGE) {
        assert_eq!(Frame::decode(&data[..size - 1], MAX_MESSAGE), Ok(None));
        let mut again = Vec::new();
        frame.encode(&mut again);
        assert_eq!(Frame::decode(&again, MAX_MESSAGE), Ok(Some((frame, again.len()))));
        if let Frame::Request(request) = frame {
            let _ = from_payload::<serde_json::Value>(request.payload);
        }
        data = &data[size..];
    }
}

/// Decodes a message, a record or a saved state of replicated rows. A message is the same after encoding it again. A
/// valid record gives no key more replicas than its factor, and no request succeeds without replies.
pub fn rows_message(data: &[u8]) {
    if let Ok(request) = from_payload::<Request>(data) {
        assert_eq!(to_payload(&request).and_then(|again| from_payload(&again)), Ok(request));
    }
    if let Ok(response) = from_payload::<Response>(data) {
        assert_eq!(to_payload(&response).and_then(|again| from_payload(&again)), Ok(response));
    }
    let record = Saved::decode(data).ok().and_then(|saved| saved.record).or_else(|| from_payload(data).ok());
    let Some(view) = record.and_then(|record| View::new(record).ok()) else { return };
    let ring_key = crc32fast::hash(data);
    for (shard, layout) in view.shards("shop").both().zip(view.record.layouts()) {
        assert!(shard.replicas(ring_key).len() <= layout.replication.factor);
        assert!(!shard.need_for_key(ring_key).is_met(|_| false));
        assert!(!shard.need_for_all_keys().is_met(|_| false));
    }
}
