//! Checks that large or slow work does not block a node: values with many entries, state that exceeds the push/pull
//! limit, and a store that hangs.
//!
//! Takes about 30 s, because the store must hang for longer than a heartbeat timeout.

use std::sync::Arc;
use std::time::Duration;

use annulus::clock::Now;
use annulus::config::StoreKind;
use annulus::kv::{CasOutcome, Codec, LwwMap, StoreError, Value};
use annulus::ring::{Desc, InstanceState, RingOptions, Snapshot};
use annulus::{JSON_PREFIX, Node, NodeEvent};
use annulus_core::kv::gossip::{GossipConfig, GossipStore, Input, Output};
use annulus_core::kv::pair::KeyValuePair;
use annulus_core::kv::types::lww_map::LWW_MAP_CODEC;
use annulus_core::kv::{CasAction, Codecs};
use annulus_core::ring::{Instance, RingCodec};
use annulus_core::test_support::growth::assert_near_linear;
use annulus_core::wire::message::StreamMessage;
use annulus_core::wire::{PacketOptions, encode_request};
use annulus_testkit::checks::workload::Workload;
use annulus_testkit::cluster::fleet::{self, Fleet, is_complete, until};
use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::io::AsyncWriteExt as _;

type Map = LwwMap<String>;

const MINUTE: Duration = Duration::from_secs(60);

fn names(size: usize) -> impl Iterator<Item = String> {
    (0..size).map(|number| format!("entry {number}"))
}

fn map(now: Now, size: usize) -> Map {
    let mut map = Map::new();
    names(size).for_each(|name| map.insert(now, name, "text".to_owned()));
    map
}

fn store() -> GossipStore {
    let codecs = Arc::new(Codecs::default());
    codecs.register("m/", Arc::new(Map::codec()));
    GossipStore::new(GossipConfig::default(), codecs)
}

/// The payload of a gossiped update.
fn update(key: &str, map: Map) -> Bytes {
    let value = Map::codec().encode(&Value::new(map)).unwrap().into();
    KeyValuePair { key: key.into(), value, codec: LWW_MAP_CODEC.into(), ..Default::default() }.to_bytes()
}

fn polled(store: &mut GossipStore) -> usize {
    std::iter::from_fn(|| store.poll_output()).filter(|output| matches!(output, Output::Broadcast(_))).count()
}

#[test]
fn value_operations_scale_linearly_with_entry_count() {
    println!("| what | n: time | growth |");
    assert_near_linear("a large value merged, and again", [500, 1000, 2000], |size| {
        let now = Now::read();
        let mut store = store();
        let [first, second] = [now, now + MINUTE].map(|at| update("m/x", map(at, size)));
        Box::new(move || {
            for update in [first, second] {
                store.handle(now + MINUTE, Input::UserMessage(update));
            }
            assert_eq!(polled(&mut store), 2);
        })
    });
    assert_near_linear("a large value written, and again", [500, 1000, 2000], |size| {
        let mut store = store();
        let now = Now::read();
        let values = [now, now + MINUTE].map(|at| Value::new(map(at, size)));
        Box::new(move || {
            for value in values {
                store.cas(now + MINUTE, "m/x", &mut |_| CasAction::Write(value.clone())).unwrap();
            }
            assert_eq!(polled(&mut store), 2);
        })
    });
    assert_near_linear("a small change of a large value", [500, 1000, 2000], |size| {
        let mut store = store();
        let now = Now::read();
        store.handle(now, Input::UserMessage(update("m/x", map(now, size))));
        Box::new(move || store.handle(now, Input::UserMessage(update("m/x", map(now + MINUTE, 1)))))
    });
    assert_near_linear("old tombstones that bury what is alive", [500, 1000, 2000], |size| {
        let mut store = store();
        let long_ago = Now::read();
        let mut removed = map(long_ago, size);
        names(size).for_each(|name| _ = removed.remove(long_ago + MINUTE, &name));
        store.handle(long_ago, Input::UserMessage(update("m/x", map(long_ago, size))));
        polled(&mut store);
        let update = update("m/x", removed);
        Box::new(move || {
            store.handle(long_ago + MINUTE * 60, Input::UserMessage(update));
            assert_eq!(polled(&mut store), 1, "the update is forwarded in full");
        })
    });
}

