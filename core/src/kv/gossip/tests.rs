#![allow(clippy::unwrap_used)]

mod bulk;
mod changing_types;
#[cfg(test)]
pub(super) mod compact_protocol;
#[cfg(test)]
pub(super) mod convergence;
mod deletes;
mod inbox;
mod invalid_input;
mod keyless;
mod model;
mod order;
mod order_model;
mod packing;
#[cfg(test)]
pub(super) mod panics;
mod recreation;
mod removal_histories;
mod removals;
mod repetition;
mod room;
mod withdrawals;

use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::kv::pair::KeyValuePair;
use crate::kv::{Codec, LwwMap};
use crate::wire::message::UserBroadcast;

type Map = LwwMap<u8>;

const KEY: &str = "app/one";
const MINUTE: Duration = Duration::from_secs(60);

fn codecs() -> Arc<Codecs> {
    let codecs = Arc::new(Codecs::default());
    codecs.register("app/", Arc::new(Map::codec()));
    codecs
}

fn store() -> GossipStore {
    GossipStore::new(GossipConfig::default(), codecs())
}

/// Returns a start time well after 1970, so that tests can use earlier timestamps.
fn start() -> Now {
    Now { unix: Duration::from_secs(1_800_000_000), ..Now::read() }
}

fn insert(store: &mut GossipStore, now: Now, key: &str, name: &str, value: u8) -> CasOutcome {
    let write = &mut |old: Option<&Value>| {
        let mut map = old.map(|old| old.downcast_ref::<Map>().unwrap().clone()).unwrap_or_default();
        map.insert(now, name, value);
        CasAction::Write(Value::new(map))
    };
    store.cas(now, key, write).unwrap()
}

fn remove(store: &mut GossipStore, now: Now, key: &str, name: &str) -> CasOutcome {
    let write = &mut |old: Option<&Value>| {
        let mut map = old.unwrap().downcast_ref::<Map>().unwrap().clone();
        map.remove(now, name).unwrap();
        // Omit the entry entirely, as a reader that sees no tombstones would.
        crate::kv::Mergeable::remove_tombstones(&mut map, None);
        CasAction::Write(Value::new(map))
    };
    store.cas(now, key, write).unwrap()
}

fn entries(store: &GossipStore, key: &str) -> Option<Vec<(String, u8)>> {
    let entry = store.get(key)?;
    let map = entry.value.downcast_ref::<Map>().unwrap();
    Some(map.iter().map(|(name, value)| (name.to_owned(), *value)).collect())
}

fn outputs(store: &mut GossipStore) -> (Vec<UserBroadcast>, Vec<(String, Option<u64>)>) {
    let mut broadcasts = Vec::new();
    let mut changed = Vec::new();
    while let Some(output) = store.poll_output() {
        match output {
            Output::Broadcast(broadcast) => broadcasts.push(broadcast),
            Output::Changed { key, entry } => changed.push((key.to_string(), entry.map(|entry| entry.version))),
            Output::Refused { .. } | Output::EntriesAhead { .. } => panic!("these values have no admission rules"),
            Output::DatedAhead { .. } | Output::NoRoom { .. } | Output::Amended { .. } => {}
            Output::Discarded { .. } => {}
            _ => panic!("an unnamed store sends no compact messages"),
        }
    }
    (broadcasts, changed)
}

fn broadcasts(store: &mut GossipStore) -> Vec<UserBroadcast> {
    outputs(store).0
}

fn deliver(store: &mut GossipStore, now: Now, broadcasts: &[UserBroadcast]) {
    for broadcast in broadcasts {
        store.handle(now, Input::UserMessage(broadcast.payload.clone()));
    }
}

fn pair_of(broadcast: &UserBroadcast) -> KeyValuePair {
    KeyValuePair::from_bytes(broadcast.payload.clone()).unwrap()
}

fn names(broadcast: &UserBroadcast) -> Vec<String> {
    let value = Map::codec().decode(&pair_of(broadcast).value).unwrap();
    assert_eq!(value.content(), broadcast.content);
    value.content()
}

fn remote_pair(value: &Map, deleted: bool, update_time_millis: i64) -> Bytes {
    let value = Map::codec().encode(&Value::new(value.clone())).unwrap().into();
    KeyValuePair { key: KEY.into(), value, codec: "annulus.lwwmap".into(), deleted, update_time_millis }.to_bytes()
}

