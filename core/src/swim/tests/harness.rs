//! A network of cores in virtual time.
//!
//! One seed determines packet and stream latency, packet loss, and which nodes are killed, muted or partitioned.
//! Nothing sleeps: the clock jumps to the next event.

use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rand::rngs::{SmallRng, StdRng};
use rand::{RngExt, SeedableRng};

use crate::clock::Now;
use crate::swim::{
    Contact, ContactError, ContactErrorKind, ExchangeId, Input, LocalNode, Member, MemberEvent, Output, Place, Swim,
    SwimConfig, UnconfirmedLeave, UserBroadcast, WatchEnd,
};
use crate::wire::message::{MemberState, NodeName};
use crate::wire::{Keyring, PacketOptions, StreamDecoder, StreamSide};

pub(super) const INBOUND: u64 = 1 << 63;

pub(super) struct Node {
    pub(super) swim: Swim,
    /// The options with which the node's transport decodes streams.
    packet: PacketOptions,
    pub(super) name: NodeName,
    pub(super) addr: SocketAddr,
    pub(super) up: bool,
    /// If the node is down, the time from which its port refuses connections. `None` if its host is silent.
    refuses_from: Option<Instant>,
    /// Until this time, the node's timers do not fire and its inputs are queued.
    pub(super) stalled_until: Instant,
    /// Nodes of different groups cannot reach each other.
    pub(super) group: u32,
    /// The zone that it announced when it was added.
    pub(super) zone: Option<String>,
    /// Whether everything that the node sends is dropped.
    pub(super) mute: bool,
    /// Whether all packets to and from the node are lost. Its streams still work.
    pub(super) no_packets: bool,
    /// A stream that carries a longer message to the node times out.
    pub(super) largest_stream: usize,
    /// When the node's report of lost large messages expires, unless the node has ended it.
    pub(super) stalls_until: Option<Instant>,
    pub(super) events: Vec<(Duration, MemberEvent)>,
    pub(super) heard: BTreeSet<Bytes>,
    /// The number of user messages that the node received, including duplicates.
    pub(super) copies: usize,
    pub(super) states: Vec<(Bytes, bool)>,
    pub(super) joins: Vec<(u64, usize, Vec<String>)>,
    pub(super) leaves: usize,
    pub(super) leave_check: Option<Result<(), UnconfirmedLeave>>,
    /// The unknown peers that the node contacted, with the outcomes.
    pub(super) contacts: Vec<(SocketAddr, Contact)>,
    /// The senders of packets that were rejected for their label or key.
    pub(super) strangers: Vec<SocketAddr>,
    /// The members whose announcements were rejected for their address, with the reasons.
    pub(super) undialable: Vec<(NodeName, &'static str)>,
    /// Results of label checks: the members that accept the label, and those that did not respond.
    pub(super) label_checks: Vec<(u64, Vec<NodeName>, Vec<NodeName>)>,
    pub(super) user_state: Bytes,
    pub(super) streams_opened: usize,
}

enum Delivery {
    Queued { to: usize, input: Box<Input> },
    Packet { to: SocketAddr, from: usize, bytes: Bytes },
    Request { to: SocketAddr, from: usize, exchange: ExchangeId, bytes: Bytes },
    Reply { to: usize, exchange: ExchangeId, bytes: Option<Bytes> },
    Failed { to: usize, exchange: ExchangeId, error: ContactError },
    UserState { of: usize, exchange: ExchangeId },
}

pub(super) struct Net {
    pub(super) now: Now,
    start: Instant,
    pub(super) nodes: Vec<Node>,
    rng: SmallRng,
    queue: BTreeMap<(Instant, u64), Delivery>,
    next: u64,
    inbound: BTreeMap<u64, (usize, ExchangeId)>,
    pub(super) loss: f64,
    /// Pairs of nodes that cannot reach each other, the lower one first.
    pub(super) cuts: BTreeSet<(usize, usize)>,
    /// Whether a firewall refuses the connections across `cuts`. Otherwise they time out.
    pub(super) cuts_refuse: bool,
    /// The watched node of each open watch, by its watcher and exchange.
    pub(super) watches: BTreeMap<(usize, ExchangeId), usize>,
    /// Whether push/pull also transfers past broadcasts, as it does between key-value stores.
    pub(super) repairs: bool,
    /// Bytes sent within zones, and between them.
    pub(super) sent: [u64; 2],
    /// How long the application takes to supply its state.
    pub(super) user_state_takes: Duration,
    /// If set, captures the bytes of every packet and stream in both directions.
    pub(super) wiretap: Option<Vec<Bytes>>,
    trace: DefaultHasher,
}

impl Net {
    pub(super) fn new(seed: u64) -> Self {
        let now = Now::read();
        Self {
            now,
            start: now.mono,
            nodes: Vec::new(),
            rng: SmallRng::seed_from_u64(seed),
            queue: BTreeMap::new(),
            next: 0,
            inbound: BTreeMap::new(),
            loss: 0.0,
            cuts: BTreeSet::new(),
            cuts_refuse: false,
            watches: BTreeMap::new(),
            repairs: false,
            sent: [0; 2],
            user_state_takes: Duration::ZERO,
            wiretap: None,
            trace: DefaultHasher::new(),
        }
    }

