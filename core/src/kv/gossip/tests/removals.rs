//! The removal window, on stores that exchange their whole state.

use super::*;
use crate::kv::pair::{ExtendedPair, read_state};
use crate::kv::{CborCodec, Counter, LwwSet, MergeMap, Mergeable as _, Writer};

pub(super) type Nested = MergeMap<LwwSet>;

pub(super) const NESTED: &str = "nested/one";
pub(super) const HOUR: Duration = Duration::from_secs(3600);
pub(super) const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);

pub(super) fn keeping() -> GossipConfig {
    GossipConfig { removal_window: WEEK, ..GossipConfig::default() }
}

pub(super) fn node(config: GossipConfig) -> GossipStore {
    let codecs = codecs();
    codecs.register("nested/", Arc::new(CborCodec::<Nested>::new("nested")));
    GossipStore::new(config, codecs)
}

fn mixed() -> Fleet {
    Fleet { lacks_window: true, ..Fleet::default() }
}

pub(super) fn sweep(store: &mut GossipStore, now: Now) {
    while store.next_deadline().is_some_and(|at| at <= now.mono) {
        store.handle(now, Input::Tick);
    }
}

pub(super) fn checksum(store: &mut GossipStore) -> u64 {
    while !store.repair().update_digests() {}
    store.digests.sum
}

fn pull(to: &mut GossipStore, from: &GossipStore, now: Now) {
    to.handle(now, Input::RemoteState { bytes: from.local_state(), join: false });
}

/// Lets each store merge the state that the other had before, and checks that their digests are then equal.
#[track_caller]
fn exchange(one: &mut GossipStore, other: &mut GossipStore, now: Now) {
    let bytes = one.local_state();
    pull(one, other, now);
    other.handle(now, Input::RemoteState { bytes, join: false });
    assert_eq!(checksum(one), checksum(other));
}

pub(super) fn read(store: &GossipStore, key: &str) -> Nested {
    let entry = store.get(key);
    let mut map = entry.map_or_else(Nested::new, |entry| entry.value.downcast_ref::<Nested>().unwrap().clone());
    map.remove_tombstones(None);
    map
}

/// Changes a value as a typed client does.
pub(super) fn update(store: &mut GossipStore, now: Now, key: &str, change: impl FnOnce(&mut Nested)) {
    let mut map = read(store, key);
    change(&mut map);
    store.cas(now, key, &mut |_| CasAction::Write(Value::new(map.clone()))).unwrap();
}

fn create(store: &mut GossipStore, now: Now, name: &str) {
    update(store, now, NESTED, |map| map.update(name, |set| set.insert(now, "member")));
}

fn erase(store: &mut GossipStore, now: Now, name: &str) {
    update(store, now, NESTED, |map| assert!(map.remove(now, name)));
}

fn live(store: &GossipStore) -> Vec<String> {
    read(store, NESTED).content()
}

/// Returns a store that has removed the entry `a` and the key `KEY`, and a store that still has both.
fn after_removals(config: GossipConfig, now: Now) -> [GossipStore; 2] {
    let mut here = node(config);
    let mut away = node(keeping());
    create(&mut here, now, "a");
    create(&mut here, now, "b");
    insert(&mut here, now, KEY, "a", 1);
    pull(&mut away, &here, now);
    erase(&mut here, now, "a");
    here.delete(now, KEY).unwrap();
    [here, away]
}

fn pairs(store: &GossipStore) -> Vec<ExtendedPair> {
    read_state(store.local_state(), usize::MAX).extended().map(Result::unwrap).collect()
}

#[test]
fn removals_pass_through_a_new_node_to_a_member_that_returns_after_a_week() {
    let now = start();
    let [mut here, mut away] = after_removals(keeping(), now);
    let mut new = node(keeping());
    sweep(&mut here, now + WEEK);

    exchange(&mut new, &mut here, now + WEEK);
    exchange(&mut new, &mut away, now + WEEK);

    assert_eq!(live(&away), ["b"]);
    assert_eq!(away.list(""), [NESTED]);
}