fn map(now: Now, names: &[&str]) -> Map {
    let mut map = Map::new();
    names.iter().for_each(|name| map.insert(now, *name, 1));
    map
}

#[test]
fn a_write_is_readable_broadcast_and_reported() {
    let mut store = store();
    let now = start();
    assert!(store.get(KEY).is_none());
    let CasOutcome::Written { version, .. } = insert(&mut store, now, KEY, "a", 1) else { panic!("not written") };
    assert_eq!(entries(&store, KEY), Some(vec![("a".into(), 1)]));
    let (broadcasts, changed) = outputs(&mut store);
    assert_eq!(broadcasts.len(), 1);
    assert!(broadcasts[0].local);
    assert_eq!((broadcasts[0].version, names(&broadcasts[0])), (version, vec!["a".to_owned()]));
    assert_eq!(changed, [(KEY.to_owned(), Some(version))]);
}

#[test]
fn only_the_change_is_broadcast() {
    let mut store = store();
    let now = start();
    insert(&mut store, now, KEY, "a", 1);
    broadcasts(&mut store);
    let CasOutcome::Written { delta, .. } = insert(&mut store, now, KEY, "b", 2) else { panic!("not written") };
    assert_eq!(delta.content(), ["b"]);
    assert_eq!(names(&broadcasts(&mut store)[0]), ["b"]);
}

#[test]
fn omitted_entry_becomes_a_tombstone_that_propagates() {
    let mut here = store();
    let mut there = store();
    let now = start();
    insert(&mut here, now, KEY, "a", 1);
    insert(&mut here, now, KEY, "b", 2);
    let sent = broadcasts(&mut here);
    deliver(&mut there, now, &sent);
    remove(&mut here, now, KEY, "a");
    let removal = broadcasts(&mut here);
    assert_eq!(names(&removal[0]), ["a"]);
    deliver(&mut there, now, &removal);
    deliver(&mut there, now, &sent);
    assert_eq!(entries(&there, KEY), Some(vec![("b".into(), 2)]), "an old message brought the entry back");
}

#[test]
fn no_op_write_succeeds_as_unchanged() {
    let mut store = store();
    let now = start();
    insert(&mut store, now, KEY, "a", 1);
    outputs(&mut store);
    let same = store.cas(now, KEY, &mut |old| CasAction::Write(old.unwrap().clone())).unwrap();
    let kept = store.cas(now, KEY, &mut |_| CasAction::Keep).unwrap();
    let empty = store.cas(now, "app/new", &mut |_| CasAction::Write(Value::new(Map::new()))).unwrap();
    assert!(matches!((same, kept, empty), (CasOutcome::Unchanged, CasOutcome::Unchanged, CasOutcome::Unchanged)));
    assert!(store.poll_output().is_none());
}

#[test]
fn aborted_or_wrongly_typed_cas_changes_nothing() {
    let mut store = store();
    let now = start();
    insert(&mut store, now, KEY, "a", 1);
    outputs(&mut store);
    let error = store.cas(now, KEY, &mut |_| CasAction::Abort("not today".into())).unwrap_err();
    assert_eq!(error.to_string(), "not today");
    for key in [KEY, "app/new"] {
        let mut other = LwwMap::<String>::new();
        other.insert(now, "x", "text".to_owned());
        let error = store.cas(now, key, &mut |_| CasAction::Write(Value::new(other.clone()))).unwrap_err();
        assert!(matches!(error, StoreError::Type { .. }), "{error}");
    }
    assert!(store.poll_output().is_none());
    assert_eq!(store.list(""), [KEY]);
}

#[test]
fn keys_without_a_codec_and_keys_of_impossible_length_are_refused() {
    let mut store = store();
    let now = start();
    let long = format!("app/{}", "x".repeat(600));
    let error = store.join(now, "other", &Value::new(map(now, &["a"]))).unwrap_err();
    assert!(matches!(error, StoreError::NoCodec { .. }));
    let error = store.join(now, &long, &Value::new(map(now, &["a"]))).unwrap_err();
    assert!(matches!(error, StoreError::Refused { .. }));
}

#[test]
fn join_never_removes_entries_or_lowers_timestamps() {
    let mut store = store();
    let now = start();
    insert(&mut store, now, KEY, "a", 1);
    insert(&mut store, now, KEY, "b", 1);
    let older = map(Now { unix: now.unix - MINUTE, ..now }, &["b", "c"]);
    let CasOutcome::Written { delta, .. } = store.join(now, KEY, &Value::new(older.clone())).unwrap() else { panic!() };
    assert_eq!(delta.content(), ["c"]);
    let stamp = store.get(KEY).unwrap().value.downcast_ref::<Map>().unwrap().stamp("b");
    assert_eq!(stamp, Some(1_800_000_000_000_000));
    assert!(matches!(store.join(now, KEY, &Value::new(older)).unwrap(), CasOutcome::Unchanged));
}