    pub(super) fn add(&mut self, name: &str, port: u16, config: &SwimConfig) -> usize {
        self.add_with_meta(name, port, config, Bytes::new())
    }

    pub(super) fn add_with_meta(&mut self, name: &str, port: u16, config: &SwimConfig, meta: Bytes) -> usize {
        let index = self.nodes.len();
        let name = NodeName::from(name);
        let addr = SocketAddr::from(([10, 0, 0, 1], port));
        let zone = Place::of(&meta).map(|place| place.zone.to_owned());
        let local = LocalNode { name: name.clone(), addr, meta };
        let rng = SmallRng::seed_from_u64(self.rng.random());
        // Use a separate generator for nonces, so that encryption does not alter the traces of other tests.
        let nonces = StdRng::seed_from_u64(index as u64);
        let swim = Swim::new(config.clone(), local, rng, nonces, self.now);
        self.nodes.push(Node {
            swim,
            packet: config.packet.clone(),
            name,
            addr,
            up: true,
            refuses_from: None,
            stalled_until: self.now.mono,
            group: 0,
            zone,
            mute: false,
            no_packets: false,
            largest_stream: usize::MAX,
            stalls_until: None,
            events: Vec::new(),
            heard: BTreeSet::new(),
            copies: 0,
            states: Vec::new(),
            joins: Vec::new(),
            leaves: 0,
            leave_check: None,
            contacts: Vec::new(),
            strangers: Vec::new(),
            undialable: Vec::new(),
            label_checks: Vec::new(),
            user_state: Bytes::new(),
            streams_opened: 0,
        });
        self.drain(index);
        index
    }

    /// Builds a cluster of `count` nodes that join through the first, and runs until they all know each other.
    pub(super) fn cluster(seed: u64, count: usize, config: &SwimConfig) -> Self {
        let mut net = Self::unjoined(seed, count, config);
        net.join_all_to_first();
        net.until(Duration::from_secs(60), "the cluster forms", |net| net.all_alive(count));
        net
    }

    pub(super) fn unjoined(seed: u64, count: usize, config: &SwimConfig) -> Self {
        let mut net = Self::new(seed);
        for i in 0..count {
            net.add(&format!("n{i}"), 7000 + i as u16, config);
        }
        net
    }

    pub(super) fn join_all_to_first(&mut self) {
        let seed = self.nodes[0].addr;
        for i in 1..self.nodes.len() {
            self.input(i, Input::Join { id: 1, seeds: vec![seed] });
        }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.now.mono - self.start
    }