#[test]
fn old_removals_are_hidden_from_readers_and_cost_no_work_until_they_expire() {
    let now = start();
    let [mut here, _] = after_removals(keeping(), now);
    let recent = checksum(&mut here);

    sweep(&mut here, now + HOUR);
    assert_eq!(here.get(NESTED).unwrap().value.content(), ["b"]);
    assert!(pairs(&here)[0].deleted && pairs(&here)[0].value.is_empty());
    assert!(here.next_deadline().unwrap() > (now + 2 * HOUR).mono);
    assert_eq!(checksum(&mut GossipStore::resume(keeping(), here.codecs.clone(), here.contents())), recent);

    sweep(&mut here, now + WEEK + 6 * HOUR);
    assert!(matches!(&pairs(&here)[..], [only] if only.added.old_tombstones.is_empty()));
    assert_eq!(here.next_deadline(), None);
    assert_eq!(here.contents().short_windows(now + WEEK + 6 * HOUR), []);
}

#[test]
fn timeouts_of_zero_outlast_the_window() {
    let now = start();
    let forever = GossipConfig { left_timeout: Duration::ZERO, obsolete_timeout: Duration::ZERO, ..keeping() };
    let [mut here, mut away] = after_removals(forever, now);

    sweep(&mut here, now + 9 * WEEK);
    pull(&mut away, &here, now + 9 * WEEK);

    assert_eq!(live(&away), ["b"]);
    assert_eq!(away.list(""), [NESTED]);
}

#[test]
fn beside_a_member_without_a_window_digests_and_timeouts_are_its_own() {
    let now = start();
    let [mut here, _] = after_removals(keeping(), now);
    let [mut windowless, _] = after_removals(GossipConfig::default(), now);
    sweep(&mut here, now + HOUR);
    sweep(&mut windowless, now + HOUR);
    assert_ne!(checksum(&mut here), checksum(&mut windowless));

    here.set_fleet(now + HOUR, mixed());
    assert_eq!(checksum(&mut here), checksum(&mut windowless));
    create(&mut windowless, now + HOUR, "a");
    exchange(&mut here, &mut windowless, now + HOUR);
    sweep(&mut here, now + HOUR);

    assert_eq!(live(&here), ["a", "b"]);
    assert!(!here.contents().remembers_deletion(KEY));
}

#[test]
fn only_values_that_no_other_program_receives_have_a_window() {
    let now = start();
    for own_types_to_all in [false, true] {
        let mut here = node(GossipConfig { own_types_to_all, ..keeping() });
        here.codecs.register_key("claims", Arc::new(CborCodec::<Map>::new("annulus.shards")));
        here.codecs.register_prefix_apart("records/", Arc::new(CborCodec::<Map>::new("annulus.migration.answer")));
        here.set_fleet(now, Fleet { has_foreign: true, ..Fleet::default() });
        let keys = [KEY, "claims", "records/one"];
        keys.iter().for_each(|key| here.delete(now, key).unwrap());

        sweep(&mut here, now + HOUR);

        assert_eq!(keys.map(|key| here.contents().remembers_deletion(key)), [!own_types_to_all, false, false]);
    }
}

#[test]
fn an_outdated_generation_does_not_replace_an_entry_created_after_its_removal_was_forgotten() {
    type Both = (Nested, MergeMap<Counter>);
    let key = "both/one";
    let get = |store: &GossipStore| store.get(key).map(|entry| entry.value.downcast_ref::<Both>().unwrap().clone());
    let write = |store: &mut GossipStore, now, number: Option<u64>| {
        let mut both = get(store).unwrap_or_default();
        if let Some(number) = number {
            both.0.update("a", |set| set.insert(now, number.to_string()));
            both.1.update("a", |counter| counter.increment(&Writer::new(number.to_string().as_str()), number));
        } else {
            both = Both::default();
        }
        store.cas(now, key, &mut |_| CasAction::Write(Value::new(both.clone()))).unwrap();
    };
    let [mut here, mut first, mut second] = [(); 3].map(|()| {
        let store = node(keeping());
        store.codecs.register("both/", Arc::new(CborCodec::<Both>::new("both")));
        store
    });
    let now = start();
    write(&mut here, now, Some(1));
    pull(&mut first, &here, now);
    write(&mut here, now + HOUR, None);
    write(&mut here, now + HOUR, Some(10));
    pull(&mut second, &here, now + HOUR);
    write(&mut here, now + 2 * HOUR, None);
    let now = now + 2 * WEEK;
    sweep(&mut here, now);
    write(&mut here, now, Some(100));

    exchange(&mut here, &mut second, now);
    exchange(&mut here, &mut first, now);

    // The second generation returns, as any entry does whose removal is forgotten. It still rejects the first.
    let (sets, counters) = get(&here).unwrap();
    assert_eq!(sets.get("a").unwrap().content(), ["10", "100"]);
    assert_eq!(counters.get("a").unwrap().value(), 110);
}

