//! Random messages must survive a round trip, and random bytes must not cause a panic.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::wire::tests::layers::any_options as options;

fn name() -> impl Strategy<Value = NodeName> {
    prop_oneof!["[a-z0-9.-]{0,40}", "\\PC{0,20}"].prop_map(NodeName::from)
}

fn address() -> impl Strategy<Value = WireIp> {
    prop_oneof![Just(Vec::new()), vec(any::<u8>(), 4), vec(any::<u8>(), 16)].prop_map(|raw| ip(&raw))
}

fn bytes(max: usize) -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..=max).prop_map(Bytes::from)
}

/// Generates an optional source that is not all zeros, because an all-zero source means none.
fn source() -> impl Strategy<Value = Option<Source>> {
    proptest::option::of((address(), 1u16.., name()).prop_map(|(addr, port, node)| Source { addr, port, node }))
}

fn ping() -> impl Strategy<Value = Ping> {
    (any::<u32>(), name(), source()).prop_map(|(seq_no, node, source)| Ping { seq_no, node, source })
}

fn ack() -> impl Strategy<Value = Ack> {
    (any::<u32>(), bytes(300)).prop_map(|(seq_no, payload)| Ack { seq_no, payload })
}

/// Generates messages whose encoding marks its own end. These are all kinds except user messages.
fn protocol_message() -> impl Strategy<Value = Message> {
    let accused = || (any::<u32>(), name(), name());
    prop_oneof![
        ping().prop_map(Message::Ping),
        (any::<u32>(), address(), any::<u16>(), name(), any::<bool>(), source()).prop_map(
            |(seq_no, target, port, node, nack, source)| Message::IndirectPing(IndirectPing {
                seq_no,
                target,
                port,
                node,
                nack,
                source
            })
        ),
        ack().prop_map(Message::Ack),
        any::<u32>().prop_map(|seq_no| Message::Nack(Nack { seq_no })),
        accused().prop_map(|(incarnation, node, from)| Message::Suspect(Suspect { incarnation, node, from })),
        accused().prop_map(|(incarnation, node, from)| Message::Dead(Dead { incarnation, node, from })),
        (any::<u32>(), name(), address(), any::<u16>(), bytes(512), any::<Option<Vsn>>()).prop_map(
            |(incarnation, node, addr, port, meta, vsn)| Message::Alive(Alive {
                incarnation,
                node,
                addr,
                port,
                meta,
                vsn
            })
        ),
    ]
}

fn message() -> impl Strategy<Value = Message> {
    prop_oneof![4 => protocol_message(), 1 => bytes(2_000).prop_map(Message::User)]
}

fn push_node() -> impl Strategy<Value = PushNode> {
    use MemberState::{Alive, Dead, Left, Suspect};
    let state = proptest::sample::select(vec![None, Some(Alive), Some(Suspect), Some(Dead), Some(Left)]);
    (name(), address(), any::<u16>(), bytes(512), any::<u32>(), state, any::<Option<Vsn>>()).prop_map(
        |(name, addr, port, meta, incarnation, state, vsn)| PushNode {
            name,
            addr,
            port,
            meta,
            incarnation,
            state,
            vsn,
        },
    )
}

fn stream_message() -> impl Strategy<Value = StreamMessage> {
    prop_oneof![
        ping().prop_map(StreamMessage::Ping),
        ack().prop_map(StreamMessage::Ack),
        bytes(2_000).prop_map(StreamMessage::User),
        "\\PC{0,100}".prop_map(StreamMessage::Error),
        (
            any::<bool>(),
            proptest::option::of(options().prop_map(|options| options.label)),
            vec(push_node(), 0..20),
            bytes(2_000)
        )
            .prop_map(|(join, label, nodes, user_state)| StreamMessage::PushPull(PushPull {
                join,
                label,
                nodes,
                user_state
            })),
    ]
}

/// Feeds a stream to the decoder in chunks of `piece` bytes, and returns the message or the error.
pub(super) fn decode_stream(
    bytes: &[u8],
    piece: usize,
    options: &PacketOptions,
    side: StreamSide,
) -> Result<StreamMessage, WireError> {
    let mut decoder = StreamDecoder::new(options, side);
    let mut message = None;
    for piece in bytes.chunks(piece.max(1)) {
        decoder.feed(piece)?;
        message = message.or(decoder.poll()?);
    }
    decoder.finish()?;
    message.ok_or(WireError::Empty)
}