    pub(super) fn trace(&self) -> u64 {
        self.trace.finish()
    }

    pub(super) fn input(&mut self, node: usize, input: Input) {
        let resumes = self.nodes[node].stalled_until;
        if self.now.mono < resumes {
            self.queue.insert((resumes, self.next), Delivery::Queued { to: node, input: Box::new(input) });
            self.next += 1;
            return;
        }
        self.nodes[node].swim.handle(self.now, input);
        self.drain(node);
    }

    /// Ends a node's process. Its streams close at once, and its listener after `lingers`.
    pub(super) fn kill(&mut self, node: usize, lingers: Duration) {
        self.end_watches_on(node, WatchEnd::Closed);
        self.watches.retain(|(watcher, _), _| *watcher != node);
        self.nodes[node].up = false;
        self.nodes[node].refuses_from = Some(self.now.mono + lingers);
    }

    pub(super) fn end_watches_on(&mut self, node: usize, end: WatchEnd) {
        for ((watcher, exchange), watched) in self.watches.clone() {
            if watched == node && self.reaches(node, watcher) {
                self.watches.remove(&(watcher, exchange));
                self.end_watch(watcher, exchange, end);
            }
        }
    }

    fn end_watch(&mut self, watcher: usize, exchange: ExchangeId, end: WatchEnd) {
        self.send(Delivery::Queued { to: watcher, input: Box::new(Input::WatchEnded { exchange, end }) });
    }

    /// Returns the error that a connection gets at once, from a firewall or from the host of a killed process.
    fn rejection(&self, from: usize, to: SocketAddr) -> Option<ContactError> {
        let refused = || ContactError::new(ContactErrorKind::Refused, "refused");
        let to = self.at(to).or_else(|| self.nodes.iter().rposition(|node| node.addr == to))?;
        if self.cuts.contains(&(from.min(to), from.max(to))) {
            return self.cuts_refuse.then(refused);
        }
        let refuses_from = self.nodes[to].refuses_from?;
        Some(if self.now.mono < refuses_from { ContactError::closed() } else { refused() })
    }

    /// Replaces the keyring of a running node and of its transport.
    pub(super) fn set_keyring(&mut self, node: usize, keyring: Keyring) {
        self.nodes[node].packet.keyring = keyring.clone();
        self.input(node, Input::SetKeyring(keyring));
    }

    pub(super) fn broadcast(&mut self, node: usize, key: &str, payload: Bytes) {
        self.nodes[node].heard.insert(payload.clone());
        self.input(node, Input::Broadcast(news(key, payload, true)));
    }

    pub(super) fn run(&mut self, time: Duration) {
        self.run_until(self.now.mono + time, |_| false);
    }

    /// Runs until `done` returns true. Fails the test if that takes longer than `limit`.
    pub(super) fn until(&mut self, limit: Duration, what: &str, done: impl Fn(&Self) -> bool) -> Duration {
        let from = self.elapsed();
        assert!(self.run_until(self.now.mono + limit, done), "not within {limit:?}: {what}\n{}", self.describe());
        self.elapsed() - from
    }

    fn run_until(&mut self, end: Instant, done: impl Fn(&Self) -> bool) -> bool {
        loop {
            if done(self) {
                return true;
            }
            let delivery = self.queue.keys().next().map(|(at, _)| *at);
            let timer = (0..self.nodes.len())
                .filter(|i| self.nodes[*i].up)
                .filter_map(|i| Some((self.nodes[i].swim.next_deadline()?.max(self.nodes[i].stalled_until), i)))
                .min();
            let next = [delivery, timer.map(|(at, _)| at)].into_iter().flatten().min();
            let Some(next) = next.filter(|next| *next <= end) else {
                self.advance(end);
                return done(self);
            };
            self.advance(next);
            match timer {
                Some((at, node)) if delivery.is_none_or(|delivery| at < delivery) => self.input(node, Input::Tick),
                _ => {
                    let (_, delivery) = self.queue.pop_first().unwrap();
                    self.deliver(delivery);
                }
            }
        }
    }

