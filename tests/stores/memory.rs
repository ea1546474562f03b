//! Checks that the in-memory store satisfies the store contract and can simulate an outage.

use std::sync::Arc;
use std::time::Duration;

use annulus::clock::Now;
use annulus::kv::{KeyChange, Kv, LwwMap, SharedStore, StoreError, StoreKind, StoreName, Value, Watch};
use annulus::stores::memory::Memory;
use annulus_core::kv::{CasAction, Codecs};
use annulus_testkit::checks::store_suite::{self, Map, codecs};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};

#[tokio::test]
async fn memory_store_passes_the_store_suite() {
    let memory = Memory::new();
    store_suite::run_linearizable(memory.store(codecs()), memory.store(codecs())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn memory_store_passes_the_store_suite_multi_threaded() {
    let memory = Memory::new();
    store_suite::run_linearizable(memory.store(codecs()), memory.store(codecs())).await;
}

async fn put(store: &SharedStore, key: &str, value: i64) {
    let write = move |_: Option<&Value>| {
        let mut map = Map::new();
        map.insert(Now::read(), "x", value);
        CasAction::Write(Value::new(map))
    };
    store.cas(key, Box::new(write)).await.unwrap();
}

async fn next(watch: &mut Watch) -> KeyChange {
    tokio::time::timeout(Duration::from_secs(10), watch.next()).await.expect("a watch event").expect("an open watch")
}

fn value(change: &KeyChange) -> Option<i64> {
    change.entry.as_ref()?.value.downcast_ref::<Map>()?.get("x").copied()
}

/// Asserts that the watch has no item ready.
async fn assert_silent(watch: &mut Watch) {
    let mut silent = true;
    std::future::poll_fn(|context| {
        silent = watch.as_mut().poll_next_unpin(context).is_pending();
        std::task::Poll::Ready(())
    })
    .await;
    assert!(silent, "unexpected watch event");
}

#[test]
fn writes_retries_and_watches_need_no_runtime() {
    let memory = Memory::new();
    let store = memory.store(codecs());
    let mut watch = store.watch_key("suite/k");
    let mut latest = || value(&watch.next().now_or_never().unwrap().unwrap());
    put(&store, "suite/k", 1).now_or_never().unwrap();
    assert_eq!(latest(), Some(1));
    let mut rival = memory.bytes("suite/k");
    let decide = move |old: Option<Value>| -> BoxFuture<'static, CasAction> {
        if let Some(bytes) = rival.take() {
            memory.put_bytes("suite/k", bytes);
        }
        let mut map = old.unwrap().downcast_ref::<Map>().unwrap().clone();
        map.insert(Now::read(), "x", 2);
        Box::pin(async { CasAction::Write(Value::new(map)) })
    };
    store.cas_with("suite/k", Box::new(decide)).now_or_never().unwrap().unwrap();
    assert_eq!(latest(), Some(2));
}

#[tokio::test]
async fn every_operation_fails_while_the_store_is_unavailable() {
    let memory = Memory::new();
    let store = memory.store(codecs());
    assert_eq!(store.name(), StoreKind::InMemory);
    put(&store, "suite/k", 1).await;
    memory.set_available(false);
    let unavailable = |error| matches!(error, StoreError::Unavailable { store: StoreName::IN_MEMORY, .. });
    assert!(unavailable(store.get("suite/k").await.unwrap_err()));
    assert!(unavailable(store.list("").await.unwrap_err()));
    assert!(unavailable(store.cas("suite/k", Box::new(|_| CasAction::Keep)).await.unwrap_err()));
    assert!(unavailable(store.join("suite/k", Value::new(Map::new())).await.unwrap_err()));
    assert!(unavailable(store.delete("suite/k").await.unwrap_err()));
    memory.set_available(true);
    assert_eq!(store.list("").await.unwrap(), ["suite/k"]);
}

#[tokio::test]
async fn watch_reports_an_outage_once_and_yields_the_current_value_on_recovery() {
    let memory = Memory::new();
    let store = memory.store(codecs());
    put(&store, "suite/k", 1).await;
    let mut key = store.watch_key("suite/k");
    let mut prefix = store.watch_prefix("suite/");
    for watch in [&mut key, &mut prefix] {
        let first = next(watch).await;
        assert_eq!((value(&first), first.fresh), (Some(1), true));
    }
    memory.set_available(false);
    for watch in [&mut key, &mut prefix] {
        let lost = next(watch).await;
        assert_eq!((value(&lost), lost.fresh), (Some(1), false), "the last known value, marked stale");
        memory.set_available(false);
        assert_silent(watch).await;
    }
    memory.put_bytes("suite/other", memory.bytes("suite/k").unwrap());
    memory.set_available(true);
    let back = next(&mut key).await;
    assert_eq!((value(&back), back.fresh), (Some(1), true), "unchanged, but fresh again");
    let back = [next(&mut prefix).await, next(&mut prefix).await];
    assert!(back.iter().all(|change| change.fresh && value(change) == Some(1)));
    assert_silent(&mut key).await;
    assert_silent(&mut prefix).await;
}

#[tokio::test]
async fn watch_started_during_an_outage_is_marked_stale() {
    let memory = Memory::new();
    let store = memory.store(codecs());
    memory.set_available(false);
    let mut key = store.watch_key("suite/k");
    let mut prefix = store.watch_prefix("suite/");
    for watch in [&mut key, &mut prefix] {
        let first = next(watch).await;
        assert!(!first.fresh && first.entry.is_none());
    }
    memory.set_available(true);
    for watch in [&mut key, &mut prefix] {
        let back = next(watch).await;
        assert!(back.fresh && back.entry.is_none());
    }
}

#[tokio::test]
async fn changes_that_come_faster_than_they_are_read_are_coalesced() {
    let memory = Memory::new();
    let store = memory.store(codecs());
    let mut watch = store.watch_prefix("suite/");
    assert_silent(&mut watch).await;
    for number in 0..100 {
        put(&store, "suite/k", number).await;
    }
    assert_eq!(value(&next(&mut watch).await), Some(99));
    assert_silent(&mut watch).await;
}

#[tokio::test]
async fn undecodable_value_fails_reads_and_marks_watches_stale() {
    let memory = Memory::new();
    let store = memory.store(codecs());
    put(&store, "suite/k", 1).await;
    let good = memory.bytes("suite/k").unwrap();
    let mut watch = store.watch_key("suite/k");
    next(&mut watch).await;
    memory.put_bytes("suite/k", "not cbor");
    assert!(matches!(store.get("suite/k").await, Err(StoreError::Decode { .. })));
    let error = store.cas("suite/k", Box::new(|_| CasAction::Keep)).await.unwrap_err();
    assert!(matches!(error, StoreError::Decode { .. }));
    let report = next(&mut watch).await;
    assert!(!report.fresh && value(&report) == Some(1), "expected the last good value, marked stale: {report:?}");
    assert_silent(&mut watch).await;
    let first = next(&mut store.watch_key("suite/k")).await;
    assert!(!first.fresh, "an undecodable initial value is stale");
    memory.put_bytes("suite/k", good);
    assert_eq!(value(&next(&mut watch).await), Some(1));
}

#[tokio::test]
async fn keys_without_a_codec_and_values_of_another_type_are_refused() {
    let memory = Memory::new();
    let store = memory.store(codecs());
    let none = memory.store(Arc::new(Codecs::default()));
    put(&store, "suite/k", 1).await;
    assert!(matches!(none.get("suite/k").await, Err(StoreError::NoCodec { .. })));
    let mut other = LwwMap::<String>::new();
    other.insert(Now::read(), "x", "text".to_owned());
    for key in ["suite/k", "suite/new"] {
        let error = store.join(key, Value::new(other.clone())).await.unwrap_err();
        assert!(matches!(error, StoreError::Type { .. }), "{error}");
    }
    assert_eq!(store.list("").await.unwrap(), ["suite/k"]);
}

#[tokio::test]
async fn a_write_that_always_loses_the_race_is_a_conflict() {
    let memory = Memory::new();
    let store = memory.store(codecs());
    put(&store, "suite/k", 1).await;
    let rival = memory.clone();
    let mut attempts = 0;
    let write = move |old: Option<&Value>| {
        attempts += 1;
        let mut map = old.unwrap().downcast_ref::<Map>().unwrap().clone();
        map.insert(Now::read(), "mine", attempts);
        // Another client writes between the read and the write.
        rival.put_bytes("suite/k", rival.bytes("suite/k").unwrap());
        CasAction::Write(Value::new(map))
    };
    let error = store.cas("suite/k", Box::new(write)).await.unwrap_err();
    assert!(matches!(error, StoreError::Conflict { attempts: 100, .. }), "{error}");
    let rival = memory.clone();
    let mut lost = 0;
    let write = move |old: Option<&Value>| {
        let mut map = old.unwrap().downcast_ref::<Map>().unwrap().clone();
        map.insert(Now::read(), "mine", lost);
        if lost < 99 {
            lost += 1;
            rival.put_bytes("suite/k", rival.bytes("suite/k").unwrap());
        }
        CasAction::Write(Value::new(map))
    };
    store.cas("suite/k", Box::new(write)).await.unwrap();
    let entry = store.get("suite/k").await.unwrap().unwrap();
    assert_eq!(entry.value.downcast_ref::<Map>().unwrap().get("mine"), Some(&99));
}

#[tokio::test]
async fn watch_changes_yields_the_names_of_changed_entries() {
    let memory = Memory::new();
    let maps: Kv<Map> = Kv::new(memory.store(codecs()), "suite/");
    let change = async |name: &'static str, value: Option<i64>| {
        let edit = move |old: Option<Map>| {
            let mut map = old.unwrap_or_default();
            match value {
                Some(value) => map.insert(Now::read(), name, value),
                None => _ = map.remove(Now::read(), name),
            }
            Ok(Some(map))
        };
        maps.cas("k", edit).await.unwrap();
    };
    for (name, value) in [("a", 1), ("b", 2), ("c", 3)] {
        change(name, Some(value)).await;
    }
    let mut changes = maps.watch_changes("k");
    let mut next = async || {
        let changed = tokio::time::timeout(Duration::from_secs(10), changes.next()).await.unwrap().unwrap();
        (changed.names, changed.value.map(|map| map.iter().count()))
    };
    let names = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
    assert_eq!(next().await, (names(&["a", "b", "c"]), Some(3)));
    change("b", Some(5)).await;
    assert_eq!(next().await, (names(&["b"]), Some(3)));
    change("c", None).await;
    assert_eq!(next().await, (names(&["c"]), Some(2)));
    maps.delete("k").await.unwrap();
    assert_eq!(next().await.1, None);
}
