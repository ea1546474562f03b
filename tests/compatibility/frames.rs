//! Checks the messages that only Annulus nodes exchange: actor messages, shard states, compact gossip, process
//! tags and metadata.
//!
//! Each fact is a sample's name and bytes. Every sample must decode from the bytes that it encodes to, so unchanged
//! bytes show that the release and the current code understand each other.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::clock::Now;
use annulus_core::kv::gossip::{GossipConfig, GossipStore, Input, Output};
use annulus_core::kv::pair::KeyValuePair;
use annulus_core::kv::{Codecs, LwwMap, Value};
use annulus_core::payload::{from_payload, to_payload};
use annulus_core::sharding::frame::{Frame, MAX_MESSAGE, MessageErrorKind, Request, RequestId, Verb};
use annulus_core::sharding::transfer::{Manifest, Position, Query, Receipt};
use annulus_core::swim::{Durable, Mirroring, RemovalWindow, Trailer};
use annulus_core::wire::compact::{
    Announcement, Beat, Compact, CompactMessage, CrashMessage, Outbound, Process, Symbol, update_id,
};
use annulus_core::wire::{ProcessTag, tagged_packet, tagged_request};
use annulus_testkit::checks::releases::{Facts, assert_samples_unchanged, recording, released};
use bytes::{Buf as _, Bytes};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A number whose bytes all differ, which reveals a change of the byte order.
const ID: u64 = 0x0102_0304_0506_0708;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Message {
    Reset,
    Add(i64),
    Register { name: String, address: IpAddr, weight: Option<f64> },
}

#[test]
fn released_frames_of_actor_messages_keep_their_bytes() {
    let register = Message::Register { name: "grüß".to_owned(), address: [192, 0, 2, 1].into(), weight: Some(0.5) };
    let messages = vec![Message::Reset, Message::Add(-300), register];
    let payload = &to_payload(&messages).unwrap();
    assert_eq!(from_payload(payload), Ok(messages));

    let request = |verb| Frame::Request(Request { id: ID, verb, shard: 3, timeout_ms: 5000, name: b"batch", payload });
    let failure = |kind| Frame::Failure(ID, kind, b"reason");
    let samples = [
        ("hello", Frame::Hello(ID, b"label")),
        ("keyed-hello", Frame::KeyedHello(ID, b"label", b"handshake")),
        ("ask", request(Verb::ASK)),
        ("tell", request(Verb::TELL)),
        ("nested-reply", Frame::Reply(RequestId { depth: 2, number: 9 }.encode(), payload)),
        ("ping", request(Verb::PING)),
        ("open-state", request(Verb::OPEN_STATE)),
        ("read-state", request(Verb::READ_STATE)),
        ("confirm-state", request(Verb::CONFIRM_STATE)),
        ("report-state", request(Verb::REPORT_STATE)),
        ("confirm-loan", request(Verb::CONFIRM_LOAN)),
        ("trace-context", request(Verb::TRACE_CONTEXT)),
        ("reply", Frame::Reply(ID, payload)),
        ("failure-unavailable", failure(MessageErrorKind::Unavailable)),
        ("failure-unknown-message", failure(MessageErrorKind::UnknownMessage)),
        ("failure-encoding", failure(MessageErrorKind::Encoding)),
        ("failure-too-large", failure(MessageErrorKind::TooLarge)),
        ("failure-full", failure(MessageErrorKind::Full)),
        ("failure-unsupported", failure(MessageErrorKind::Unsupported)),
        ("failure-refused", failure(MessageErrorKind::Refused)),
        ("failure-closed", failure(MessageErrorKind::Closed)),
        ("failure-timeout", failure(MessageErrorKind::Timeout)),
        ("failure-interrupted", failure(MessageErrorKind::Interrupted)),
        ("failure-bad-reply", failure(MessageErrorKind::BadReply)),
        ("close", Frame::Close),
    ];

    let mut facts = Facts::new();
    for (name, frame) in samples {
        let mut bytes = Vec::new();
        frame.encode(&mut bytes);
        assert_eq!(Frame::decode(&bytes, MAX_MESSAGE), Ok(Some((frame, bytes.len()))));
        facts.insert(format!("{name} {}", hex::encode(bytes)));
    }
    assert_samples_unchanged("actor-frames", &facts);
}

fn tag() -> Option<ProcessTag> {
    ProcessTag::in_header(b"\xf4\x00\x81\x02\x03\x04")
}

#[test]
fn released_process_tags_keep_their_bytes() {
    let packet = tagged_packet(Bytes::from_static(b"packet"), tag());
    let request = tagged_request(Bytes::from_static(b"request"), tag());
    assert_eq!(ProcessTag::in_header(&request), tag());
    let facts = [format!("packet {}", hex::encode(packet)), format!("request {}", hex::encode(request))];
    assert_samples_unchanged("process-tags", &facts.into());
}