    fn advance(&mut self, to: Instant) {
        self.now = self.now + to.saturating_duration_since(self.now.mono);
    }

    fn send(&mut self, delivery: Delivery) {
        let latency = Duration::from_micros(self.rng.random_range(500..10_000));
        self.queue.insert((self.now.mono + latency, self.next), delivery);
        self.next += 1;
    }

    fn time_out(&mut self, dialer: usize, exchange: ExchangeId, after: Duration) {
        let error = ContactError::new(ContactErrorKind::Timeout, "timed out");
        self.queue.insert((self.now.mono + after, self.next), Delivery::Failed { to: dialer, exchange, error });
        self.next += 1;
    }

    fn at(&self, addr: SocketAddr) -> Option<usize> {
        self.nodes.iter().rposition(|node| node.up && node.addr == addr)
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        let is_cut = self.cuts.contains(&(from.min(to), from.max(to)));
        let (from, to) = (&self.nodes[from], &self.nodes[to]);
        from.up && to.up && !from.mute && from.group == to.group && !is_cut
    }

    /// Counts outgoing bytes, if the nodes have zones.
    fn count(&mut self, from: usize, output: &Output) {
        let to = match output {
            Output::SendPacket { to, .. } | Output::OpenStream { to, .. } => self.at(*to),
            Output::RespondStream { exchange, .. } => self.inbound.get(&exchange.0).map(|(to, _)| *to),
            _ => None,
        };
        if let (Some(to), Some(bytes)) = (to, on_the_wire(output)) {
            self.sent[usize::from(self.nodes[from].zone != self.nodes[to].zone)] += bytes.len() as u64;
        }
    }

    /// Receives a broadcast and forwards it if it is new, as the key-value store does.
    fn hear(&mut self, node: usize, bytes: Bytes) {
        if self.nodes[node].heard.insert(bytes.clone()) {
            self.nodes[node].swim.handle(self.now, Input::Broadcast(news("key", bytes, false)));
        }
    }