#[test]
fn an_entry_created_after_its_tombstone_was_dropped_wins_where_the_tombstone_remains() {
    let now = start();
    for has_swept in [false, true] {
        let [mut here, mut there] = after_removals(GossipConfig { removal_window: HOUR, ..keeping() }, now);
        exchange(&mut here, &mut there, now);
        let now = now + 2 * HOUR;
        sweep(&mut here, now);
        if has_swept {
            sweep(&mut there, now);
        }

        create(&mut here, now, "a");
        pull(&mut here, &there, now);
        pull(&mut there, &here, now);

        assert_eq!([live(&here), live(&there)], [["a", "b"]; 2]);
        assert_eq!(there.contents().short_windows(now)[0].key, NESTED.into());
    }
}

#[test]
fn an_entry_that_a_member_without_a_window_created_again_wins_on_a_member_that_was_away() {
    let now = start();
    let [mut away, _] = after_removals(keeping(), now);
    let [mut windowless, _] = after_removals(GossipConfig::default(), now);
    let now = now + HOUR;
    sweep(&mut away, now);
    sweep(&mut windowless, now);
    create(&mut windowless, now, "a");

    let mut new = node(keeping());
    new.set_fleet(now, mixed());
    pull(&mut new, &windowless, now);
    new.set_fleet(now, Fleet::default());
    exchange(&mut new, &mut away, now);

    assert_eq!(live(&away), ["a", "b"]);
}

#[test]
fn the_horizon_of_a_member_that_slept_through_the_start_of_the_window_undoes_no_removal() {
    let now = start();
    let [mut here, mut away] = after_removals(keeping(), now);
    exchange(&mut here, &mut away, now);
    away.set_fleet(now, mixed());
    erase(&mut here, now + HOUR, "b");

    let now = now + 2 * HOUR;
    sweep(&mut here, now);
    sweep(&mut away, now);
    away.set_fleet(now, Fleet::default());
    exchange(&mut here, &mut away, now);

    assert!(live(&here).is_empty());
}

#[test]
fn a_horizon_in_the_future_is_ignored() {
    let now = start();
    let [mut here, mut away] = after_removals(keeping(), now);
    let now = now + HOUR;
    let future = (now + WEEK).unix_secs();
    let mut pair = pairs(&away).remove(1);
    pair.added.horizon_secs = future;

    here.handle(now, Input::UserMessage(pair.to_bytes()));
    here.set_fleet(now, Fleet { delete_horizons: [future].into(), ..Fleet::default() });
    sweep(&mut here, now);
    exchange(&mut here, &mut away, now);

    assert_eq!(live(&away), ["b"]);
    assert_eq!(away.list(""), [NESTED]);
}

#[test]
fn a_missed_tombstone_is_repaired_and_erases_no_later_write() {
    let now = start();
    let mut here = node(keeping());
    let mut away = node(keeping());
    create(&mut here, now, "b");
    exchange(&mut here, &mut away, now);
    create(&mut here, now, "a");
    erase(&mut here, now, "a");
    let now = now + HOUR;
    sweep(&mut here, now);
    assert_ne!(checksum(&mut here), checksum(&mut away));

    exchange(&mut here, &mut away, now);
    create(&mut away, now, "a");
    exchange(&mut here, &mut away, now);

    assert_eq!(live(&here), ["a", "b"]);
    assert_eq!(away.contents().short_windows(now), []);
}

#[test]
fn an_entry_copied_from_another_store_wins_and_later_tombstones_stay() {
    let now = start();
    let [mut here, mut there] = after_removals(keeping(), now);
    exchange(&mut here, &mut there, now);
    erase(&mut here, now + HOUR, "b");
    let now = now + 2 * HOUR;
    sweep(&mut here, now);
    sweep(&mut there, now);

    let mut copy = Nested::new();
    copy.update("a", |set| set.insert(now, "member"));
    here.join(now, NESTED, &Value::new(copy)).unwrap();
    exchange(&mut here, &mut there, now);

    assert_eq!(live(&there), ["a"]);
}

