//! Simulates thousands of nodes in virtual time. The real membership and gossip store cores exchange real bytes. Actors
//! and lookup indexes are omitted, because complete nodes need too much memory.
//!
//! The cluster starts out converged: all nodes know each other and have the same ring.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use annulus_core::clock::Now;
use annulus_core::kv::gossip::{self, GossipConfig, GossipStore};
use annulus_core::kv::{Codecs, LwwMap, Value};
use annulus_core::ring::{Desc, RingCodec};
use annulus_core::swim::{ExchangeId, Input, LocalNode, Output, ResumeState, Swim, SwimConfig, Trailer};
use annulus_core::wire::{Label, StreamDecoder, StreamMessage, StreamSide};
use bytes::Bytes;
use rand::rngs::{SmallRng, StdRng};
use rand::{RngExt as _, SeedableRng as _};

use crate::measure::large_ring;

const RING: &str = "ring";
const UPDATES: &str = "updates";

/// One-way latency between nodes.
const LATENCY: Duration = Duration::from_micros(500);

/// Marks the id of an inbound stream. The lower bits are its index in `LargeCluster::streams`.
const INBOUND: u64 = 1 << 63;

/// A simulated cluster whose nodes gossip over UDP with the LAN profile.
pub struct LargeCluster {
    nodes: Vec<Cores>,
    now: Now,
    rng: SmallRng,
    /// Messages in flight, with arrival time and destination.
    under_way: VecDeque<(Instant, usize, Input)>,
    timers: BinaryHeap<Reverse<(Instant, usize)>>,
    /// The node that opened each stream, and its exchange id.
    streams: Vec<(usize, ExchangeId)>,
    /// The times at which the latest update arrived, one for each node that has received it.
    arrivals: Vec<Instant>,
    /// Packet loss rate, from 0 to 1.
    pub loss: f64,
    /// Bytes that all nodes have sent, in packets and streams, without the headers of IP, UDP and TCP.
    pub sent: u64,
    /// The number of packets that all nodes have sent.
    pub packets: u64,
}

struct Cores {
    swim: Swim,
    store: GossipStore,
    /// The node's current entry in `LargeCluster::timers`. Other entries are stale.
    timer: Option<Instant>,
}

impl LargeCluster {
    /// Creates `count` nodes with empty stores.
    #[must_use]
    pub fn new(count: usize, seed: u64) -> Self {
        Self::with_announcements(count, seed, true)
    }

    /// Like [`LargeCluster::new`]. Without `announcements`, the nodes send whole updates, as they do to dskit members.
    #[must_use]
    pub fn with_announcements(count: usize, seed: u64, announcements: bool) -> Self {
        let now = Now::read();
        let mut rng = SmallRng::seed_from_u64(seed);
        let codecs = Arc::new(Codecs::default());
        codecs.register_key(RING, Arc::new(RingCodec));
        codecs.register_key(UPDATES, Arc::new(LwwMap::<serde_json::Value>::codec()));
        let meta =
            Trailer { compact: true, own_types: true, announcements, ..Trailer::default() }.around(&Bytes::new());
        let local = |n| LocalNode { name: large_ring::id(n).into(), addr: address(n), meta: meta.clone() };
        let nonces = || StdRng::seed_from_u64(seed);
        let alone = |n| Swim::new(SwimConfig::lan(), local(n), SmallRng::seed_from_u64(seed), nonces(), now).members();
        let all = ResumeState { members: (0..count).flat_map(alone).collect(), left: false, seeds: Vec::new() };
        let node = |n| {
            let rng = SmallRng::seed_from_u64(rng.random());
            let mut swim = Swim::resume(SwimConfig::lan(), local(n), rng, nonces(), now, all.clone());
            skip_repair(&mut swim, now);
            let config = GossipConfig { node: Some(local(n).name), ..GossipConfig::default() };
            let mut store = GossipStore::new(config, codecs.clone());
            store.set_full_encoding_needed(false);
            Cores { swim, store, timer: None }
        };
        let nodes = (0..count).map(node).collect();
        let (under_way, timers, streams, arrivals) = Default::default();
        let mut cluster =
            Self { nodes, now, rng, under_way, timers, streams, arrivals, loss: 0.0, sent: 0, packets: 0 };
        (0..count).for_each(|n| cluster.handle_outputs(n));
        // Run long enough for every node to announce itself.
        cluster.run(Duration::from_secs(2));
        cluster
    }

    /// Writes a small update at a random node. Returns the time that it took to reach each node, in ascending order.
    ///
    /// # Panics
    /// When it does not reach all within a minute.
    pub fn update(&mut self) -> Vec<Duration> {
        self.update_with(self.now.unix_millis().into())
    }

