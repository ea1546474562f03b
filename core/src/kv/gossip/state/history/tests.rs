#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use super::*;
use crate::kv::gossip::{Input, Output};
use crate::kv::{CasAction, Codecs, LwwMap};

type Map = LwwMap<u8>;

fn store(history_bytes: usize) -> GossipStore {
    let codecs = Arc::new(Codecs::default());
    codecs.register("app/", Arc::new(Map::codec()));
    GossipStore::new(GossipConfig { history_bytes, ..GossipConfig::default() }, codecs)
}

/// Writes an entry and returns the resulting broadcast.
fn write(store: &mut GossipStore, now: Now, name: &str) -> Bytes {
    let write = &mut |old: Option<&Value>| {
        let mut map = old.map(|old| old.downcast_ref::<Map>().unwrap().clone()).unwrap_or_default();
        map.insert(now, name, 1);
        CasAction::Write(Value::new(map))
    };
    store.cas(now, "app/one", write).unwrap();
    let outputs = std::iter::from_fn(|| store.poll_output());
    let payloads = outputs.filter_map(|output| match output {
        Output::Broadcast(broadcast) => Some(broadcast.payload),
        _ => None,
    });
    payloads.last().unwrap()
}

#[test]
fn history_records_sent_and_received_messages_with_their_versions() {
    let mut here = store(1 << 20);
    let mut there = store(1 << 20);
    let now = Now::read();
    let said = write(&mut here, now, "a");
    there.handle(now, Input::UserMessage(said.clone()));
    there.handle(now, Input::UserMessage(said));
    let state = there.local_state();
    there.state_sent(now, &state);
    here.handle(now, Input::RemoteState { bytes: state, join: false });

    let sent = here.contents().past_messages().sent;
    let [message] = &sent[..] else { panic!("{sent:?}") };
    assert_eq!((message.way, &message.names[..], message.entries), (MessageWay::Broadcast, &["a".to_owned()][..], 1));
    assert_eq!((message.pair.key.as_str(), message.version), ("app/one", 1));

    let RecordedMessages { sent, received } = there.contents().past_messages();
    let versions: Vec<_> = received.iter().map(|message| message.version).collect();
    assert_eq!(versions, [1, 0], "the duplicate changed nothing");
    let ways: Vec<_> = sent.iter().map(|message| message.way).collect();
    assert_eq!(ways, [MessageWay::Broadcast, MessageWay::PushPull], "forwarded, then sent in a push/pull");
    let received = here.contents().past_messages().received;
    assert_eq!((received.len(), received[0].way, received[0].version), (1, MessageWay::PushPull, 0));

    let found = there.contents().past_message(sent[1].id).unwrap();
    assert_eq!((&found, found.size()), (&sent[1], found.pair.value.len()));
    there.contents().forget_past_messages();
    assert_eq!(there.contents().past_messages(), RecordedMessages::default());
    assert_eq!(there.contents().past_message(found.id), None);
}

#[test]
fn history_evicts_the_oldest_messages_and_never_reuses_ids() {
    let mut store = store(4096);
    let now = Now::read();
    for number in 0..200 {
        write(&mut store, now, &format!("entry-{number}"));
    }
    let sent = store.contents().past_messages().sent;
    let bytes: usize = sent.iter().map(RecordedMessage::cost).sum();
    assert!(bytes <= 4096 && bytes > 2048, "{bytes} bytes");
    assert_eq!(sent.last().map(|message| message.id), Some(200));
    assert!(sent.windows(2).all(|pair| pair[0].id + 1 == pair[1].id));
}

#[test]
fn oversized_message_does_not_evict_the_history() {
    let mut store = store(4096);
    let now = Now::read();
    write(&mut store, now, "small");
    let kept = store.contents().past_messages();
    write(&mut store, now, &"x".repeat(4096));
    assert_eq!((kept.sent.len(), store.contents().past_messages()), (1, kept));
}

#[test]
fn history_is_disabled_at_zero_capacity() {
    let mut here = store(0);
    let mut there = store(0);
    let now = Now::read();
    there.handle(now, Input::UserMessage(write(&mut here, now, "a")));
    for store in [here, there] {
        assert_eq!(store.contents().past_messages(), RecordedMessages::default());
    }
}
