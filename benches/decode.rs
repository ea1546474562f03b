//! Measures packet decoding: time and allocations. Run `cargo bench --bench decode`.
#![allow(clippy::unwrap_used)]

use std::hint::black_box;

use annulus_core::wire::message::{Alive, MemberState, Message, NodeName, PushNode, PushPull, WireIp};
use annulus_core::wire::{
    Compression, Key, Keyring, Label, PacketOptions, StreamDecoder, StreamMessage, StreamSide, VSN, decode_packet,
    encode_message, encode_packets, encode_reply,
};
use annulus_testkit::measure::table::Table;
use annulus_testkit::measure::timing;
use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::StdRng;

fn main() {
    let mut table = Table::new("decode", ["Input", "Time", "Allocations"]);
    let plain = PacketOptions::default();
    table.row("One alive message", decode(&packet(1, &plain), &plain));
    table.row("Ten alive messages", decode(&packet(10, &plain), &plain));
    let encrypted = packet(10, &keyed());
    table.row("Ten messages, with a cluster label and encryption", decode(&encrypted, &keyed()));
    for (name, compression) in [("LZW", Compression::Lzw), ("snappy", Compression::Snappy)] {
        let options = PacketOptions { compression, ..keyed() };
        let compressed = packet(10, &options);
        assert!(compressed.len() < encrypted.len(), "the packet is not compressed");
        table.row(
            format!("Ten messages, with a label, encryption and {name} compression"),
            decode(&compressed, &options),
        );
    }
    let other = PacketOptions { keyring: Keyring::new([Key::new(&[8; 32]).unwrap()]).unwrap(), ..keyed() };
    let reject = || decode_packet(black_box(&encrypted), black_box(&other)).unwrap_err();
    table.row("Ten messages, encrypted with an unknown key and therefore rejected", measure(reject));
    table.row("Full state (push/pull) of 1,000 members", push_pull(1000));
    table.print(&format!("Median (range) of {} batches", timing::SAMPLES));
}

/// Returns the time and the allocations of one call, as table cells.
fn measure<R>(call: impl Fn() -> R) -> [String; 2] {
    let time = timing::batches(|| (), |()| call()).time();
    [time, allocation_counter::measure(|| drop(black_box(call()))).count_total.to_string()]
}

fn addr(index: u32) -> WireIp {
    WireIp::from_slice(&[10, 0, (index >> 8) as u8, index as u8]).unwrap()
}

fn alive(index: u32) -> Message {
    Message::Alive(Alive {
        incarnation: 1 + index,
        node: NodeName::from(format!("ingester-{index}")),
        addr: addr(index),
        port: 7946,
        meta: Bytes::from_static(b"zone-a"),
        vsn: Some(VSN),
    })
}

fn keyed() -> PacketOptions {
    let keyring = Keyring::new([Key::new(&[7; 32]).unwrap()]).unwrap();
    PacketOptions { label: "prod.mimir".parse().unwrap(), keyring, ..PacketOptions::default() }
}

/// Builds a packet that describes `members` members.
fn packet(members: u32, options: &PacketOptions) -> Bytes {
    let parts: Vec<Bytes> = (0..members).map(|index| encode_message(&alive(index))).collect();
    encode_packets(&parts, options, true, &mut StdRng::seed_from_u64(1)).remove(0)
}

fn decode(packet: &Bytes, options: &PacketOptions) -> [String; 2] {
    measure(|| decode_packet(black_box(packet), black_box(options)).unwrap().messages.len())
}

/// Measures decoding the push/pull (full state exchange) of a cluster with `members` members.
fn push_pull(members: u32) -> [String; 2] {
    let nodes = (0..members).map(|index| PushNode {
        name: NodeName::from(format!("ingester-{index}")),
        addr: addr(index),
        port: 7946,
        meta: Bytes::from_static(b"zone-a"),
        incarnation: 1,
        state: Some(MemberState::Alive),
        vsn: Some(VSN),
    });
    let message = StreamMessage::PushPull(PushPull {
        join: false,
        label: None,
        nodes: nodes.collect(),
        user_state: vec![7; 10_000].into(),
    });
    let options = PacketOptions::default();
    let bytes = encode_reply(&message, &options, &Label::NONE, &mut StdRng::seed_from_u64(1));
    measure(|| {
        let mut decoder = StreamDecoder::new(&options, StreamSide::Dialed);
        decoder.feed(black_box(&bytes)).unwrap();
        decoder.poll().unwrap()
    })
}