    /// Like [`LargeCluster::update`], but overwrites the value with this one.
    pub fn update_with(&mut self, value: serde_json::Value) -> Vec<Duration> {
        let begun = self.now.mono;
        let mut update = LwwMap::<serde_json::Value>::default();
        update.insert(self.now, "at", value);
        let writer = self.rng.random_range(0..self.nodes.len());
        self.write(writer, UPDATES, &Value::new(update));
        while self.arrivals.len() < self.nodes.len() {
            assert!(
                self.now.mono - begun < Duration::from_secs(60),
                "the update reached only {} nodes",
                self.arrivals.len()
            );
            self.run(Duration::from_secs(1));
        }
        self.arrivals.drain(..).map(|at| at - begun).collect()
    }

    fn write(&mut self, n: usize, key: &str, change: &Value) {
        self.nodes[n].store.join(self.now, key, change).unwrap();
        self.handle_outputs(n);
    }

    /// Returns the number of streams that all nodes have opened.
    #[must_use]
    pub fn streams(&self) -> usize {
        self.streams.len()
    }

    /// Returns the current virtual time.
    #[must_use]
    pub const fn now(&self) -> Instant {
        self.now.mono
    }

    /// Lets time pass.
    pub fn run(&mut self, time: Duration) {
        let end = self.now.mono + time;
        loop {
            let arrival = self.under_way.front().map(|(at, ..)| *at);
            let timer = self.timers.peek().map(|Reverse((at, _))| *at);
            let next = arrival.into_iter().chain(timer).fold(end, Instant::min);
            self.now = self.now + next.saturating_duration_since(self.now.mono);
            if arrival == Some(next) {
                let (_, n, input) = self.under_way.pop_front().unwrap();
                self.nodes[n].swim.handle(self.now, input);
                self.handle_outputs(n);
            } else if timer == Some(next) {
                let Reverse((at, n)) = self.timers.pop().unwrap();
                self.wake(n, at);
            } else {
                return;
            }
        }
    }

    fn wake(&mut self, n: usize, at: Instant) {
        let node = &mut self.nodes[n];
        if node.timer.take_if(|timer| *timer == at).is_some() {
            node.swim.handle(self.now, Input::Tick);
            if node.store.next_deadline().is_some_and(|due| due <= at) {
                node.store.handle(self.now, gossip::Input::Tick);
            }
            self.handle_outputs(n);
        }
    }

    /// Handles a node's outputs, as its actors would.
    fn handle_outputs(&mut self, n: usize) {
        loop {
            if let Some(output) = self.nodes[n].store.poll_output() {
                self.handle_store_output(n, output);
            } else if let Some(output) = self.nodes[n].swim.poll_output() {
                self.handle_swim_output(n, output);
            } else {
                break;
            }
        }
        let node = &mut self.nodes[n];
        let next = node.swim.next_deadline().into_iter().chain(node.store.next_deadline()).min();
        if std::mem::replace(&mut node.timer, next) != next {
            self.timers.extend(next.map(|at| Reverse((at, n))));
        }
    }

    fn handle_store_output(&mut self, n: usize, output: gossip::Output) {
        let swim = &mut self.nodes[n].swim;
        let now = self.now;
        match output {
            gossip::Output::Broadcast(broadcast) => {
                let is_own = broadcast.local;
                swim.handle(now, Input::Broadcast(broadcast));
                if is_own {
                    swim.handle(now, Input::GossipWrites(1));
                }
            }
            gossip::Output::Send(outbound) => swim.handle(now, Input::Send(vec![outbound])),
            gossip::Output::Changed { key, .. } if &*key == UPDATES => self.arrivals.push(now.mono),
            _ => {}
        }
    }

    fn handle_swim_output(&mut self, n: usize, output: Output) {
        let Cores { swim, store, .. } = &mut self.nodes[n];
        let now = self.now;
        let from = address(n);
        self.packets += u64::from(matches!(output, Output::SendPacket { .. }));
        match output {
            Output::SendPacket { bytes, .. } if self.rng.random_bool(self.loss) => self.sent += bytes.len() as u64,
            Output::SendPacket { to, bytes } => self.send(number(to), bytes.len(), Input::Packet { from, bytes }),
            Output::OpenStream { exchange, to, bytes, .. } => {
                let (label, message) = decode(&bytes, StreamSide::Accepted);
                let there = ExchangeId(INBOUND | self.streams.len() as u64);
                self.streams.push((n, exchange));
                self.send(number(to), bytes.len(), Input::StreamRequest { exchange: there, from, label, message });
            }
            Output::RespondStream { exchange, bytes } => {
                let (to, exchange) = self.streams[(exchange.0 & !INBOUND) as usize];
                let result = Ok(bytes.as_ref().map(|bytes| decode(bytes, StreamSide::Dialed).1));
                self.send(to, bytes.map_or(0, |bytes| bytes.len()), Input::StreamReply { exchange, result });
            }
            Output::NeedUserState { exchange, room, own_types: ours, .. } => {
                swim.handle(now, Input::UserState { exchange, bytes: store.local_state_within(room, ours) });
            }
            Output::RemoteState { bytes, join } => store.handle(now, gossip::Input::RemoteState { bytes, join }),
            Output::UserMessage { bytes } => store.handle(now, gossip::Input::UserMessage(bytes)),
            _ => {}
        }
    }