/// Checks that decoding `bytes` does not panic, and that every accepted message survives being encoded and decoded
/// again.
fn survives(bytes: &Bytes) {
    for options in [plain(), labelled("lab"), PacketOptions { verify_label: false, ..plain() }] {
        if let Ok(packet) = decode_packet(bytes, &options) {
            for message in packet.messages {
                let again = decode_packet(&encode_message(&message), &plain()).unwrap();
                assert_eq!(again.messages, [message]);
            }
        }
        for side in [StreamSide::Accepted, StreamSide::Dialed] {
            let at_once = decode_stream(bytes, usize::MAX, &options, side);
            assert_eq!(at_once.as_ref().ok(), decode_stream(bytes, 3, &options, side).as_ref().ok());
            if let Ok(message) = at_once {
                let again = decode_stream(&encode_reply(&message, &plain()), 1, &plain(), StreamSide::Dialed);
                assert_eq!(again, Ok(message));
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn packet_messages_round_trip(messages in vec(message(), 1..300), options in options(), crc: bool) {
        let parts: Vec<Bytes> = messages.iter().map(encode_message).collect();
        let mut heard = Vec::new();
        for packet in encode_packets(&parts, &options, crc) {
            let packet = decode_packet(&packet, &options).unwrap();
            prop_assert_eq!(packet.refused, []);
            heard.extend(packet.messages);
        }
        prop_assert_eq!(heard, messages);
    }

    #[test]
    fn stream_messages_round_trip(message in stream_message(), options in options(), piece in 1..500usize) {
        let dialed = encode_request(&message, &options, &mut StdRng::seed_from_u64(1));
        let heard = decode_stream(&dialed, piece, &options, StreamSide::Accepted);
        prop_assert_eq!(heard.as_ref(), Ok(&message));
        let answered = encode_reply(&message, &options);
        prop_assert_eq!(decode_stream(&answered, piece, &options, StreamSide::Dialed), Ok(message));
    }

    #[test]
    fn truncated_packet_never_decodes_cleanly(messages in vec(protocol_message(), 1..5), options in options(), crc: bool) {
        let parts: Vec<Bytes> = messages.iter().map(encode_message).collect();
        let packet = encode_packets(&parts, &options, crc).remove(0);
        for len in 0..packet.len() {
            let decoded = decode_packet(&packet.slice(..len), &options);
            prop_assert!(decoded.is_err() || decoded.is_ok_and(|packet| !packet.refused.is_empty()), "{}", len);
        }
    }

    #[test]
    fn truncated_stream_never_decodes(message in stream_message()) {
        let stream = encode_reply(&message, &plain());
        for len in 1..stream.len() {
            let decoded = decode_stream(&stream[..len], usize::MAX, &plain(), StreamSide::Dialed);
            prop_assert_eq!(decoded, Err(WireError::Truncated));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 768, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_bytes_never_panic(kind in prop_oneof![0..=13u8, Just(244), any::<u8>()], rest in vec(any::<u8>(), 0..200)) {
        survives(&[&[kind], &rest[..]].concat().into());
    }

    #[test]
    fn random_msgpack_never_panics(
        kind in 0..=13u8,
        rest in vec(prop_oneof![0x80..=0x9fu8, 0xa0..=0xa8u8, 0xc0..=0xdfu8, 0x00..=0x05u8, any::<u8>()], 0..100),
    ) {
        survives(&[&[kind], &rest[..]].concat().into());
    }

    #[test]
    fn corrupted_packets_never_panic(
        at in 0..GOLDEN.len() + 1,
        damage in vec((any::<proptest::sample::Index>(), any::<u8>()), 1..4),
        cut in any::<proptest::sample::Index>(),
    ) {
        let hex = GOLDEN.get(at).map_or(COMPOUND, |(_, hex)| hex);
        let mut bytes = unhex(hex).to_vec();
        for (at, value) in damage {
            let at = at.index(bytes.len());
            bytes[at] = value;
        }
        survives(&bytes.clone().into());
        bytes.truncate(cut.index(bytes.len() + 1));
        survives(&bytes.into());
    }

    #[test]
    fn corrupted_streams_never_panic(
        message in stream_message(),
        damage in vec((any::<proptest::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut bytes = encode_reply(&message, &plain()).to_vec();
        for (at, value) in damage {
            let at = at.index(bytes.len());
            bytes[at] = value;
        }
        survives(&bytes.into());
    }
}