#[test]
fn only_the_new_part_of_a_received_change_is_forwarded_once() {
    let mut store = store();
    let now = start();
    insert(&mut store, now, KEY, "a", 1);
    outputs(&mut store);
    let known = store.get(KEY).unwrap().value.downcast_ref::<Map>().unwrap().clone();
    let mut message = known;
    message.insert(now, "b", 2);
    let message = remote_pair(&message, false, 0);
    store.handle(now, Input::UserMessage(message.clone()));
    let (broadcasts, changed) = outputs(&mut store);
    assert_eq!(names(&broadcasts[0]), ["b"]);
    assert!(!broadcasts[0].local);
    assert_eq!(changed, [(KEY.to_owned(), Some(2))]);
    store.handle(now, Input::UserMessage(message));
    assert!(store.poll_output().is_none(), "a duplicate produces no output");
}

#[test]
fn joining_node_does_not_rebroadcast_keys_learned_from_the_cluster() {
    let mut old = store();
    let mut new = store();
    let now = start();
    insert(&mut old, now, KEY, "a", 1);
    insert(&mut new, now, "app/mine", "b", 1);
    outputs(&mut new);
    new.handle(now, Input::RemoteState { bytes: old.local_state(), join: true });
    let (broadcasts, changed) = outputs(&mut new);
    assert!(broadcasts.is_empty());
    assert_eq!(changed.len(), 1);
    insert(&mut old, now, KEY, "c", 1);
    new.handle(now, Input::RemoteState { bytes: old.local_state(), join: true });
    assert_eq!(names(&outputs(&mut new).0[0]), ["c"], "changes to a known key are forwarded");
}

#[test]
fn expired_tombstones_are_neither_stored_nor_passed_on() {
    let now = start() + 60 * MINUTE;
    let removed_at = |minutes_ago: u32| {
        let then = Now { unix: now.unix - minutes_ago * MINUTE, ..now };
        let mut map = map(then, &["a"]);
        map.remove(then, "a");
        remote_pair(&map, false, 0)
    };
    let mut store = store();
    store.handle(now, Input::UserMessage(removed_at(6)));
    assert!(store.get(KEY).is_none(), "expired, unknown key");
    assert!(store.poll_output().is_none());
    store.handle(now, Input::UserMessage(removed_at(4)));
    assert_eq!(outputs(&mut store).0.len(), 1, "recent: stored and forwarded");
    store.handle(now, Input::UserMessage(removed_at(4)));
    assert!(store.poll_output().is_none(), "known");
    store.handle(now, Input::UserMessage(removed_at(3)));
    assert_eq!(outputs(&mut store).0.len(), 1, "newer: stored and forwarded");
}

#[test]
fn entry_tombstones_are_purged_after_their_timeout() {
    let mut store = store();
    let now = start();
    insert(&mut store, now, KEY, "a", 1);
    insert(&mut store, now, KEY, "b", 1);
    remove(&mut store, now, KEY, "a");
    assert_eq!(store.get(KEY).unwrap().value.content(), ["a", "b"]);
    let before = store.local_state().len();
    for minutes in [2, 4, 7] {
        store.handle(now + minutes * MINUTE, Input::Tick);
    }
    assert_eq!(store.get(KEY).unwrap().value.content(), ["b"]);
    assert!(store.local_state().len() < before);
    assert_eq!(store.stats().tombstones_removed, 1);
    assert_eq!(store.next_deadline(), None, "nothing is left to purge");
}

#[test]
fn zero_timeouts_disable_purging() {
    let config = GossipConfig { left_timeout: Duration::ZERO, obsolete_timeout: Duration::ZERO, ..Default::default() };
    let mut store = GossipStore::new(config, codecs());
    let now = start();
    insert(&mut store, now, KEY, "a", 1);
    remove(&mut store, now, KEY, "a");
    insert(&mut store, now, "app/two", "a", 1);
    store.delete(now, "app/two").unwrap();
    assert_eq!(store.next_deadline(), None);
    store.handle(now + 1000 * MINUTE, Input::Tick);
    assert_eq!(store.describe().len(), 2);
    assert_eq!(store.get(KEY).unwrap().value.content(), ["a"]);
}

