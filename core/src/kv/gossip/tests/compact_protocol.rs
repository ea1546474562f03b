//! Stores that exchange compact messages over a lossy network converge without a full state exchange.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::clock::Now;
use crate::kv::gossip::{GossipConfig, GossipStore, Input, Output};
use crate::kv::pair::KeyValuePair;
use crate::kv::{CasAction, CborCodec, Codec, CodecError, Codecs, Joined, LwwMap, Value, ValueError};
use crate::test_support::seeds::seeds;
use crate::wire::NodeName;
use crate::wire::compact::Outbound;
use crate::wire::compact::{Compact, CompactMessage, is_compact};

const FLAGS: &str = "flags";
const SECOND: Duration = Duration::from_secs(1);

/// Nodes whose messages are either delivered immediately or lost.
pub(super) struct Cluster {
    pub(super) stores: Vec<GossipStore>,
    pub(super) rng: StdRng,
    pub(super) now: Now,
    /// The percentage of messages that are lost.
    pub(super) loss: u32,
    /// The number of full state exchanges.
    exchanges: usize,
    /// Bytes of compact messages.
    said: usize,
}

fn name(number: usize) -> NodeName {
    NodeName::from(format!("n{number}"))
}

impl Cluster {
    pub(super) fn new(nodes: usize, codec: impl Fn(&Codecs), seed: u64) -> Self {
        let store = |number| {
            let codecs = Arc::new(Codecs::default());
            codec(&codecs);
            let mut store =
                GossipStore::new(GossipConfig { node: Some(name(number)), ..GossipConfig::default() }, codecs);
            store.set_full_encoding_needed(false);
            store
        };
        let stores = (0..nodes).map(store).collect();
        Self { stores, rng: StdRng::seed_from_u64(seed), now: Now::read(), loss: 0, exchanges: 0, said: 0 }
    }

    fn other(&mut self, than: usize) -> usize {
        (than + self.rng.random_range(1..self.stores.len())) % self.stores.len()
    }

    /// Executes the stores' outputs until none remain.
    pub(super) fn settle(&mut self) {
        loop {
            let mut quiet = true;
            for number in 0..self.stores.len() {
                while let Some(output) = self.stores[number].poll_output() {
                    quiet = false;
                    self.carry_out(number, output);
                }
            }
            if quiet {
                return;
            }
        }
    }

    fn carry_out(&mut self, from: usize, output: Output) {
        match output {
            Output::Broadcast(broadcast) => {
                let bytes = match broadcast.beats.is_empty() {
                    true => broadcast.payload,
                    false => Compact { from: name(from), body: CompactMessage::Beats(broadcast.beats) }.encode(),
                };
                for to in (0..self.stores.len()).filter(|to| *to != from) {
                    self.send(to, bytes.clone());
                }
            }
            Output::Send(Outbound::ToMember { to, bytes }) => {
                let to = to.as_str()[1..].parse().unwrap();
                self.send(to, bytes);
            }
            Output::Send(Outbound::ToRandomPeer(bytes)) => {
                let to = self.other(from);
                self.send(to, bytes);
            }
            Output::Send(Outbound::PushPull) => {
                self.exchanges += 1;
                let with = self.other(from);
                let states = [from, with].map(|number| self.stores[number].local_state());
                for (to, bytes) in [with, from].into_iter().zip(states) {
                    self.stores[to].handle(self.now, Input::RemoteState { bytes, join: false });
                }
            }
            _ => {}
        }
    }

    fn send(&mut self, to: usize, bytes: bytes::Bytes) {
        if is_compact(&bytes) {
            self.said += bytes.len();
        }
        if self.rng.random_range(0..100) >= self.loss {
            self.stores[to].handle(self.now, Input::UserMessage(bytes));
        }
    }

    pub(super) fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now.mono < end.mono {
            self.now = self.now + Duration::from_millis(100);
            for store in &mut self.stores {
                store.handle(self.now, Input::Tick);
            }
            self.settle();
        }
    }

    fn write(&mut self, at: usize, entry: &str, value: Option<u32>) {
        let now = self.now;
        let write = |map: Option<&Value>| {
            let mut map = map.and_then(Value::downcast_ref::<LwwMap<u32>>).cloned().unwrap_or_default();
            match value {
                Some(value) => map.insert(now, entry, value),
                None => drop(map.remove(now, entry)),
            }
            CasAction::Write(Value::new(map))
        };
        self.stores[at].cas(now, FLAGS, &mut { write }).unwrap();
        self.settle();
    }

    fn maps(&self) -> Vec<Vec<(String, u32)>> {
        let map = |store: &GossipStore| {
            let entry = store.get(FLAGS);
            let map = entry.and_then(|entry| entry.value.downcast_ref::<LwwMap<u32>>().cloned()).unwrap_or_default();
            map.iter().map(|(name, value)| (name.to_owned(), *value)).collect()
        };
        self.stores.iter().map(map).collect()
    }

    fn agree(&self) -> bool {
        self.maps().windows(2).all(|pair| pair[0] == pair[1])
    }
}

fn flags(codecs: &Codecs) {
    codecs.register(FLAGS, Arc::new(LwwMap::<u32>::codec()));
}