/// Writes `count` tombstones, of which each takes about 1 kB.
fn churn(store: &mut GossipStore, now: Now, key: &str, count: usize) {
    let mut map = Map::new();
    for number in 0..count {
        let name = format!("{}-{number:0970}", now.unix_secs());
        map.insert(now, &name, 1);
        map.remove(now, &name);
    }
    store.join(now, key, &Value::new(map)).unwrap();
}

#[test]
fn the_oldest_tombstones_give_way_to_the_budget_of_a_key_and_of_the_store() {
    for (max_bytes, first_key) in [(512 << 20, KEY), (4 << 20, "app/older")] {
        let now = start();
        let mut here = node(GossipConfig { max_bytes, ..keeping() });
        let mut there = node(keeping());
        churn(&mut here, now, first_key, 200);
        sweep(&mut here, now + HOUR);
        exchange(&mut here, &mut there, now + HOUR);

        churn(&mut here, now + HOUR, KEY, 100);
        let now = now + 2 * HOUR;
        sweep(&mut here, now);
        exchange(&mut here, &mut there, now);

        let kept: usize = pairs(&there).iter().map(|pair| pair.added.old_tombstones.len()).sum();
        assert_eq!(kept / 1000, 100);
        let [short] = &here.contents().short_windows(now)[..] else { panic!("expected one short window") };
        assert!(*short.key == *first_key && (HOUR..2 * HOUR).contains(&short.remaining), "{short:?}");
        assert_eq!(here.contents().short_windows(now + WEEK), []);
    }
}

#[test]
fn old_tombstones_give_way_to_a_value_of_the_maximum_size() {
    let now = start();
    let mut here = node(keeping());
    churn(&mut here, now, KEY, 100);
    sweep(&mut here, now + HOUR);

    insert(&mut here, now + HOUR, KEY, &"x".repeat(pair::MAX_VALUE_LEN - 100), 1);
    assert_eq!(pairs(&here).len(), 1);
    sweep(&mut here, now + 2 * HOUR);

    assert_eq!(here.contents().short_windows(now + 2 * HOUR).len(), 1);
}

#[test]
fn the_oldest_deletes_give_way_to_new_keys_but_recent_ones_do_not() {
    let now = start();
    let mut here = node(GossipConfig { max_keys: 3, ..keeping() });
    here.delete(now, "app/oldest").unwrap();
    here.delete(now + MINUTE, "app/old").unwrap();
    let now = now + HOUR;
    sweep(&mut here, now);
    here.delete(now, "app/recent").unwrap();

    insert(&mut here, now, "app/1", "a", 1);
    assert!(here.contents().remembers_deletion("app/old"));
    assert!(here.describe().iter().map(|info| &info.key).eq(["app/1", "app/old", "app/recent"]));
    insert(&mut here, now, "app/2", "a", 1);

    assert!(here.join(now, "app/3", &Value::new(map(now, &["a"]))).is_err());
    assert_eq!(here.stats().deleted_keys, 1);
}

#[test]
fn live_entries_and_garbage_among_old_tombstones_are_not_stored() {
    let now = start();
    let mut here = node(keeping());
    insert(&mut here, now, KEY, "a", 1);
    for bytes in [Map::codec().encode(&Value::new(map(now, &["b"]))).unwrap(), vec![0xff]] {
        let mut pair = pairs(&here).remove(0);
        pair.added.old_tombstones = bytes.into();
        here.handle(now, Input::UserMessage(pair.to_bytes()));
    }
    assert_eq!(here.get(KEY).unwrap().value.content(), ["a"]);
    assert_eq!(here.stats().invalid_value, 1);
}

#[test]
fn only_a_process_that_was_apart_for_longer_than_the_window_is_late() {
    let now = start();
    let with =
        |name: &str, started: Now| Fleet { peers: [(name.into(), started.unix_secs())].into(), ..Fleet::default() };
    let late = WEEK + HOUR;
    for (case, away, fleet, expected) in [
        ("in time", WEEK, with("peer", now), false),
        ("late", late, with("peer", now), true),
        ("restarted", late, with("peer", now + late), false),
        ("replaced during the partition", late, with("successor", now + WEEK), true),
    ] {
        let mut here = node(keeping());
        here.set_fleet(now, with("peer", now));
        here.set_fleet(now, Fleet::default());
        here.set_fleet(now + away, fleet);
        assert_eq!(matches!(here.poll_output(), Some(Output::ReturnedLate { .. })), expected, "{case}");
    }
}