#[test]
fn ring_operations_scale_linearly_with_instance_count() {
    let ring = |size: u32, timestamp: i64| {
        let instance = |number: u32| {
            let tokens: Vec<u32> = (0..8).map(|token: u32| number.wrapping_mul(2_654_435_761) ^ token << 28).collect();
            let mut instance = Instance {
                addr: format!("10.0.0.1:{number}").into(),
                timestamp,
                state: InstanceState::Active,
                tokens: tokens.into(),
                ..Instance::default()
            };
            instance.normalize();
            (Arc::from(format!("instance-{number}")), instance)
        };
        Desc { instances: (0..size).map(instance).collect(), ..Desc::default() }
    };
    assert_near_linear("a ring decoded, joined and shown", [200, 400, 800], |size| {
        let now = Now::read();
        let rings = [1, 2].map(|second| ring(size as u32, now.unix_secs() - second));
        let bytes = rings.map(|ring| RingCodec.encode(&Value::new(ring)).unwrap());
        Box::new(move || {
            let [newer, older] = bytes.map(|bytes| RingCodec.decode(&bytes).unwrap());
            let joined = older.join(&newer, now).unwrap().value;
            let snapshot = Snapshot::build(joined.downcast_ref::<Desc>().unwrap(), &RingOptions::default(), now.unix);
            assert_eq!(snapshot.instances().len(), size);
            assert_eq!(snapshot.ownership().len(), size);
        })
    });
}

/// Whether `ANNULUS_SOAK` was set at build time, as in `ANNULUS_SOAK=whole cargo test --release`. The larger sizes need
/// an optimised build, which is about twenty times faster.
const IS_WHOLE: bool = option_env!("ANNULUS_SOAK").is_some();

/// The number of entries in the map that two nodes share.
const ENTRIES: usize = if IS_WHOLE { 40_000 } else { 10_000 };

fn json(size: usize, text: &str) -> LwwMap<serde_json::Value> {
    let mut map = LwwMap::new();
    names(size).for_each(|name| map.insert(Now::read(), name, text.into()));
    map
}

async fn put(node: &Node, key: &str, size: usize, text: &str) -> Result<CasOutcome, StoreError> {
    let value = Value::new(json(size, text));
    node.store().cas(key, Box::new(move |_| CasAction::Write(value.clone()))).await
}

/// Returns the number of entries under the key that have this text.
async fn has(node: &Node, key: &str, text: &str) -> usize {
    let Some(entry) = node.store().get(key).await.unwrap() else { return 0 };
    let map: &LwwMap<serde_json::Value> = entry.value.downcast_ref().unwrap();
    map.iter().filter(|(_, value)| *value == text).count()
}

/// Starts two nodes with long timeouts, because one large value takes a second in an unoptimised build.
async fn two_nodes() -> Fleet {
    Fleet::start(2, |_, config| {
        config.memberlist.probe_interval = Some(Duration::from_secs(5));
        config.memberlist.probe_timeout = Some(Duration::from_secs(2));
        config.memberlist.gossip_interval = Some(Duration::from_millis(200));
        config.memberlist.pull_push_interval = Some(Duration::from_secs(3600));
        config.memberlist.obsolete_entries_timeout = Duration::from_secs(3 * 3600);
    })
    .await
}

