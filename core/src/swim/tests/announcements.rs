//! Tests announcing updates and fetching them, in simulated clusters and with single messages.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::broadcasts::Shortens;
use super::fixture::addr;
use super::harness::{INBOUND, Net, news};
use super::secs;
use crate::clock::Now;
use crate::swim::{ExchangeId, Input, LocalNode, Output, ResumeState, Swim, SwimConfig, Trailer, UserBroadcast};
use crate::test_support::members::alive_at;
use crate::wire::compact::{Announcement, Compact, CompactMessage, update_id};
use crate::wire::message::{Message, Removed, StreamMessage};
use crate::wire::{Label, PacketOptions, StreamDecoder, StreamSide, decode_packet, encode_message};

const MILLI: Duration = Duration::from_millis(1);

fn meta(announcements: bool) -> Bytes {
    Trailer { compact: true, own_types: true, announcements, ..Trailer::default() }.around(&Bytes::new())
}

fn update(number: usize, len: usize) -> Bytes {
    format!("{number:u<len$}").into()
}

/// Returns a quiet cluster whose first `accepting` nodes accept announcements.
fn cluster(seed: u64, count: usize, accepting: usize) -> Net {
    let mut net = Net::new(seed);
    for index in 0..count {
        net.add_with_meta(&format!("n{index}"), 7000 + index as u16, &SwimConfig::lan(), meta(index < accepting));
    }
    net.join_all_to_first();
    net.until(secs(60), "the cluster forms", |net| net.all_alive(count));
    net.run(secs(3));
    net
}

fn write(net: &mut Net, node: usize, update: Bytes) {
    net.broadcast(node, "key", update);
    net.input(node, Input::GossipWrites(1));
}

#[test]
fn each_member_gets_a_large_update_about_once_and_a_small_one_twelve_times() {
    let mut net = cluster(1, 20, 20);
    for (len, expected) in [(128, 200..=240), (129, 19..=24), (800, 19..=24), (5000, 19..=24)] {
        net.nodes.iter_mut().for_each(|node| node.copies = 0);
        write(&mut net, 0, update(0, len));
        net.run(secs(2));
        assert!(net.nodes.iter().all(|node| node.heard.contains(&update(0, len))), "{len} bytes");
        let copies: usize = net.nodes.iter().map(|node| node.copies).sum();
        assert!(expected.contains(&copies), "{copies} copies of {len} bytes");
    }
}

#[test]
fn updates_reach_every_member_without_repair_although_packets_are_lost() {
    let mut net = cluster(2, 10, 10);
    net.loss = 0.2;
    for number in 0..20 {
        write(&mut net, number % 10, update(number, if number % 2 == 0 { 800 } else { 2000 }));
        net.run(100 * MILLI);
    }
    net.until(secs(5), "all have all", |net| net.nodes.iter().all(|node| node.heard.len() == 20));
}

#[test]
fn members_without_announcements_get_their_usual_share_of_a_burst() {
    for len in [800, 2000] {
        let whole_copies = |accepting| {
            let mut net = cluster(3, 12, accepting);
            (0..40).for_each(|number| write(&mut net, 0, update(number, len)));
            net.until(secs(120), "the queues drain", |net| {
                net.nodes.iter().all(|one| one.swim.queued_broadcasts() == 0)
            });
            assert!(net.nodes[8..].iter().all(|node| node.heard.len() == 40), "{len} bytes");
            net.nodes[8..].iter().map(|node| node.copies).sum::<usize>()
        };
        let before = whole_copies(0);
        let after = whole_copies(8);
        assert!(after.abs_diff(before) <= before / 10, "{len} bytes: {before} copies before, {after} after");
    }
}

#[test]
fn a_burst_of_relays_ends_quickly() {
    let mut net = cluster(4, 6, 6);
    (0..1000).for_each(|number| write(&mut net, 0, update(number, 200)));
    net.until(secs(12), "the queues drain", |net| net.nodes.iter().all(|node| node.swim.queued_broadcasts() == 0));
    assert!(net.nodes.iter().all(|node| node.heard.len() == 1000));
}

/// The node `n1`, whose peers `n2` to `n12` accept announcements. It does not probe.
struct Subject {
    swim: Swim,
    now: Now,
}