    fn send(&mut self, to: usize, bytes: usize, input: Input) {
        self.sent += bytes as u64;
        self.under_way.push_back((self.now.mono + LATENCY, to, input));
    }
}

/// Simulates the heartbeats of a ring's instances. They write one after another, each on its own node.
pub struct Heartbeats {
    ring: Desc,
    period: Duration,
    /// The write time and timestamp of each heartbeat.
    written: Vec<(Instant, i64)>,
}

impl Heartbeats {
    /// Gives every node the same ring.
    pub fn new(cluster: &mut LargeCluster, instances: usize, tokens: usize, period: Duration) -> Self {
        let mut ring = large_ring::desc(instances, tokens);
        for index in 0..instances {
            let last = cluster.now.unix - period + period * index as u32 / instances as u32;
            ring = large_ring::with_heartbeat(&ring, index, last.as_secs() as i64);
        }
        for Cores { store, .. } in &mut cluster.nodes {
            store.join(cluster.now, RING, &Value::new(ring.clone())).unwrap();
            while store.poll_output().is_some() {}
        }
        Self { ring, period, written: Vec::new() }
    }

    /// Lets time pass.
    pub fn run(&mut self, cluster: &mut LargeCluster, time: Duration) {
        let end = cluster.now.mono + time;
        let instances = self.ring.instances.len();
        while cluster.now.mono < end {
            let index = self.written.len() % instances;
            let date = cluster.now.unix_secs();
            let heartbeat = Value::new(large_ring::heartbeat(&self.ring, index, date));
            cluster.write(index % cluster.nodes.len(), RING, &heartbeat);
            self.written.push((cluster.now.mono, date));
            cluster.run(self.period / instances as u32);
        }
    }

    /// Takes the heartbeats written during a one-second window that ended `ago` before now, and returns the fraction
    /// that has not arrived yet, averaged over all nodes.
    #[must_use]
    pub fn missing(&self, cluster: &LargeCluster, ago: Duration) -> f64 {
        let is_due = |at: Instant| (ago..ago + Duration::from_secs(1)).contains(&(cluster.now.mono - at));
        let due = self.written.iter().enumerate().filter(|(_, (at, _))| is_due(*at));
        let due: Vec<_> =
            due.map(|(turn, (_, date))| (large_ring::id(turn % self.ring.instances.len()), *date)).collect();
        let missing = |node: &Cores| {
            let entry = node.store.get(RING).unwrap();
            let ring: &Desc = entry.value.downcast_ref().unwrap();
            due.iter().filter(|(id, date)| ring.instances[id.as_str()].timestamp < *date).count()
        };
        cluster.nodes.iter().map(missing).sum::<usize>() as f64 / (due.len() * cluster.nodes.len()) as f64
    }
}

/// Completes the pending push/pulls without exchanging any state.
///
/// A resumed `Swim` starts push/pulls to fetch missed updates, but the simulated nodes have missed none.
fn skip_repair(swim: &mut Swim, now: Now) {
    while let Some(output) = swim.poll_output() {
        match output {
            Output::NeedUserState { exchange, .. } => {
                swim.handle(now, Input::UserState { exchange, bytes: Bytes::new() });
            }
            Output::OpenStream { exchange, .. } => swim.handle(now, Input::StreamReply { exchange, result: Ok(None) }),
            _ => {}
        }
    }
}

fn decode(bytes: &[u8], side: StreamSide) -> (Label, StreamMessage) {
    let mut decoder = StreamDecoder::new(&SwimConfig::lan().packet, side);
    decoder.feed(bytes).unwrap();
    let message = decoder.poll().unwrap().expect("a whole message");
    (decoder.label().clone(), message)
}

fn address(n: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], u16::try_from(n + 1).unwrap()))
}

fn number(address: SocketAddr) -> usize {
    usize::from(address.port()) - 1
}