fn suspicions(event: &NodeEvent) -> bool {
    matches!(event, NodeEvent::MemberSuspected { .. } | NodeEvent::MemberFailed { .. })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_updates_from_an_unknown_peer_cause_no_suspicion() {
    let fleet = two_nodes().await;
    let mut events: Vec<_> = fleet.nodes.iter().map(Node::events).collect();
    let key = format!("{JSON_PREFIX}x");
    // Each value is 2.5 MB in an optimised build.
    let size = if IS_WHOLE { ENTRIES * 3 } else { ENTRIES };
    for text in ["one", "two"] {
        let value = LwwMap::<serde_json::Value>::codec().encode(&Value::new(json(size, text))).unwrap().into();
        let pair = KeyValuePair { key: key.clone(), value, codec: LWW_MAP_CODEC.into(), ..Default::default() };
        let message = StreamMessage::User(pair.to_bytes());
        let bytes = encode_request(&message, &PacketOptions::default(), &mut rand::rng());
        let mut stream = tokio::net::TcpStream::connect(fleet.nodes[0].gossip_addr().unwrap()).await.unwrap();
        stream.write_all(&bytes).await.unwrap();
        stream.shutdown().await.unwrap();
    }
    for node in &fleet.nodes {
        until("every node has it", async || has(node, &key, "two").await == size).await;
    }
    for events in &mut events {
        let seen: Vec<_> = std::iter::from_fn(|| events.next().now_or_never().flatten()).filter(suspicions).collect();
        assert!(seen.is_empty(), "{seen:?}");
    }
    fleet.stop().await;
}

async fn blob(node: &Node, key: &str) -> usize {
    let Some(entry) = node.store().get(key).await.unwrap() else { return 0 };
    entry.value.downcast_ref::<Map>().unwrap().get("blob").map_or(0, String::len)
}

/// How long the store hangs. Exceeds the heartbeat timeout.
const HANGS: Duration = Duration::from_secs(7);

/// Starts three nodes with their ring in this store, and a heartbeat timeout close to the store's minimum.
async fn fleet_in(kind: StoreKind, host: String) -> Fleet {
    Fleet::start(3, move |_, config| {
        config.kv.store = kind;
        config.kv.consul.host.clone_from(&host);
        config.kv.etcd.endpoints = vec![host.clone()];
        config.rings[0].heartbeat_timeout = Duration::from_secs(5);
    })
    .await
}

async fn endures(fleet: Fleet, hang: impl FnOnce(), go_on: impl FnOnce()) {
    let workload = Workload::lookups(&fleet.nodes);
    workload.wait_for_progress().await;
    hang();
    fleet.assert_stable_for(HANGS).await;
    go_on();
    fleet.wait_for_heartbeats().await;
    workload.wait_for_progress().await;
    workload.stop().await.assert_lookups();
    fleet.stop().await;
}
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hung_etcd_is_detected_before_any_instance_turns_unhealthy() {
    let Some(etcd) = annulus_testkit::servers::etcd::Etcd::start() else { return };
    let fleet = fleet_in(StoreKind::Etcd, etcd.host()).await;
    endures(fleet, || etcd.pause(), || etcd.resume()).await;
}
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hung_consul_is_detected_before_any_instance_turns_unhealthy() {
    let Some(consul) = annulus_testkit::servers::consul::Consul::start() else { return };
    let fleet = fleet_in(StoreKind::Consul, consul.host()).await;
    endures(fleet, || consul.pause(), || consul.resume()).await;
}

#[test]
fn heartbeat_timeout_too_short_to_detect_a_hung_store_is_rejected() {
    for (store, rate, seconds, good) in [
        (StoreKind::Memberlist, 1.0, 16, true),
        (StoreKind::Etcd, 1.0, 17, false),
        (StoreKind::Etcd, 0.1, 18, true),
        (StoreKind::Consul, 1.0, 17, false),
        (StoreKind::Consul, 1.0, 18, true),
        (StoreKind::Consul, 0.1, 26, false),
        (StoreKind::Consul, 0.1, 27, true),
    ] {
        let mut config = fleet::config(1);
        config.kv.store = store;
        config.kv.consul.watch_rate_limit = rate;
        config.kv.etcd.endpoints = vec!["127.0.0.1:2379".into()];
        config.rings[0].heartbeat_period = Duration::from_secs(15);
        config.rings[0].heartbeat_timeout = Duration::from_secs(seconds);
        let found = config.validate().err().map(|error| error.to_string()).unwrap_or_default();
        assert_eq!(!found.contains("rings[0].heartbeat_timeout"), good, "{store:?} {rate} {seconds}: {found}");
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn store_operations_scale_linearly_with_key_count() {
        let full = |size: usize, now: Now| {
            let mut store = store();
            (0..size).for_each(|key| {
                let mut small = map(now, 2);
                small.remove(now, "entry 0");
                store.handle(now, Input::UserMessage(update(&format!("m/{key}"), small)));
            });
            polled(&mut store);
            store
        };
        assert_near_linear("a push/pull, both ways", [250, 500, 1000], |size| {
            let now = Now::read();
            let here = full(size, now);
            let mut there = store();
            Box::new(move || {
                for _ in 0..2 {
                    there.handle(now, Input::RemoteState { bytes: here.local_state(), join: false });
                }
                assert_eq!(polled(&mut there), size);
            })
        });
        assert_near_linear("a push/pull without room for all", [250, 500, 1000], |size| {
            let here = full(size, Now::read());
            Box::new(move || assert!(here.local_state_within(30 * size, true).len() <= 30 * size))
        });
        assert_near_linear("a list, and forgetting tombstones", [250, 500, 1000], |size| {
            let now = Now::read();
            let mut store = full(size, now);
            Box::new(move || {
                assert_eq!(store.list("m/").len(), size);
                let later = now + MINUTE * 30;
                while store.next_deadline().is_some_and(|at| at <= later.mono) {
                    store.handle(later, Input::Tick);
                }
                assert_eq!(store.stats().tombstones_removed, size as u64);
            })
        });
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn values_beyond_a_push_pull_arrive_in_pages() {
        const MIB: usize = 1 << 20;
        let mut fleet = Fleet::empty(|_, config| {
            config.memberlist.probe_interval = Some(MINUTE);
            config.memberlist.pull_push_interval = Some(MINUTE);
            config.memberlist.stream_timeout = Some(MINUTE);
        });
        let start = async |fleet: &mut Fleet, number| {
            let node = fleet.builder(number).codec("big/", Arc::new(Map::codec())).start().await.unwrap();
            fleet.nodes.push(node);
        };
        start(&mut fleet, 1).await;
        let one = fleet.nodes[0].clone();
        // The node has no peers yet, so no value is broadcast.
        for key in ["big/a", "big/b", "big/c"] {
            let mut map = Map::new();
            map.insert(Now::read(), "blob", "x".repeat(9 * MIB));
            let value = Value::new(map);
            one.store().cas(key, Box::new(move |_| CasAction::Write(value.clone()))).await.unwrap();
        }
        until("the ring has the first node", async || is_complete(&one, 1)).await;

        start(&mut fleet, 2).await;
        fleet.complete().await;
        let two = fleet.nodes[1].clone();
        assert_eq!(blob(&two, "big/a").await + blob(&two, "big/b").await + blob(&two, "big/c").await, 27 * MIB);
        fleet.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn consecutive_large_map_writes_cause_no_suspicion() {
        let fleet = two_nodes().await;
        let mut events: Vec<_> = fleet.nodes.iter().map(Node::events).collect();
        let key = format!("{JSON_PREFIX}x");
        for text in ["one", "two"] {
            put(&fleet.nodes[0], &key, ENTRIES, text).await.unwrap();
        }
        until("the other node has it", async || has(&fleet.nodes[1], &key, "two").await == ENTRIES).await;
        for events in &mut events {
            let seen: Vec<_> =
                std::iter::from_fn(|| events.next().now_or_never().flatten()).filter(suspicions).collect();
            assert!(seen.is_empty(), "{seen:?}");
        }
        fleet.stop().await;
    }
}
