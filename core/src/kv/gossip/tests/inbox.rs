//! The order in which a node that is behind does its work.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::codecs;
use super::recreation::ring_like_codec;
use crate::kv::gossip::inbox::MAX_MESSAGES;
use crate::kv::gossip::{GossipConfig, GossipStore, Inbox, Work};
use crate::kv::pair::{KeyValuePair, append_state};
use crate::wire::compact::{Beat, Compact, CompactMessage};
use crate::wire::stream::MAX_USER_MESSAGE;

type Job = &'static str;

struct Node {
    store: GossipStore,
    inbox: Inbox<Job>,
}

impl Node {
    fn idle() -> Self {
        let codecs = codecs();
        codecs.register("ring", Arc::new(ring_like_codec()));
        Self { store: GossipStore::new(GossipConfig::default(), codecs), inbox: Inbox::default() }
    }

    /// Returns a node that has the job `state` left to do.
    fn behind() -> Self {
        let mut node = Self::idle();
        node.inbox.push("state");
        node
    }

    fn receive(&mut self, messages: &[&Bytes]) -> u64 {
        self.inbox.receive(&mut self.store, messages.iter().copied().cloned().collect())
    }

    fn drain(&mut self) -> Vec<Work<Job>> {
        std::iter::from_fn(|| self.inbox.pop()).collect()
    }
}

fn update(key: &str) -> Bytes {
    KeyValuePair { key: key.into(), ..KeyValuePair::default() }.to_bytes()
}

fn compact(from: &str, body: CompactMessage) -> Bytes {
    Compact { from: from.into(), body }.encode()
}

fn heartbeat() -> Bytes {
    compact("a", CompactMessage::Beats(vec![Beat { digest: 1, timestamp: 1 }]))
}

fn repair(keys: &[&str]) -> Bytes {
    let mut pairs = BytesMut::new();
    for key in keys {
        append_state(&mut pairs, &update(key));
    }
    compact("a", CompactMessage::Entries { is_response: true, pairs: pairs.freeze() })
}

fn message(bytes: &Bytes) -> Work<Job> {
    Work::Message(bytes.clone())
}

#[test]
fn a_node_that_keeps_up_handles_every_message_in_order() {
    let mut node = Node::idle();
    let messages = [&update("app/a"), &update("app/a"), &heartbeat(), &update("ring")];
    node.receive(&messages);
    assert_eq!(node.drain(), messages.map(message));
}

#[test]
fn only_heartbeats_and_rings_overtake_waiting_work() {
    let mut node = Node::behind();
    let others = [&update("app/a"), &repair(&["ring", "app/a"]), &Bytes::from_static(b"damaged")];
    let rings = [&update("ring"), &heartbeat(), &repair(&["ring"])];
    node.receive(&others);
    node.inbox.push("read");
    node.receive(&rings);

    let mut expected = Vec::from(rings.map(message));
    expected.push(Work::Job("state"));
    expected.extend(others.map(message));
    expected.push(Work::Job("read"));
    assert_eq!(node.drain(), expected);
}

#[test]
fn a_heartbeat_interrupts_a_long_job_and_a_value_does_not() {
    let mut node = Node::behind();
    node.receive(&[&update("app/a")]);
    assert_eq!(node.inbox.pop(), Some(Work::Job("state")));
    node.inbox.put_back("rest");
    node.receive(&[&heartbeat()]);
    assert_eq!(node.drain(), [message(&heartbeat()), Work::Job("rest"), message(&update("app/a"))]);
}

#[test]
fn a_copy_of_a_broadcast_is_counted_and_skipped_only_while_the_first_waits() {
    let mut node = Node::behind();
    let value = update("app/a");
    assert_eq!(node.receive(&[&value, &value, &value]), 0);
    assert_eq!(node.store.stats.received, 2);
    assert_eq!(node.drain(), [Work::Job("state"), message(&value)]);

    node.inbox.push("state");
    node.receive(&[&value]);
    assert_eq!(node.drain(), [Work::Job("state"), message(&value)]);
}

#[test]
fn only_one_comparison_waits_but_every_request_does() {
    let mut node = Node::behind();
    let compare = |from| compact(from, CompactMessage::Compare { sum: 1, stale: Vec::new() });
    let request = compact("a", CompactMessage::Request(vec![1]));
    node.receive(&[&compare("a"), &compare("b"), &request, &request]);
    assert_eq!(node.drain(), [Work::Job("state"), message(&compare("a")), message(&request), message(&request)]);
}

#[test]
fn too_many_values_leave_room_for_heartbeats() {
    let mut node = Node::idle();
    let value = update("app/a");
    assert_eq!(node.receive(&vec![&value; MAX_MESSAGES + 3]), 3);
    assert_eq!(node.receive(&[&update("app/b"), &heartbeat()]), 1);
    assert_eq!(node.inbox.pop(), Some(message(&heartbeat())));

    // A dropped message does not count as waiting.
    node.inbox.pop();
    node.receive(&[&update("app/b")]);
    assert_eq!(node.drain().pop(), Some(message(&update("app/b"))));
}

#[test]
fn large_values_leave_room_for_heartbeats() {
    let mut node = Node::idle();
    let large = Bytes::from(vec![0; MAX_USER_MESSAGE]);
    assert_eq!(node.receive(&[&large; 4]), 1);
    assert_eq!(node.receive(&[&update("app/a"), &heartbeat()]), 1);
    assert_eq!(node.drain().len(), 4);
    assert_eq!(node.receive(&[&large; 3]), 0);
}

#[test]
fn dropping_jobs_keeps_the_messages() {
    let mut node = Node::behind();
    node.receive(&[&update("app/a")]);
    node.inbox.push("read");
    node.inbox.retain_jobs(|job| *job == "read");
    assert_eq!(node.drain(), [message(&update("app/a")), Work::Job("read")]);
}