#[test]
fn a_store_resumed_after_a_crash_has_everything_and_its_pending_outputs() {
    let mut first = store();
    let now = start();
    let contents = first.contents();
    insert(&mut first, now, KEY, "a", 1);
    insert(&mut first, now, "app/two", "a", 1);
    first.delete(now, "app/two").unwrap();
    let state = first.local_state();
    let stats = *first.stats();
    drop(first);
    let mut second = GossipStore::resume(GossipConfig::default(), codecs(), contents);
    assert_eq!(second.local_state(), state);
    assert_eq!(second.stats(), &stats);
    assert_eq!(outputs(&mut second).0.len(), 3, "outputs pending at the crash are kept");
    let outcome = insert(&mut second, now, KEY, "b", 1);
    assert!(matches!(outcome, CasOutcome::Written { version: 4, .. }));
}

#[test]
fn a_panicking_callback_leaves_the_contents_whole() {
    let mut store = store();
    let now = start();
    insert(&mut store, now, KEY, "a", 1);
    let contents = store.contents();
    let died = std::panic::catch_unwind(std::panic::AssertUnwindSafe(move || {
        drop(store.cas(now, KEY, &mut |_| panic!("a bug in a callback")));
    }));
    assert!(died.is_err());
    let mut store = GossipStore::resume(GossipConfig::default(), codecs(), contents);
    insert(&mut store, now, KEY, "b", 1);
    assert_eq!(entries(&store, KEY).unwrap().len(), 2);
}

#[test]
fn own_changes_of_the_last_minute_can_be_broadcast_again() {
    let mut store = store();
    let now = start();
    insert(&mut store, now, KEY, "ancient", 1);
    let now = now + 2 * MINUTE;
    insert(&mut store, now, KEY, "a", 1);
    insert(&mut store, now, KEY, "b", 1);
    insert(&mut store, now, "app/gone", "a", 1);
    store.delete(now, "app/gone").unwrap();
    store.handle(now, Input::UserMessage(remote_pair(&map(now, &["remote"]), false, 0)));
    outputs(&mut store);
    store.rebroadcast_own(now);
    let again = broadcasts(&mut store);
    assert_eq!(again.len(), 2);
    assert!(pair_of(&again[0]).deleted);
    assert_eq!((again[1].local, names(&again[1])), (true, vec!["a".to_owned(), "b".to_owned()]));
    store.rebroadcast_own(now + 2 * MINUTE);
    assert!(store.poll_output().is_none());
}

#[test]
fn the_description_shows_sizes_and_deleted_keys() {
    let mut store = store();
    let now = start();
    insert(&mut store, now, KEY, "a", 1);
    insert(&mut store, now, "app/zwei", "a", 1);
    store.delete(now, "app/zwei").unwrap();
    let keys = store.describe();
    assert_eq!(keys.iter().map(|key| (&*key.key, key.deleted)).collect::<Vec<_>>(), [(KEY, false), ("app/zwei", true)]);
    let total: usize = keys.iter().map(|key| key.size + 4).sum();
    assert_eq!(total, store.local_state().len());
}

#[test]
fn a_state_within_a_limit_omits_the_largest_values() {
    let now = start();
    let mut here = store();
    insert(&mut here, now, "app/large", &"a".repeat(2000), 1);
    insert(&mut here, now, "app/small", "a", 1);
    let whole = here.local_state();
    assert_eq!(here.local_state_within(whole.len(), true), whole);

    let mut there = store();
    there.handle(now, Input::RemoteState { bytes: here.local_state_within(whole.len() - 1, true), join: true });
    assert!(there.get("app/small").is_some() && there.get("app/large").is_none());
}

#[test]
fn annulus_only_types_go_only_to_annulus_peers_unless_own_types_to_all() {
    for own_types_to_all in [false, true] {
        let config = GossipConfig { own_types_to_all, ..GossipConfig::default() };
        let mut store = GossipStore::new(config, codecs());
        insert(&mut store, start(), KEY, "a", 1);
        let (broadcasts, _) = outputs(&mut store);
        assert_eq!(broadcasts[0].annulus_only, !own_types_to_all);
        assert_eq!(store.local_state_within(usize::MAX, false).is_empty(), !own_types_to_all);
        assert!(!store.local_state_within(usize::MAX, true).is_empty());
    }
}
