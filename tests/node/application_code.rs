//! Checks that application code (codecs, value types and callbacks) cannot stop a node, and that pending calls return
//! when a node stops.
//!
//! Takes about 15 s: five nodes receive thirty rounds of values that panic, and two nodes start and restart with
//! Consul.

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use annulus::clock::Now;
use annulus::config::{Config, StoreKind};
use annulus::kv::{Codec, CodecError, Kv, LwwMap, Mergeable, StoreError, Value};
use annulus::node::Exit;
use annulus::{Node, NodeEvent, WaitError};
use annulus_core::kv::{Admitted, CasAction, Known};
use annulus_testkit::checks::json_map;
use annulus_testkit::cluster::fleet::{
    Fleet, RING, WAIT_TIMEOUT, id, is_complete, two_stores, until, until_with_state,
};
use annulus_testkit::servers::consul::Consul;
use futures_util::StreamExt as _;
use serde_json::json;

/// A value type that panics in a method if it has an entry named after that method. The panics occur on every node but
/// the first, as if that node ran another version.
#[derive(PartialEq, Default, serde::Serialize, serde::Deserialize)]
struct Note(BTreeMap<String, u64>);

impl Note {
    fn at(&self, operation: &str) {
        if self.0.contains_key(operation) && has_bugs() {
            panic_in(operation);
        }
    }
}

/// Panics without running the panic hook. With `RUST_BACKTRACE`, the hook stalls the nodes for longer than their
/// heartbeat timeout.
fn panic_in(operation: &str) -> ! {
    std::panic::resume_unwind(Box::new(format!("a bug in {operation}")))
}

fn has_bugs() -> bool {
    let thread = std::thread::current();
    thread.name().is_some_and(|name| name.starts_with("annulus-") && name != format!("annulus-{}", id(1)))
}

impl Clone for Note {
    fn clone(&self) -> Self {
        self.at("clone");
        Self(self.0.clone())
    }
}

impl std::fmt::Debug for Note {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Panics wherever the value is formatted.
        if self.0.contains_key("debug") {
            panic_in("debug");
        }
        self.0.fmt(f)
    }
}

impl Drop for Note {
    fn drop(&mut self) {
        // A panic during unwinding aborts the process, and no caller can catch it.
        if !std::thread::panicking() {
            self.at("drop");
        }
    }
}

impl Mergeable for Note {
    fn join(&mut self, other: &Self, _: Now) -> Option<Self> {
        other.at("join");
        let mut change = Self::default();
        for (name, count) in &other.0 {
            if self.0.get(name).is_none_or(|known| known < count) {
                self.0.insert(name.clone(), *count);
                change.0.insert(name.clone(), *count);
            }
        }
        (!change.0.is_empty()).then_some(change)
    }

    fn delta(&self, base: Option<&Self>, now: Now) -> Option<Self> {
        self.at("delta");
        let mut joined = Self(base.map(|base| base.0.clone()).unwrap_or_default());
        // Leave out the entry named `join`, which would make the call below panic.
        let news = Self(self.0.iter().filter(|(name, _)| *name != "join").map(|(n, c)| (n.clone(), *c)).collect());
        let mut change = joined.join(&news, now).unwrap_or_default();
        for (name, count) in self.0.iter().filter(|(name, count)| joined.0.get(*name).is_none_or(|old| old < *count)) {
            change.0.insert(name.clone(), *count);
        }
        (!change.0.is_empty()).then_some(change)
    }

    fn content(&self) -> Vec<String> {
        self.at("content");
        self.0.keys().cloned().collect()
    }

    fn remove_tombstones(&mut self, _: Option<i64>) -> usize {
        self.at("remove_tombstones");
        0
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

struct NoteCodec;

impl NoteCodec {
    fn typed<'a>(&self, value: &'a Value) -> Result<&'a Note, CodecError> {
        value.downcast_ref().ok_or_else(|| CodecError::new("note", "not a note"))
    }
}