/// A user message that the subject has sent.
#[derive(Debug, PartialEq)]
struct Sent {
    host: u8,
    /// The stream, if it expects a response.
    exchange: Option<ExchangeId>,
    message: Bytes,
}

impl Sent {
    fn body(&self) -> Option<CompactMessage> {
        Compact::decode(self.message.clone()).ok().map(|compact| compact.body)
    }
}

impl Subject {
    fn new() -> Self {
        let now = Now::read();
        let member = |host| {
            let mut member = alive_at(&format!("n{host}"), addr(host), now.mono);
            member.set_announced(meta(true));
            Arc::new(member)
        };
        let config = SwimConfig { probe_interval: Duration::ZERO, ..SwimConfig::lan() };
        let local = LocalNode { name: "n1".into(), addr: addr(1), meta: meta(true) };
        let state = ResumeState { members: (2..=12).map(member).collect(), left: false, seeds: Vec::new() };
        let rng = rand::SeedableRng::seed_from_u64(1);
        let swim = Swim::resume(config, local, rng, rand::SeedableRng::seed_from_u64(1), now, state);
        let mut subject = Self { swim, now };
        subject.wait(secs(2));
        subject
    }

    fn input(&mut self, input: Input) -> Vec<Sent> {
        self.swim.handle(self.now, input);
        let mut sent = Vec::new();
        while let Some(output) = self.swim.poll_output() {
            let host = |to| (2..=12).find(|host| addr(*host) == to).unwrap();
            match output {
                Output::SendPacket { to, bytes } => {
                    assert!(bytes.len() <= 1400);
                    for message in decode_packet(&bytes, &PacketOptions::default()).unwrap().messages {
                        let Message::User(message) = message else { continue };
                        sent.push(Sent { host: host(to), exchange: None, message });
                    }
                }
                Output::OpenStream { exchange, to, bytes, expect_reply, .. } => {
                    let Some(message) = user_message(&bytes, StreamSide::Accepted) else { continue };
                    sent.push(Sent { host: host(to), exchange: expect_reply.then_some(exchange), message });
                }
                Output::RespondStream { bytes: Some(bytes), .. } => {
                    sent.push(Sent {
                        host: 0,
                        exchange: None,
                        message: user_message(&bytes, StreamSide::Dialed).unwrap(),
                    });
                }
                _ => {}
            }
        }
        sent
    }

    fn wait(&mut self, time: Duration) -> Vec<Sent> {
        let end = self.now.mono + time;
        let mut sent = Vec::new();
        while let Some(due) = self.swim.next_deadline().filter(|due| *due <= end) {
            self.now = self.now + due.saturating_duration_since(self.now.mono);
            sent.extend(self.input(Input::Tick));
        }
        self.now = self.now + (end - self.now.mono);
        sent
    }

    /// Delivers a packet from an address that belongs to no member.
    fn packet(&mut self, message: Bytes) -> Vec<Sent> {
        self.input(Input::Packet { from: addr(99), bytes: encode_message(&Message::User(message)) })
    }

    fn receive(&mut self, from: &str, body: CompactMessage) -> Vec<Sent> {
        self.packet(Compact { from: from.into(), body }.encode())
    }

    fn announce(&mut self, from: &str, update: &Bytes) -> Vec<Sent> {
        let announcement = Announcement { id: update_id(update), size: update.len() as u32 };
        self.receive(from, CompactMessage::Announce(vec![announcement]))
    }

    /// Returns the updates that a request from `n2` gets.
    fn request(&mut self, updates: &[Bytes]) -> Vec<Bytes> {
        let sent = self.receive("n2", CompactMessage::Fetch(updates.iter().map(|update| update_id(update)).collect()));
        assert!(sent.iter().all(|sent| sent.host == 2));
        sent.into_iter().map(|sent| sent.message).collect()
    }

    fn relay(&mut self, update: &Bytes) {
        self.input(Input::Broadcast(entry(update, false)));
    }

    fn refused(&self, reason: &str) -> u64 {
        self.swim.stats().messages_refused.get(reason).copied().unwrap_or(0)
    }
}