    fn drain(&mut self, from: usize) {
        while let Some(output) = self.nodes[from].swim.poll_output() {
            let at = self.elapsed();
            if let (Some(tap), Some(bytes)) = (&mut self.wiretap, on_the_wire(&output)) {
                tap.push(bytes.clone());
            }
            if self.nodes[from].zone.is_some() {
                self.count(from, &output);
            }
            match output {
                Output::SendPacket { to, bytes } => {
                    (at, from, to, &bytes).hash(&mut self.trace);
                    let lost = self.loss > 0.0 && self.rng.random_bool(self.loss);
                    if !lost && !self.nodes[from].no_packets {
                        self.send(Delivery::Packet { to, from, bytes });
                    }
                }
                Output::OpenStream { exchange, to, bytes, timeout, .. } => {
                    (at, from, to, &bytes).hash(&mut self.trace);
                    self.nodes[from].streams_opened += 1;
                    let reachable = self.at(to).is_some_and(|to| self.reaches(from, to) && self.reaches(to, from));
                    if let Some(error) = self.rejection(from, to) {
                        self.send(Delivery::Failed { to: from, exchange, error });
                    } else if reachable && self.at(to).is_some_and(|to| bytes.len() <= self.nodes[to].largest_stream) {
                        self.send(Delivery::Request { to, from, exchange, bytes });
                    } else {
                        self.time_out(from, exchange, timeout);
                    }
                }
                Output::Watch { exchange, to, .. } => {
                    self.nodes[from].streams_opened += 1;
                    match self.at(to).filter(|to| self.reaches(from, *to)) {
                        Some(to) => _ = self.watches.insert((from, exchange), to),
                        None => self.end_watch(from, exchange, WatchEnd::Other),
                    }
                }
                Output::Unwatch { exchange } => _ = self.watches.remove(&(from, exchange)),
                Output::RespondStream { exchange, bytes } => {
                    let (to, exchange) = self.inbound.remove(&exchange.0).expect("one response per request");
                    if bytes.as_ref().is_some_and(|bytes| bytes.len() > self.nodes[to].largest_stream) {
                        self.time_out(to, exchange, SwimConfig::lan().stream_timeout);
                    } else if self.reaches(from, to) {
                        self.send(Delivery::Reply { to, exchange, bytes });
                    }
                }
                Output::NeedUserState { exchange, .. } if !self.user_state_takes.is_zero() => {
                    let state = Delivery::UserState { of: from, exchange };
                    self.queue.insert((self.now.mono + self.user_state_takes, self.next), state);
                    self.next += 1;
                }
                Output::NeedUserState { exchange, .. } => {
                    let node = &self.nodes[from];
                    let bytes = if self.repairs { all_heard(&node.heard) } else { node.user_state.clone() };
                    self.nodes[from].swim.handle(self.now, Input::UserState { exchange, bytes });
                }
                Output::RemoteState { mut bytes, .. } if self.repairs => {
                    while !bytes.is_empty() {
                        let len = usize::from(bytes.get_u16());
                        self.hear(from, bytes.split_to(len));
                    }
                }
                Output::RemoteState { bytes, join } => self.nodes[from].states.push((bytes, join)),
                Output::UserMessage { bytes } => {
                    self.nodes[from].copies += 1;
                    self.hear(from, bytes);
                }
                Output::Event(event) => {
                    if let MemberEvent::Joined(m) | MemberEvent::Suspected(m) | MemberEvent::Failed(m) = &event {
                        (at, from, m.name.as_str(), m.incarnation, m.state).hash(&mut self.trace);
                    }
                    self.nodes[from].events.push((at, event));
                }
                Output::JoinDone { id, joined, errors } => self.nodes[from].joins.push((id, joined, errors)),
                Output::LabelChecked { id, accept, silent } => {
                    self.nodes[from].label_checks.push((id, accept, silent));
                }
                Output::Contacted { to, contact } => self.nodes[from].contacts.push((to, contact)),
                Output::PacketRejected { from: ip, .. } => self.nodes[from].strangers.push(ip),
                Output::Undialable { alive, reason } => self.nodes[from].undialable.push((alive.node, reason)),
                Output::LeaveDone => self.nodes[from].leaves += 1,
                Output::LeaveChecked(result) => self.nodes[from].leave_check = Some(result),
                Output::LargeMessagesLost { lasts } => self.nodes[from].stalls_until = Some(self.now.mono + lasts),
                Output::LargeMessagesArrive => self.nodes[from].stalls_until = None,
                Output::Twin { .. } | Output::Outsider { .. } => {}
            }
        }
    }