#[test]
fn released_compact_messages_keep_their_bytes() {
    let beats = || [0, -3, 400].map(|offset| Beat { digest: ID, timestamp: 1_700_000_000 + offset }).to_vec();
    let pairs = || Bytes::from_static(b"pairs");
    let process = || Process { name: "node-2".into(), incarnation: 0x0102_0304, tag: tag() };
    let samples = [
        ("beats", CompactMessage::Beats(beats())),
        ("request", CompactMessage::Request(vec![ID, 1])),
        ("entries", CompactMessage::Entries { is_response: false, pairs: pairs() }),
        ("entries-response", CompactMessage::Entries { is_response: true, pairs: pairs() }),
        ("compare", CompactMessage::Compare { sum: ID, stale: beats() }),
        ("sketch", CompactMessage::Sketch(vec![Symbol { sum: ID, check: 0x0a0b_0c0d, count: -200 }])),
        ("request-sketch", CompactMessage::RequestSketch(256)),
        ("store", CompactMessage::Store { id: ID, pairs: pairs() }),
        ("save", CompactMessage::Save { id: ID, pairs: pairs() }),
        ("stored", CompactMessage::Stored { id: ID, unix_millis: 1_700_000_000_123 }),
        ("announce", CompactMessage::Announce(vec![Announcement { id: update_id(b"update"), size: 0x0a0b_0c0d }])),
        ("fetch", CompactMessage::Fetch(vec![ID, 1])),
        ("updates", CompactMessage::Updates(vec![pairs(), pairs()])),
        ("reconcile", CompactMessage::Reconcile(Bytes::from_static(b"step"))),
        ("watch", CompactMessage::Crash(CrashMessage::Watch)),
        ("check-port", CompactMessage::Crash(CrashMessage::CheckPort { seq_no: 0x0a0b_0c0d, process: process() })),
        ("port-checked", CompactMessage::Crash(CrashMessage::PortChecked { seq_no: 0x0a0b_0c0d, is_refused: true })),
        ("crashed", CompactMessage::Crash(CrashMessage::Crashed(process()))),
    ];

    let mut facts = Facts::new();
    for (name, body) in samples {
        let message = Compact { from: "node-1".into(), body };
        let bytes = message.encode();
        facts.insert(format!("{name} {}", hex::encode(&bytes)));
        assert_eq!(Compact::decode(bytes), Ok(message));
    }
    assert_samples_unchanged("compact-gossip", &facts);
}

#[test]
fn released_metadata_keeps_its_bytes() {
    let mut removals = RemovalWindow::new(1_700_000_000);
    removals.central_primary = true;
    removals.delete_horizon = 1_600_000_000;
    let mut failed_disk = Durable::new("node-1");
    failed_disk.holds_expiry = false;
    failed_disk.has_failed = true;

    let member = || Trailer { own_types: true, ..Trailer::default() };
    let samples = [
        ("api", Trailer { api: Some(":8080".to_owned()), ..member() }),
        ("tag", Trailer { tag: tag(), ..member() }),
        ("compact", Trailer { compact: true, ..member() }),
        ("pages", Trailer { pages: true, ..member() }),
        ("observer", Trailer { observer: true, ..member() }),
        ("mirroring", Trailer { mirroring: Some(Mirroring::On), ..member() }),
        ("gossip-only", Trailer { mirroring: Some(Mirroring::GossipOnly), ..member() }),
        ("removals", Trailer { removals: Some(removals), ..member() }),
        ("new-disk", Trailer { durable: Some(Durable::new("node-1")), ..member() }),
        ("failed-disk", Trailer { durable: Some(failed_disk), ..member() }),
        ("may-lack-values", Trailer { may_lack_values: true, ..member() }),
        ("keyless-tombstones", Trailer { keyless_tombstones: true, ..member() }),
        ("announcements", Trailer { announcements: true, ..member() }),
        ("ring-settings", Trailer { ring_settings: Some(Bytes::from_static(b"settings")), ..member() }),
    ];

    let mut facts = Facts::new();
    for (name, trailer) in samples {
        let bytes = trailer.around(&Bytes::from_static(b"application"));
        facts.insert(format!("{name} {}", hex::encode(&bytes)));
        assert_eq!(Trailer::of(&bytes), Some(trailer));
    }
    // Nodes of 0.2.0 send this entry, which nothing reads.
    let unused = b"application\x04\x00\x0d\x00\x04ann\xb5";
    assert_eq!(Trailer::of(unused), Some(member()));
    facts.insert(format!("confirms-absence {}", hex::encode(unused)));
    assert_samples_unchanged("metadata", &facts);
}

/// Checks that each release's encoding of `sample` decodes to it. Unlike a frame, a payload may gain fields.
fn assert_payload_decodes<T: Debug + PartialEq + Serialize + DeserializeOwned>(name: &str, sample: &T) {
    let path = format!("shard-states/{name}.cbor");
    if let Some(file) = recording(&path) {
        fs::write(file, to_payload(sample).unwrap()).unwrap();
    }
    for file in released(&path) {
        assert_eq!(&from_payload::<T>(&fs::read(file).unwrap()).unwrap(), sample);
    }
}