/// Returns a broadcast of the entry whose name is the update's first three bytes.
fn entry(update: &Bytes, local: bool) -> UserBroadcast {
    let content = vec![String::from_utf8_lossy(&update[..3]).into_owned()];
    UserBroadcast { content, payload: update.clone(), ..news("key", Bytes::new(), local) }
}

fn user_message(stream: &[u8], side: StreamSide) -> Option<Bytes> {
    let mut decoder = StreamDecoder::new(&PacketOptions::default(), side);
    decoder.feed(stream).unwrap();
    let Some(StreamMessage::User(message)) = decoder.poll().unwrap() else { return None };
    Some(message)
}

fn hosts(sent: &[Sent]) -> Vec<u8> {
    sent.iter().map(|sent| sent.host).collect()
}

#[test]
fn only_the_first_round_of_a_write_carries_it_whole() {
    for len in [800, 5000] {
        let mut node = Subject::new();
        node.input(Input::Broadcast(entry(&update(0, len), true)));
        let first = node.input(Input::GossipWrites(1));
        let whole: Vec<_> = first.iter().filter(|sent| sent.message == update(0, len)).map(|sent| sent.host).collect();
        assert_eq!(whole.len(), 3);

        let later = node.wait(secs(2));
        assert!(!later.is_empty(), "{len} bytes");
        assert!(later.iter().all(|sent| matches!(sent.body(), Some(CompactMessage::Announce(_)))), "{later:?}");
        assert!(len == 800 || later.iter().all(|sent| !whole.contains(&sent.host)), "their streams may be under way");
    }
}

#[test]
fn a_node_that_prepares_to_leave_sends_its_queued_updates_whole() {
    let mut node = Subject::new();
    node.input(Input::Broadcast(entry(&update(0, 800), true)));
    node.input(Input::GossipWrites(1));
    let sent = node.input(Input::GossipBeforeLeave);
    assert_eq!(sent.into_iter().map(|sent| sent.message).collect::<Vec<_>>(), vec![update(0, 800); 3]);
}

#[test]
fn if_packets_need_connections_only_updates_that_exceed_one_are_announced() {
    for (len, is_announced) in [(800, false), (5000, true)] {
        let mut node = Subject::new();
        node.swim.set_packets_use_connections(true);
        node.relay(&update(0, len));
        let sent = node.wait(secs(2));
        assert!(!sent.is_empty() && sent.iter().all(|sent| sent.body().is_some() == is_announced), "{len} bytes");
    }
}

#[test]
fn an_update_has_one_open_request_which_then_goes_to_the_next_announcer() {
    let mut node = Subject::new();
    let wanted = update(0, 800);
    let first = node.announce("n2", &wanted);
    assert_eq!(hosts(&first), [2]);
    assert_eq!(first[0].body(), Some(CompactMessage::Fetch(vec![update_id(&wanted)])));
    assert_eq!(node.announce("n3", &wanted), []);
    assert_eq!(hosts(&node.wait(60 * MILLI)), [3, 2]);

    node.packet(wanted);
    assert_eq!(node.wait(secs(1)), []);
}

#[test]
fn requests_for_an_update_that_never_arrives_end() {
    let mut node = Subject::new();
    node.announce("n2", &update(0, 800));
    assert_eq!(node.wait(secs(60)).len(), 15);
}

#[test]
fn a_request_is_not_repeated_while_its_stream_is_open() {
    let mut node = Subject::new();
    let large = update(0, 50_000);
    let exchange = node.announce("n2", &large)[0].exchange.unwrap();
    assert_eq!(node.announce("n3", &large), []);
    assert_eq!(node.wait(secs(2)), []);

    let second = node.input(Input::StreamReply { exchange, result: Err("reset".to_owned().into()) });
    assert_eq!(hosts(&second), [3]);
    let response = Compact { from: "n3".into(), body: CompactMessage::Updates(vec![large.clone()]) }.encode();
    let result = Ok(Some(StreamMessage::User(response)));
    node.swim.handle(node.now, Input::StreamReply { exchange: second[0].exchange.unwrap(), result });
    assert_eq!(node.swim.poll_output(), Some(Output::UserMessage { bytes: large }));
    assert_eq!(node.wait(secs(2)), []);
}

