//! Helpers that read and write notes in any store, and scenarios that the Consul and etcd tests share.
//!
//! [`crate::checks::store_suite`] tests the contract of every store. This module is for stores whose server a test can
//! stop.

use std::sync::Arc;
use std::time::Duration;

use annulus::kv::{CasOutcome, KeyChange, Store, StoreError, Value, Watch};
use annulus_core::kv::{CasAction, Codecs};
use futures_util::StreamExt as _;

use crate::checks::notes::{Notes, NotesCodec};
use crate::faults::store_link::{LinkFault, StoreLink};
use crate::wait_until;

/// A timeout that only a hang reaches.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Codecs for notes under any key.
pub fn codecs() -> Arc<Codecs> {
    let codecs = Codecs::default();
    codecs.register("", Arc::new(NotesCodec));
    Arc::new(codecs)
}

/// Writes one note.
///
/// # Errors
/// The store's error.
pub async fn set<S: Store + ?Sized>(
    store: &Arc<S>,
    key: &str,
    name: &'static str,
    text: &str,
) -> Result<CasOutcome, StoreError> {
    let text = text.to_owned();
    store.cas(key, Box::new(move |current: Option<&Value>| with_note(current, name, &text))).await
}

/// Returns the compare-and-swap action that adds one note to the current value.
pub fn with_note(current: Option<&Value>, name: &str, text: &str) -> CasAction {
    let mut notes = Notes::of(current);
    notes.set(name, text);
    CasAction::Write(Value::new(notes))
}

/// Removes the note `name` from the value under `key`, without leaving a tombstone.
pub async fn forget<S: Store + ?Sized>(store: &Arc<S>, key: &str, name: &'static str) {
    let write = move |current: Option<&Value>| {
        let mut notes = Notes::of(current);
        notes.forget(name);
        CasAction::Write(Value::new(notes))
    };
    assert!(matches!(store.cas(key, Box::new(write)).await, Ok(CasOutcome::Written { .. })));
}

/// Returns the notes under a key, which are empty if the key does not exist.
pub async fn read<S: Store + ?Sized>(store: &Arc<S>, key: &str) -> Notes {
    Notes::of(store.get(key).await.unwrap().map(|entry| entry.value).as_ref())
}

/// Returns the watch's next change.
pub async fn next(watch: &mut Watch) -> KeyChange {
    tokio::time::timeout(WAIT_TIMEOUT, watch.next()).await.expect("no change came").expect("the watch ended")
}

/// Returns the next change that satisfies `condition`, skipping the others. `condition` is called for every change.
pub async fn next_where(watch: &mut Watch, mut condition: impl FnMut(&KeyChange) -> bool) -> KeyChange {
    loop {
        let change = next(watch).await;
        if condition(&change) {
            return change;
        }
    }
}

/// Returns the notes in a change.
pub fn notes(change: &KeyChange) -> Notes {
    Notes::of(change.entry.as_ref().map(|entry| &entry.value))
}

/// Checks that no increment is lost when three writers, spread over two clients, each increment a counter `each` times.
pub async fn three_writers_lose_no_increment<S: Store + ?Sized>(a: &Arc<S>, b: &Arc<S>, each: u32) {
    let increment = async |store: &Arc<S>| {
        for _ in 0..each {
            let add = |current: Option<&Value>| {
                let count: u32 = Notes::of(current).get("count").map_or(0, |count| count.parse().unwrap());
                with_note(current, "count", &(count + 1).to_string())
            };
            while let Err(error) = store.cas("counter", Box::new(add)).await {
                assert!(matches!(error, StoreError::Conflict { .. }), "{error}");
            }
        }
    };
    tokio::join!(increment(a), increment(a), increment(b));
    assert_eq!(read(a, "counter").await.get("count"), Some((3 * each).to_string().as_str()));
}

/// Checks that a watch opened while the server is unreachable starts delivering once the server is reachable. The
/// server must already hold the note `a: x` under `key`. `way` is the proxy or relay in front of it.
pub async fn a_watch_begins_when_the_server_appears<S: Store + ?Sized>(way: &StoreLink, open: impl FnOnce() -> Arc<S>) {
    way.set(LinkFault::Down);
    let store = open();
    assert!(matches!(store.get("key").await, Err(StoreError::Unavailable { .. })));
    let mut watch = store.watch_key("key");
    let mut prefix = store.watch_prefix("k");
    for watch in [&mut watch, &mut prefix] {
        let first = next(watch).await;
        assert!(!first.fresh && first.entry.is_none());
    }
    way.heal();
    for watch in [&mut watch, &mut prefix] {
        let change = next(watch).await;
        assert!(change.fresh);
        assert_eq!(notes(&change).get("a"), Some("x"));
    }
}

/// Checks that a watch keeps the notes it has delivered when the server loses its data. `lose_everything` must reset
/// the server, write the note `new: x` under `key`, and return that write's version.
pub async fn a_watch_never_shows_less<S: Store + ?Sized>(store: &Arc<S>, lose_everything: impl AsyncFnOnce() -> u64) {
    for round in 0..20 {
        set(store, "key", "old", &round.to_string()).await.unwrap();
    }
    let mut watch = store.watch_key("key");
    let first = next(&mut watch).await;
    assert_eq!(notes(&first).get("old"), Some("19"));
    let mut version = first.entry.unwrap().version;
    assert!(lose_everything().await < version, "the version must reset");
    next_where(&mut watch, |change| {
        assert_eq!(notes(change).get("old"), Some("19"), "{change:?}");
        let shown = change.entry.as_ref().unwrap().version;
        assert!(shown >= version);
        version = shown;
        change.fresh && notes(change).get("new") == Some("x")
    })
    .await;
}

/// Checks that dropping a watch ends its background task. `open` must create a client with the given codecs.
pub async fn a_dropped_watch_ends_its_task<S: Store + ?Sized>(open: impl FnOnce(Arc<Codecs>) -> Arc<S>) {
    let codecs = codecs();
    let store = open(codecs.clone());
    let mut watch = store.watch_key("key");
    next(&mut watch).await;
    drop(store);
    assert!(Arc::strong_count(&codecs) > 1, "the watch outlives the store's handle");
    drop(watch);
    assert!(wait_until(WAIT_TIMEOUT, async || Arc::strong_count(&codecs) == 1).await);
}