impl Codec for NoteCodec {
    fn id(&self) -> &str {
        "note"
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>, CodecError> {
        let note = self.typed(value)?;
        note.at("encode");
        serde_json::to_vec(note).map_err(|error| CodecError::new("note", error.to_string()))
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, CodecError> {
        let note: Note = serde_json::from_slice(bytes).map_err(|error| CodecError::new("note", error.to_string()))?;
        note.at("decode");
        Ok(Value::new(note))
    }

    fn admit(&self, incoming: Value, _: Known<'_>, _: Now) -> Admitted {
        if let Some(note) = incoming.downcast_ref::<Note>() {
            note.at("admit");
        }
        incoming.into()
    }

    fn to_json(&self, value: &Value) -> Result<serde_json::Value, CodecError> {
        serde_json::to_value(self.typed(value)?).map_err(|error| CodecError::new("note", error.to_string()))
    }
}

/// The entry names that trigger a panic, each named after the operation that panics. The `delta` panic needs a key's
/// first value; the others also occur for later values.
const BUGS: [&str; 9] = ["decode", "encode", "admit", "clone", "join", "delta", "content", "remove_tombstones", "drop"];

fn notes(node: &Node) -> Kv<Note> {
    Kv::new(node.store(), "notes/")
}

async fn add(node: &Node, key: &str, entry: &str, count: u64) -> Result<(), StoreError> {
    let insert = |old: Option<Note>| {
        let mut note = old.unwrap_or_default();
        note.0.insert(entry.to_owned(), count);
        Ok(Some(note))
    };
    notes(node).cas(key, insert).await.map(drop)
}

async fn count(node: &Node, key: &str, entry: &str) -> Option<u64> {
    notes(node).get(key).await.unwrap()?.0.get(entry).copied()
}

async fn start(fleet: &mut Fleet, number: usize) -> Node {
    let node = fleet.builder(number).codec("notes/", Arc::new(NoteCodec)).start().await.unwrap();
    fleet.nodes.push(node.clone());
    node
}

/// Asserts that none of the node's actors has failed.
fn assert_unharmed(node: &Node) {
    let died: Vec<_> = node.actors().into_iter().filter(|actor| actor.total_restarts() > 0).collect();
    assert!(died.is_empty(), "{}: {died:?}", node.id());
}

fn named(node: &Node, key: &str) -> bool {
    node.problems().iter().any(|problem| problem.code == "user_code_panicked" && problem.subject == key)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn panic_in_a_user_type_fails_the_local_write_and_keeps_the_stored_value() {
    for store in [StoreKind::Memberlist, StoreKind::InMemory, StoreKind::Multi] {
        let mut fleet = Fleet::empty(move |_, config| stores(config, store));
        let node = start(&mut fleet, 2).await;
        for bug in ["encode", "join", "delta", "clone"] {
            add(&node, bug, "first", 1).await.unwrap();
            let error = add(&node, bug, bug, 2).await;
            // The `clone` panic happens only when the result is copied, so that write may succeed.
            if bug != "clone" {
                assert!(matches!(error, Err(StoreError::Panicked { .. })), "{store:?} {bug}: {error:?}");
                assert_eq!(count(&node, bug, bug).await, None, "{store:?} {bug}");
            }
            assert_eq!(count(&node, bug, "first").await, Some(1), "{store:?} {bug}");
        }
        assert_unharmed(&node);
        fleet.stop().await;
    }
}

fn stores(config: &mut Config, store: StoreKind) {
    match store {
        StoreKind::Multi => two_stores(config, StoreKind::InMemory, StoreKind::Memberlist),
        other => config.kv.store = other,
    }
    config.kv.multi.mirror_enabled = true;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cas_callback_runs_in_the_calling_task_and_may_block_read_or_panic() {
    for store in [StoreKind::Memberlist, StoreKind::InMemory, StoreKind::Multi] {
        let mut fleet = Fleet::empty(move |_, config| stores(config, store));
        let node = start(&mut fleet, 2).await;
        for untyped in [false, true].into_iter().cycle().take(60) {
            let node = node.clone();
            let write = tokio::spawn(async move {
                match untyped {
                    true => node.store().cas("annulus/kv/k", Box::new(|_| panic_in("a callback"))).await.map(drop),
                    false => json_map::values(&node).cas("k", |_| panic_in("a callback")).await.map(drop),
                }
            });
            assert!(write.await.unwrap_err().is_panic());
        }
        assert_unharmed(&node);

        // The callback blocks until another task has read the store.
        let (ask, asked) = mpsc::channel::<mpsc::Sender<bool>>();
        let reader = node.clone();
        let runtime = tokio::runtime::Handle::current();
        std::thread::spawn(move || {
            for answer in asked {
                let found = runtime.block_on(reader.store().get("annulus/kv/other"));
                answer.send(found.is_ok()).unwrap();
            }
        });
        let name = String::from("borrowed");
        let thread = std::thread::current().id();
        let mut ran = 0;
        let callback = |old: Option<LwwMap<serde_json::Value>>| {
            ran += 1;
            assert_eq!(std::thread::current().id(), thread, "the callback runs on the caller's thread");
            let (answer, answered) = mpsc::channel();
            ask.send(answer).unwrap();
            assert!(answered.recv_timeout(WAIT_TIMEOUT).unwrap(), "the store is readable during the callback");
            let mut map = old.unwrap_or_default();
            map.insert(Now::read(), &name, json!(1));
            Ok(Some(map))
        };
        json_map::values(&node).cas("k", callback).await.unwrap();
        assert!(ran >= 1);
        assert!(json_map::values(&node).get("k").await.unwrap().unwrap().get(&name).is_some());
        assert_unharmed(&node);
        fleet.stop().await;
    }
}

/// Returns the future's result, which must arrive before a deadline.
async fn ends<T>(what: &str, wait: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_TIMEOUT, wait).await.unwrap_or_else(|_| panic!("{what} hangs"))
}

/// Starts every kind of wait on a node. The task finishes when the node stops.
fn everybody_waits(node: &Node) -> tokio::task::JoinHandle<Exit> {
    let ring = node.ring(RING).unwrap();
    let events = node.events();
    let store = node.store();
    let kv = json_map::values(node);
    let never = node.ring(RING).unwrap();
    tokio::spawn(async move {
        let watches = async {
            let key = store.watch_key("annulus/kv/k").count();
            let prefix = store.watch_prefix("annulus/").count();
            let typed = kv.watch_key("k").count();
            let below = kv.watch_prefix().count();
            futures_util::join!(key, prefix, typed, below)
        };
        let (instances, until, last, _) = futures_util::join!(
            ring.wait_for_instances(99),
            never.wait_until(|_| false),
            events.fold(None, |_, event| std::future::ready(Some(event))),
            watches,
        );
        let Some(NodeEvent::Ended { exit }) = last else { panic!("the last event is {last:?}") };
        let ended = Err(WaitError::Ended { ring: RING.to_owned(), exit: exit.clone() });
        assert_eq!((&instances, &until), (&ended, &ended));
        exit
    })
}

/// Asserts that no call on the stopped node blocks.
async fn assert_ended(node: &Node, exit: &Exit) {
    let wait = ends("wait_for_instances", node.ring(RING).unwrap().wait_for_instances(99)).await;
    assert!(matches!(&wait, Err(WaitError::Ended { exit: why, .. }) if why == exit), "{wait:?}");
    let last = ends("events", node.events().collect::<Vec<_>>()).await;
    assert!(matches!(&last[..], [NodeEvent::Ended { exit: why }] if why == exit), "{last:?}");
    ends("a watch", node.store().watch_key("annulus/kv/k").count()).await;
    let keep = || Box::new(|_: Option<&Value>| CasAction::Keep);
    assert!(matches!(ends("a write", node.store().cas("annulus/kv/k", keep())).await, Err(StoreError::Closed(_))));
    assert!(matches!(ends("a read", node.store().get("annulus/kv/k")).await, Err(StoreError::Closed(_))));
    ends("leave", node.leave()).await;
    ends("stop", node.stop()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pending_waits_return_when_the_node_leaves_or_stops() {
    for store in [StoreKind::Memberlist, StoreKind::InMemory, StoreKind::Multi] {
        for leaves in [true, false] {
            let mut fleet = Fleet::empty(move |_, config| stores(config, store));
            let node = fleet.add(1).await;
            assert!(node.ring("nobody").is_none());
            ends("a ring that comes", node.ring(RING).unwrap().wait_for_instances(1)).await.unwrap();
            let waiting = everybody_waits(&node);
            if leaves {
                node.leave().await;
            } else {
                node.stop().await;
            }
            assert_eq!(ends("a wait", waiting).await.unwrap(), Exit::Stopped);
            assert_ended(&node, &Exit::Stopped).await;
        }
    }
}

/// The shared runtime outlives the node, so its shutdown cannot be what ends the waits.
#[tokio::test]
async fn pending_waits_return_when_a_node_on_a_local_set_stops() {
    let local = tokio::task::LocalSet::new();
    let test = async {
        for store in [StoreKind::Memberlist, StoreKind::InMemory, StoreKind::Multi] {
            let fleet = Fleet::empty(move |_, config| {
                stores(config, store);
                if store == StoreKind::Multi {
                    // The file never appears, so the primary store stays unknown.
                    config.runtime_config.file = vec!["/nonexistent/runtime.yaml".to_owned()];
                }
            });
            let node = fleet.builder(1).start_local().unwrap();
            let waiting = everybody_waits(&node);
            let reading = node.clone();
            let read = tokio::spawn(async move { reading.store().get("annulus/kv/k").await });
            tokio::task::yield_now().await;
            node.stop().await;
            ends("a wait", waiting).await.unwrap();
            let read = ends("a read", read).await.unwrap();
            assert!(matches!(read, Ok(None) | Err(StoreError::Closed(_))), "{read:?}");
            assert_ended(&node, &Exit::Stopped).await;
        }
    };
    local.run_until(test).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pending_waits_return_the_cause_when_the_node_fails() {
    let fleet = Fleet::empty(|_, config| {
        // Nothing listens at this address.
        config.memberlist.join_members = vec!["127.0.0.1:1".to_owned()];
        config.memberlist.abort_if_cluster_join_fails = true;
        config.memberlist.max_join_retries = 2;
        config.memberlist.min_join_backoff = Duration::from_millis(50);
        config.memberlist.max_join_backoff = Duration::from_millis(50);
    });
    let node = fleet.builder(1).start().await.unwrap();
    let waiting = everybody_waits(&node);
    let exit = ends("a wait", waiting).await.unwrap();
    assert!(matches!(&exit, Exit::Failed { actor, .. } if actor == "membership"), "{exit:?}");
    assert_ended(&node, &exit).await;
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    /// If these panics killed actors, thirty writes of each kind would stop every receiver.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn user_code_panics_on_receivers_stop_no_node_and_affect_no_other_key() {
        let mut fleet = Fleet::empty(|_, _| {});
        for number in 1..=5 {
            start(&mut fleet, number).await;
        }
        fleet.complete().await;
        let writer = fleet.nodes[0].clone();
        for bug in BUGS.into_iter().filter(|bug| *bug != "delta") {
            add(&writer, bug, "first", 1).await.unwrap();
            until("the first value is everywhere", async || {
                let mut seen = Vec::new();
                for node in &fleet.nodes {
                    seen.push(count(node, bug, "first").await);
                }
                seen.iter().all(Option::is_some)
            })
            .await;
        }
        for round in 1..=30 {
            for bug in BUGS {
                add(&writer, bug, bug, round).await.unwrap();
            }
            add(&writer, "good", "round", round).await.unwrap();
            for node in &fleet.nodes {
                until("another key gets through", async || count(node, "good", "round").await == Some(round)).await;
            }
        }
        for node in &fleet.nodes[1..] {
            for bug in BUGS {
                let key = format!("notes/{bug}");
                until_with_state(&format!("{} names {key}", node.id()), || node.problems(), async || named(node, &key))
                    .await;
            }
            assert!(!named(node, "notes/good"));
            // Push/pull continues too, omitting values that cannot be encoded.
            assert!(node.metrics().lines().any(|line| line.starts_with("annulus_user_code_panics_total ")));
            let quarantined = node.metrics();
            let quarantined =
                quarantined.lines().find(|line| line.starts_with("annulus_user_code_quarantined_total ")).unwrap();
            assert!(!quarantined.ends_with(" 0"), "{quarantined}");
        }
        add(&writer, "shown", "debug", 1).await.unwrap();
        for node in &fleet.nodes {
            until("it is there", async || count(node, "shown", "debug").await.is_some()).await;
            let shown = format!("{:?}", node.store().get("notes/shown").await);
            assert!(shown.contains("`Debug` of the codec or value type panicked: a bug in debug"), "{shown}");
            assert_unharmed(node);
            assert!(is_complete(node, 5));
            assert!(node.ready().is_ok(), "{:?}", node.ready());
        }
        fleet.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn consul_values_that_panic_user_code_are_skipped_at_startup_and_runtime() {
        let Some(consul) = Consul::start() else { return };
        for (key, value) in [("decode", "decode"), ("join", "join"), ("drop", "drop"), ("fine", "first")] {
            consul.request("PUT", &format!("/v1/kv/notes/{key}"), json!({ value: 1 }).to_string().as_bytes());
        }
        let host = consul.host();
        let mut fleet = Fleet::empty(move |_, config| {
            two_stores(config, StoreKind::Consul, StoreKind::Memberlist);
            config.kv.multi.mirror_enabled = true;
            config.kv.consul.host.clone_from(&host);
        });
        for number in [2, 3] {
            let node = start(&mut fleet, number).await;
            until_with_state("what cannot be read is named", || node.problems(), async || named(&node, "notes/decode"))
                .await;
        }
        fleet.complete().await;
        let again = fleet.take(&id(3));
        again.stop().await;
        start(&mut fleet, 3).await;
        fleet.complete().await;
        for node in &fleet.nodes {
            let mut watch = node.store().watch_prefix("notes/");
            let seen = async {
                while let Some(change) = watch.next().await {
                    if &*change.key == "notes/fine" {
                        return;
                    }
                }
            };
            tokio::time::timeout(WAIT_TIMEOUT, seen).await.expect("other keys are watched");
            assert_eq!(count(node, "fine", "first").await, Some(1));
            let error = node.store().get("notes/decode").await.unwrap_err();
            assert!(matches!(error, StoreError::Panicked { .. }), "{error}");
            let gates = || node.migration().unwrap().gates.clone();
            until_with_state("the backfill names what it waits for", gates, async || {
                gates().iter().any(|gate| gate.name == "backfill" && gate.reason.contains("notes/decode"))
            })
            .await;
            let report = node.parity().await.unwrap().unwrap();
            assert!(report.unreadable.ids.contains(&"notes/decode".to_owned()), "{report:?}");
            assert!(!report.secondary_has_all && report.keys.primary >= 2, "{report:?}");
            assert_unharmed(node);
        }
        // Once the value is fixed, the node recovers fully.
        consul.request("PUT", "/v1/kv/notes/decode", json!({ "mended": 1 }).to_string().as_bytes());
        for node in &fleet.nodes {
            until("it can be read", async || matches!(notes(node).get("decode").await, Ok(Some(_)))).await;
        }
        fleet.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn concurrent_writers_to_one_key_all_succeed() {
        for store in [StoreKind::Memberlist, StoreKind::InMemory, StoreKind::Multi] {
            let mut fleet = Fleet::empty(move |_, config| stores(config, store));
            let node = start(&mut fleet, 2).await;
            let writers = (0..40).map(|writer| {
                let node = node.clone();
                tokio::spawn(async move {
                    for number in 0..4 {
                        let entry = format!("{writer}-{number}");
                        let insert = |old: Option<Note>| {
                            let mut note = old.unwrap_or_default();
                            let total = note.0.get("total").copied().unwrap_or_default();
                            note.0.insert("total".to_owned(), total + 1);
                            note.0.insert(entry.clone(), 1);
                            Ok(Some(note))
                        };
                        notes(&node).cas("hot", insert).await.unwrap();
                    }
                })
            });
            for writer in writers.collect::<Vec<_>>() {
                tokio::time::timeout(WAIT_TIMEOUT, writer).await.expect("no writer should starve").unwrap();
            }
            // Each update saw the result of the previous one, so none is lost.
            assert_eq!(count(&node, "hot", "total").await, Some(160), "{store:?}");
            assert_eq!(notes(&node).get("hot").await.unwrap().unwrap().0.len(), 161);
            fleet.stop().await;
        }
    }
}