#[test]
fn many_small_updates_share_one_stream_at_a_time() {
    let mut node = Subject::new();
    let announce =
        |ids: std::ops::Range<u64>| CompactMessage::Announce(ids.map(|id| Announcement { id, size: 800 }).collect());
    let first = node.receive("n2", announce(0..100));
    assert_eq!(first.len(), 1);
    assert_eq!(node.receive("n2", announce(100..200)), []);
    assert_eq!(node.wait(secs(1)), []);

    let second = node.input(Input::StreamReply { exchange: first[0].exchange.unwrap(), result: Ok(None) });
    assert_eq!(second[0].body(), Some(CompactMessage::Fetch((100..200).collect())));
}

#[test]
fn a_received_update_is_not_fetched_again_until_its_id_expires() {
    let mut node = Subject::new();
    // The store does not relay it, as if it had changed nothing.
    node.packet(update(0, 800));
    node.wait(secs(55));
    assert_eq!(node.announce("n2", &update(0, 800)), []);
    node.wait(secs(70));
    assert_eq!(hosts(&node.announce("n2", &update(0, 800))), [2]);
}

#[test]
fn an_update_can_be_requested_for_some_seconds_even_if_it_is_overwritten() {
    let mut node = Subject::new();
    let both = [update(0, 800), update(0, 900)];
    for update in &both {
        node.relay(update);
        node.wait(100 * MILLI);
    }
    node.wait(secs(5));
    assert_eq!(node.swim.queued_broadcasts(), 0);
    assert_eq!(node.request(&both), both);

    node.wait(secs(6));
    assert!(node.request(&both).is_empty());
    assert_eq!(node.refused("requested_update_unknown"), 2);
}

#[test]
fn no_response_undoes_a_removal() {
    for removed in [Removed::Key, Removed::Entries(Arc::new(Shortens))] {
        for since_relay in [10 * MILLI, secs(3)] {
            let mut node = Subject::new();
            let written = [update(0, 800)];
            node.relay(&written[0]);
            node.wait(since_relay);
            assert_eq!(node.request(&written), written);

            let removal = UserBroadcast { removes: Some(removed.clone()), ..entry(&update(0, 10), true) };
            node.input(Input::Broadcast(removal));
            assert!(node.request(&written).is_empty(), "{removed:?} after {since_relay:?}");
            node.wait(secs(1));
            assert!(node.request(&written).is_empty());
        }
    }
}

#[test]
fn strangers_and_damaged_messages_get_nothing_and_are_counted() {
    let mut node = Subject::new();
    node.relay(&update(0, 800));
    node.wait(secs(2));
    let fetch = CompactMessage::Fetch(vec![update_id(&update(0, 800))]);
    assert_eq!(node.announce("stranger", &update(1, 800)), []);
    assert_eq!(node.receive("stranger", fetch.clone()), []);
    let message = StreamMessage::User(Compact { from: "stranger".into(), body: fetch.clone() }.encode());
    let request = Input::StreamRequest { exchange: ExchangeId(INBOUND), from: addr(99), label: Label::NONE, message };
    assert_eq!(node.input(request)[0].body(), Some(CompactMessage::Updates(Vec::new())));
    assert_eq!(node.refused("announcement_from_stranger"), 3);

    let whole = Compact { from: "n2".into(), body: fetch }.encode();
    assert_eq!(node.packet(whole.slice(..whole.len() - 1)), []);
    assert_eq!(node.receive("n2", CompactMessage::Updates(Vec::new())), []);
    assert_eq!(node.receive("n2", CompactMessage::Announce(vec![Announcement { id: 1, size: u32::MAX }])), []);
    assert_eq!(node.refused("announcement_invalid"), 3);
}

#[test]
fn excessive_announcements_and_requests_are_cut_off_and_counted() {
    let mut node = Subject::new();
    node.relay(&update(0, 1000));
    node.wait(secs(2));
    assert_eq!(node.request(&vec![update(0, 1000); 100]).len(), 32);
    assert_eq!(node.refused("too_many_requested_updates"), 1);

    for first in (0..65_600).step_by(100) {
        let announcements = (first..first + 100).map(|id| Announcement { id, size: 800 });
        node.receive("n2", CompactMessage::Announce(announcements.collect()));
    }
    assert_eq!(node.refused("too_many_announcements"), 64);
}