#[test]
fn released_requests_for_shard_states_are_decoded_whole() {
    let query = Query {
        reader: "node-2".to_owned(),
        epoch: 4,
        previous: Some("node-1".to_owned()),
        is_takeover: true,
        waits: true,
    };
    let manifest = Manifest { id: ID, size: 70_000, lost: Some("reason".to_owned()), wants_report: true };
    assert_payload_decodes("query", &query);
    assert_payload_decodes("manifest", &manifest);
    assert_payload_decodes("position", &Position { id: ID, offset: 65_536 });
    assert_payload_decodes("receipt", &Receipt { id: ID, tag: 30_000, borrower: ID.swap_bytes() });
}

/// Returns a time between two milliseconds, so that pairs need their fields for exact times.
pub(super) fn at(second: u64) -> Now {
    Now { unix: Duration::new(1_700_000_000 + second, 250_000), ..Now::read() }
}

pub(super) fn empty_store(node: &str) -> GossipStore {
    store_with(GossipConfig { node: Some(node.into()), ..GossipConfig::default() })
}

pub(super) fn store_with(config: GossipConfig) -> GossipStore {
    let codecs = Arc::new(Codecs::default());
    codecs.register("map/", Arc::new(LwwMap::<u32>::codec()));
    GossipStore::new(config, codecs)
}

/// Returns the store's response to a checksum that differs from its own.
pub(super) fn sketch(store: &mut GossipStore) -> String {
    let compare = Compact { from: "node-2".into(), body: CompactMessage::Compare { sum: 0, stale: Vec::new() } };
    hex::encode(respond(store, compare.encode()))
}

/// Returns the store's response to a compact message.
pub(super) fn respond(store: &mut GossipStore, message: Bytes) -> Bytes {
    store.handle(at(10), Input::UserMessage(message));
    let response = std::iter::from_fn(|| store.poll_output()).find_map(|output| match output {
        Output::Send(Outbound::ToMember { bytes, .. }) => Some(bytes),
        _ => None,
    });
    response.expect("the store responds")
}

/// Records a store with a removed entry, a key that two nodes created, a deleted key and a recreated key.
fn record_state(file: &Path) {
    let mut store = empty_store("node-1");
    let mut map = LwwMap::<u32>::new();
    map.insert(at(0), "kept", 7);
    map.insert(at(0), "removed", 8);
    map.remove(at(1), "removed");
    for key in ["map/plain", "map/deleted", "map/recreated"] {
        store.join(at(2), key, &Value::new(map.clone())).unwrap();
    }

    let mut peer = empty_store("node-2");
    peer.join(at(3), "map/plain", &Value::new(map.clone())).unwrap();
    store.handle(at(3), Input::RemoteState { bytes: peer.local_state(), join: false });

    store.delete(at(3), "map/deleted").unwrap();
    store.delete(at(3), "map/recreated").unwrap();
    map.insert(at(4), "kept", 9);
    store.join(at(4), "map/recreated", &Value::new(map)).unwrap();

    let recorded = serde_json::json!({ "state": hex::encode(store.local_state()), "sketch": sketch(&mut store) });
    fs::write(file, format!("{recorded:#}\n")).unwrap();
}

/// Returns the encoded pairs of a state's live keys.
fn live_pairs(mut state: Bytes) -> Vec<Bytes> {
    let mut pairs = Vec::new();
    while state.has_remaining() {
        let len = state.get_u32() as usize;
        pairs.push(state.split_to(len));
    }
    pairs.retain(|pair| !KeyValuePair::from_bytes(pair.clone()).unwrap().deleted);
    pairs
}

/// If equal states had different digests, repair with a node of that release would never end.
#[test]
fn a_released_gossip_state_is_merged_whole_and_has_the_same_digests() {
    if let Some(file) = recording("gossip-state.json") {
        record_state(&file);
    }
    for file in released("gossip-state.json") {
        let recorded: BTreeMap<String, String> = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
        let mut store = empty_store("node-1");
        let state = Bytes::from(hex::decode(&recorded["state"]).unwrap());
        store.handle(at(10), Input::RemoteState { bytes: state.clone(), join: true });

        assert_eq!(store.list(""), ["map/plain", "map/recreated"]);
        for (key, number) in [("map/plain", 7), ("map/recreated", 9)] {
            let value = store.get(key).unwrap().value;
            assert_eq!(value.downcast_ref::<LwwMap<u32>>().unwrap().iter().collect::<Vec<_>>(), [("kept", &number)]);
        }
        // A deleted key drops its content. The sketch covers the delete itself.
        assert_eq!(live_pairs(store.local_state()), live_pairs(state));
        assert_eq!(sketch(&mut store), recorded["sketch"]);
    }
}