    fn deliver(&mut self, delivery: Delivery) {
        match delivery {
            Delivery::Queued { to, input } => self.input(to, *input),
            Delivery::Packet { to, from, bytes } => {
                let Some(to) = self.at(to) else { return };
                if self.reaches(from, to) && !self.nodes[to].no_packets {
                    let from = self.nodes[from].addr;
                    self.input(to, Input::Packet { from, bytes });
                }
            }
            Delivery::Request { to, from, exchange, bytes } => {
                let Some(to) = self.at(to) else {
                    return self.send(Delivery::Failed { to: from, exchange, error: "refused".to_owned().into() });
                };
                let mut decoder = StreamDecoder::new(&self.nodes[to].packet, StreamSide::Accepted);
                decoder.feed(&bytes).unwrap();
                let message = match decoder.poll() {
                    Ok(message) => message.expect("a whole message"),
                    // Close the stream without a response, as the real transport does.
                    Err(_) => return self.send(Delivery::Reply { to: from, exchange, bytes: None }),
                };
                if self.nodes[to].swim.shared.is_for_another(decoder.tag()) {
                    return self.send(Delivery::Failed { to: from, exchange, error: ContactError::closed() });
                }
                let label = decoder.label().clone();
                let id = ExchangeId(INBOUND | self.next);
                self.next += 1;
                self.inbound.insert(id.0, (from, exchange));
                let from_addr = SocketAddr::new(self.nodes[from].addr.ip(), 50_000);
                self.input(to, Input::StreamRequest { exchange: id, from: from_addr, label, message });
            }
            Delivery::Reply { to, exchange, bytes } => {
                let result = bytes.map_or(Ok(None), |bytes| {
                    let mut decoder = StreamDecoder::new(&self.nodes[to].packet, StreamSide::Dialed);
                    decoder.feed(&bytes).unwrap();
                    decoder.poll().map_err(|error| ContactError::new((&error).into(), error.to_string()))
                });
                if self.nodes[to].up {
                    self.input(to, Input::StreamReply { exchange, result });
                }
            }
            Delivery::UserState { of, exchange } => {
                let bytes = self.nodes[of].user_state.clone();
                self.input(of, Input::UserState { exchange, bytes });
            }
            Delivery::Failed { to, exchange, error } => {
                if self.nodes[to].up {
                    self.input(to, Input::StreamReply { exchange, result: Err(error) });
                }
            }
        }
    }

    /// Returns whether every running node sees exactly the running nodes, including itself, as alive.
    pub(super) fn all_alive(&self, count: usize) -> bool {
        let up: BTreeSet<&NodeName> = self.nodes.iter().filter(|node| node.up).map(|node| &node.name).collect();
        up.len() == count
            && self.nodes.iter().filter(|node| node.up).all(|node| {
                let members = node.swim.members();
                let live: BTreeSet<&NodeName> =
                    members.iter().filter(|m| m.state == MemberState::Alive).map(|m| &m.name).collect();
                live == up && members.iter().filter(|m| m.is_live()).count() == count
            })
    }

    /// Returns the state of member `name` as seen by each other running node.
    pub(super) fn views(&self, name: &str) -> Vec<Option<MemberState>> {
        let name = NodeName::from(name);
        self.nodes
            .iter()
            .filter(|node| node.up && node.name != name)
            .map(|node| node.swim.members().into_iter().find(|m| m.name == name).map(|m| m.state))
            .collect()
    }

    pub(super) fn member(&self, node: usize, name: &str) -> Option<Arc<Member>> {
        self.nodes[node].swim.members().into_iter().find(|m| m.name.as_str() == name)
    }

    fn describe(&self) -> String {
        let mut out = String::new();
        for node in self.nodes.iter().filter(|node| node.up) {
            let members: Vec<String> =
                node.swim.members().iter().map(|m| format!("{}@{}:{:?}", m.name, m.incarnation, m.state)).collect();
            out += &format!("{}: {}\n", node.name, members.join(" "));
        }
        out
    }
}

/// Encodes all received broadcasts as one state.
fn all_heard(heard: &BTreeSet<Bytes>) -> Bytes {
    let mut state = BytesMut::new();
    for bytes in heard {
        state.put_u16(u16::try_from(bytes.len()).unwrap());
        state.put_slice(bytes);
    }
    state.freeze()
}

fn on_the_wire(output: &Output) -> Option<&Bytes> {
    match output {
        Output::SendPacket { bytes, .. } | Output::OpenStream { bytes, .. } => Some(bytes),
        Output::RespondStream { bytes, .. } => bytes.as_ref(),
        _ => None,
    }
}

pub(super) fn news(key: &str, payload: Bytes, local: bool) -> UserBroadcast {
    // Name the content after the payload, so that broadcasts with different payloads never supersede each other.
    let content = vec![format!("{payload:?}")];
    let beats = Vec::new();
    let retires = Vec::new();
    UserBroadcast {
        key: Arc::from(key),
        content,
        version: 1,
        local,
        annulus_only: false,
        payload,
        beats,
        retires,
        removes: None,
    }
}