#[test]
fn lost_updates_are_repaired_within_seconds_without_a_full_exchange() {
    for seed in seeds(0..40) {
        let mut cluster = Cluster::new(5, flags, seed);
        cluster.loss = 60;
        for number in 0..30_u32 {
            let at = cluster.rng.random_range(0..5);
            let value = (number % 5 != 4).then_some(number);
            cluster.write(at, &format!("entry {}", number % 7), value);
        }
        cluster.loss = 10;
        cluster.pass(10 * SECOND);
        assert!(cluster.agree(), "seed {seed}: {:?}", cluster.maps());
        assert_eq!(cluster.exchanges, 0, "seed {seed}");
    }
}

#[test]
fn hundreds_of_differences_are_reconciled_without_a_full_exchange() {
    let mut cluster = Cluster::new(2, flags, 10);
    let mut map = LwwMap::new();
    map.insert(cluster.now, "a", 1_u32);
    let key = |number: usize| format!("{FLAGS}/{number}");
    cluster.loss = 100;
    for (store, count) in cluster.stores.iter_mut().zip([1000, 700]) {
        (0..count).for_each(|number| _ = store.join(cluster.now, &key(number), &Value::new(map.clone())).unwrap());
    }
    cluster.settle();
    cluster.loss = 0;
    cluster.pass(5 * SECOND);
    let has = (0..1000).filter(|number| cluster.stores[1].get(&key(*number)).is_some()).count();
    assert_eq!((has, cluster.exchanges), (1000, 0));
}

#[test]
fn missed_delete_is_repaired_and_the_key_stays_deleted() {
    let mut cluster = Cluster::new(3, flags, 7);
    cluster.write(0, "a", Some(1));
    cluster.pass(SECOND);
    assert!(cluster.agree() && cluster.stores[2].get(FLAGS).is_some());
    cluster.loss = 100;
    cluster.stores[1].delete(cluster.now, FLAGS).unwrap();
    cluster.settle();
    cluster.loss = 0;
    cluster.pass(10 * SECOND);
    assert!(cluster.stores.iter().all(|store| store.get(FLAGS).is_none()));
}

#[test]
fn converged_nodes_send_under_three_bytes_per_second() {
    let mut cluster = Cluster::new(3, flags, 8);
    cluster.write(0, "a", Some(1));
    cluster.pass(60 * SECOND);
    cluster.said = 0;
    cluster.pass(600 * SECOND);
    let bytes = cluster.said as f64 / 600.0 / 3.0;
    assert!(bytes < 3.0, "{bytes} bytes per second per node");
}

/// Messages for Go nodes must decode as key-value pairs, and compact messages for Annulus nodes must not.
#[test]
fn compact_message_never_decodes_as_a_key_value_pair() {
    for said in [CompactMessage::Request(vec![1]), CompactMessage::RequestSketch(64), CompactMessage::Beats(Vec::new())]
    {
        let bytes = Compact { from: name(1), body: said }.encode();
        assert!(KeyValuePair::from_bytes(bytes).is_err());
    }
}

/// A codec that encodes equal values differently on each node, so comparisons never converge.
struct Restless(u8);

impl Codec for Restless {
    fn id(&self) -> &str {
        "restless"
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>, CodecError> {
        let mut bytes = LwwMap::<u32>::codec().encode(value)?;
        bytes.push(self.0);
        Ok(bytes)
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, CodecError> {
        LwwMap::<u32>::codec().decode(&bytes[..bytes.len().saturating_sub(1)])
    }

    fn join(&self, stored: &Value, update: &Value, now: Now) -> Result<Joined, ValueError> {
        stored.join(update, now)
    }

    fn to_json(&self, value: &Value) -> Result<serde_json::Value, CodecError> {
        LwwMap::<u32>::codec().to_json(value)
    }
}

#[test]
fn incomparable_values_fall_back_to_rate_limited_full_exchanges() {
    let number = std::cell::Cell::new(0);
    let restless = |codecs: &Codecs| {
        number.set(number.get() + 1);
        codecs.register(FLAGS, Arc::new(Restless(number.get())));
    };
    let mut cluster = Cluster::new(2, restless, 9);
    cluster.write(0, "a", Some(1));
    cluster.pass(60 * SECOND);
    assert!(cluster.agree());
    assert!((1..30).contains(&cluster.exchanges), "{}", cluster.exchanges);
    assert!(cluster.said < 60 * 2 * 2000, "{} bytes", cluster.said);
}

#[test]
fn two_differing_copies_of_a_large_board_are_repaired_by_sending_one() {
    let codec = Arc::new(CborCodec::<LwwMap<u32>>::new("annulus.shards"));
    let mut cluster = Cluster::new(2, |codecs| codecs.register(FLAGS, codec.clone()), 0);
    for entry in 0..100 {
        cluster.write(0, &format!("{entry:0200}"), Some(1));
    }
    cluster.settle();

    cluster.loss = 100;
    cluster.write(0, "first", Some(1));
    cluster.write(1, "second", Some(2));
    cluster.write(1, &format!("{:0200}", 7), None);
    cluster.settle();
    cluster.loss = 0;
    cluster.now = cluster.now + 2 * SECOND;
    cluster.stores[0].handle(cluster.now, Input::Tick);
    cluster.settle();

    let state = cluster.stores[0].local_state();
    assert!(cluster.stores[1].local_state() == state, "the copies differ");
    assert_eq!(cluster.said / state.len(), 1);
}
