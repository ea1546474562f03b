//! Stores with their transfers, on a network that loses every broadcast by default.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::clock::Now;
use crate::kv::gossip::transfer::{Envelope, Outgoing, Request, Response, ScopeStatus, Transfers};
use crate::kv::gossip::{GossipConfig, GossipStore, Input, Output, Peer};
use crate::kv::{Codecs, LwwMap, Value};
use crate::wire::NodeName;
use crate::wire::compact::Outbound;

pub(super) const PREFIX: &str = "app/";
pub(super) const TICK: Duration = Duration::from_millis(100);

pub(super) struct Member {
    pub(super) store: GossipStore,
    pub(super) transfers: Transfers,
    pub(super) codecs: Arc<Codecs>,
    is_live: bool,
    /// Whether packets and connections to this member fail.
    pub(super) firewalled: bool,
}

pub(super) struct Fleet {
    pub(super) members: Vec<Member>,
    pub(super) now: Now,
    pub(super) rng: StdRng,
    /// The share of transfer requests that fail.
    pub(super) failure_rate: f64,
    /// Whether comparisons are sent, so that periodic repair runs.
    pub(super) compares: bool,
    /// Whether a writer's broadcasts are sent, once to each member.
    pub(super) broadcasts: bool,
    /// The share of packets that are lost.
    pub(super) loss: f64,
    /// The bytes of all packets and streams.
    pub(super) traffic: usize,
}

fn name(number: usize) -> NodeName {
    format!("n{number}").into()
}

fn number(name: &NodeName) -> usize {
    name.as_str()[1..].parse().unwrap()
}

impl Fleet {
    pub(super) fn new(seed: u64) -> Self {
        let rng = StdRng::seed_from_u64(seed);
        Self {
            members: Vec::new(),
            now: Now::read(),
            rng,
            failure_rate: 0.0,
            compares: false,
            broadcasts: false,
            loss: 0.0,
            traffic: 0,
        }
    }

    pub(super) fn add(&mut self) -> usize {
        self.add_with(&[PREFIX], |_| ())
    }

    pub(super) fn add_with(&mut self, prefixes: &[&str], configure: impl FnOnce(&mut GossipConfig)) -> usize {
        let number = self.members.len();
        let codecs = Arc::new(Codecs::default());
        for prefix in prefixes {
            codecs.register(prefix, Arc::new(LwwMap::<String>::codec()));
        }
        let mut config = GossipConfig { node: Some(name(number)), page_bytes: 500, ..GossipConfig::default() };
        configure(&mut config);

        let store = GossipStore::new(config, codecs.clone());
        let mut transfers = Transfers::new(self.now, name(number), &store, true);
        transfers.joined(self.now);
        self.members.push(Member { store, transfers, codecs, is_live: true, firewalled: false });
        self.announce();
        number
    }

    pub(super) fn set_live(&mut self, number: usize, is_live: bool) {
        self.members[number].is_live = is_live;
        self.announce();
    }

    pub(super) fn live(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|number| self.members[*number].is_live).collect()
    }

    fn announce(&mut self) {
        for local in self.live() {
            let others = self.live().into_iter().filter(|other| *other != local);
            let peer = |other: usize| Peer { name: name(other), compact: true, durable: None };
            let peers = others.map(peer).collect();
            self.members[local].store.set_peers(self.now.mono, peers);
        }
    }

    /// Writes `count` keys of about `size` bytes, whose names start with `start`.
    pub(super) fn fill(&mut self, at: usize, start: &str, count: usize, size: usize) {
        let mut map = LwwMap::new();
        map.insert(self.now, format!("by {at}"), "x".repeat(size));
        let value = Value::new(map);
        for key in 0..count {
            self.members[at].store.join(self.now, &format!("{start}{key:05}"), &value).unwrap();
        }
    }

    pub(super) fn keys(&self, at: usize) -> Vec<String> {
        self.members[at].store.list(PREFIX)
    }

    pub(super) fn status(&self, at: usize) -> ScopeStatus {
        let member = &self.members[at];
        let mut scopes = member.transfers.status(self.now, &member.store).into_iter();
        scopes.find(|(scope, _)| scope.name == PREFIX).unwrap().1
    }

    #[track_caller]
    pub(super) fn until(&mut self, condition: impl Fn(&Self) -> bool) {
        let end = self.now.mono + Duration::from_secs(300);
        while !condition(self) {
            assert!(self.now.mono < end, "{:#?}", self.members.last().map(|member| &member.transfers));
            self.pass(TICK);
        }
    }

    #[track_caller]
    pub(super) fn catch_up(&mut self, at: usize) {
        self.until(|fleet| fleet.status(at).progress.is_none());
    }

    /// Advances time. Each member makes one round of requests per tick.
    pub(super) fn pass(&mut self, time: Duration) {
        let end = self.now.mono + time;
        while self.now.mono < end {
            self.now = self.now + TICK;
            self.live().into_iter().for_each(|local| self.run(local));
        }
    }

    fn run(&mut self, local: usize) {
        let member = &mut self.members[local];
        member.store.handle(self.now, Input::Tick);
        member.transfers.step(self.now, &mut member.store);
        while let Some(request) = self.members[local].transfers.poll_request() {
            let result = self.serve(&request);
            if let Ok(response) = &result {
                self.merge(local, response.pairs.clone());
            }
            let member = &mut self.members[local];
            member.transfers.completed(self.now, &mut member.store, request.id, result);
        }
        while let Some(output) = self.members[local].store.poll_output() {
            match output {
                Output::Send(Outbound::ToMember { to, bytes }) => self.deliver(number(&to), bytes),
                Output::Send(Outbound::ToRandomPeer(bytes)) => self.compare(local, bytes),
                Output::Broadcast(broadcast) if self.broadcasts && broadcast.local => {
                    for to in self.live().into_iter().filter(|to| *to != local) {
                        self.deliver(to, broadcast.payload.clone());
                    }
                }
                _ => {}
            }
        }
    }

    fn compare(&mut self, local: usize, message: Bytes) {
        let others: Vec<usize> = self.live().into_iter().filter(|other| *other != local).collect();
        match others.choose(&mut self.rng) {
            Some(to) if self.compares => self.deliver(*to, message),
            _ => self.members[local].store.fallback.reply_received(),
        }
    }

    fn deliver(&mut self, to: usize, message: Bytes) {
        self.traffic += message.len();
        if self.loss > 0.0 && self.rng.random_bool(self.loss) {
            return;
        }
        let member = &mut self.members[to];
        if !member.firewalled && !member.transfers.intercept(self.now, &mut member.store, &message) {
            member.store.handle(self.now, Input::UserMessage(message));
        }
    }

    fn serve(&mut self, request: &Outgoing) -> Result<Envelope<Response>, String> {
        let to = number(&request.to);
        if self.members[to].firewalled || self.rng.random_bool(self.failure_rate) {
            return Err("connection refused".to_owned());
        }
        let message = request.message.encode();

        let request = Envelope::<Request>::decode(message.clone()).unwrap();
        self.merge(to, request.pairs);
        let member = &mut self.members[to];
        let response = member.transfers.respond(self.now, &mut member.store, &request.header).encode();
        self.traffic += message.len() + response.len();
        Ok(Envelope::decode(response).unwrap())
    }

    fn merge(&mut self, at: usize, pairs: Bytes) {
        let mut page = GossipStore::begin_page(pairs);
        while self.members[at].store.merge_next(self.now, &mut page) {}
    }
}
