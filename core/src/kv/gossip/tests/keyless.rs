//! Removals of entries from a key that the node does not have.

use super::*;
use crate::kv::pair::read_state;

const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);
const SECOND: Duration = Duration::from_secs(1);

fn with_window(max_bytes: usize) -> GossipStore {
    let config = GossipConfig { removal_window: WEEK, max_bytes, max_keys: 10, ..GossipConfig::default() };
    GossipStore::new(config, codecs())
}

fn remove_absent(store: &mut GossipStore, now: Now, key: &str, name: &str) {
    let mut map = Map::new();
    map.remove(now, name);
    let outcome = store.cas(now, key, &mut |_| CasAction::Write(Value::new(map.clone()))).unwrap();
    assert!(matches!(outcome, CasOutcome::Unchanged));
}

fn pull(store: &mut GossipStore, now: Now, from: &GossipStore) {
    store.handle(now, Input::RemoteState { bytes: from.local_state(), join: false });
}

fn digest(store: &mut GossipStore) -> u64 {
    assert!(store.repair().update_digests());
    store.digests.sum
}

fn entry_names(store: &GossipStore) -> Option<Vec<String>> {
    Some(entries(store, KEY)?.into_iter().map(|(name, _)| name).collect())
}

#[test]
fn a_third_node_applies_a_removal_that_it_received_before_the_key() {
    for was_deleted in [false, true] {
        let now = start();
        let [mut writer, mut remover, mut third] = [store(), store(), store()];
        if was_deleted {
            [&mut writer, &mut remover].into_iter().for_each(|store| store.delete(now, KEY).unwrap());
        }
        writer.join(now + SECOND, KEY, &Value::new(map(now + SECOND, &["kept", "removed"]))).unwrap();
        remove_absent(&mut remover, now + 2 * SECOND, KEY, "removed");

        deliver(&mut third, now + 2 * SECOND, &broadcasts(&mut remover));
        assert_eq!(outputs(&mut third).1, []);
        assert!(third.list("").is_empty() && third.stats().invalid() == 0);

        pull(&mut third, now + 3 * SECOND, &writer);
        assert_eq!(entry_names(&third).unwrap(), ["kept"]);
    }
}

#[test]
fn a_key_that_is_created_after_a_removal_keeps_the_entry_whatever_its_stamp() {
    let now = start();
    let [mut here, mut there] = [store(), store()];
    remove_absent(&mut here, now + MINUTE, KEY, "a");
    pull(&mut there, now, &here);

    // This clock is behind the remover's.
    insert(&mut there, now, KEY, "a", 1);
    pull(&mut here, now + MINUTE, &there);
    assert_eq!([entry_names(&here).unwrap(), entry_names(&there).unwrap()], [["a"], ["a"]]);
}

#[test]
fn tombstones_are_compared_and_sent_only_while_all_members_store_them() {
    let now = start();
    let [mut here, mut there] = [with_window(1 << 20), with_window(1 << 20)];
    here.set_fleet(now, Fleet { lacks_keyless: true, ..Fleet::default() });
    remove_absent(&mut here, now, KEY, "a");
    assert!(broadcasts(&mut here).is_empty() && here.local_state().is_empty());
    assert_eq!(digest(&mut here), digest(&mut there));
    assert!(here.unshared_removal(now, KEY).is_some());

    here.set_fleet(now, Fleet::default());
    assert_ne!(digest(&mut here), digest(&mut there));
    assert!(here.unshared_removal(now, KEY).is_none());
    pull(&mut there, now, &here);
    assert_eq!(digest(&mut here), digest(&mut there));

    let sent = read_state(here.local_state(), 1).next().unwrap().unwrap();
    assert!(sent.deleted && sent.update_time_millis == 0, "a peer would apply a delete with a time");
}

#[test]
fn tombstones_expire_with_the_window() {
    let now = start();
    let mut store = with_window(1 << 20);
    remove_absent(&mut store, now, KEY, "a");
    let offered = store.local_state();
    store.handle(now + (WEEK - MINUTE), Input::Tick);
    assert_eq!(store.local_state(), offered);

    let later = now + WEEK + WEEK / 7;
    store.handle(later, Input::Tick);
    store.handle(later, Input::RemoteState { bytes: offered, join: false });
    assert!(store.local_state().is_empty());
    assert_eq!((digest(&mut store), store.next_deadline()), (0, None));
    assert!(store.contents().short_windows(later).is_empty());
}

#[test]
fn the_oldest_tombstones_give_way_and_never_take_room_from_values() {
    let mut now = start();
    let mut store = with_window(1 << 20);
    for number in 0..200 {
        now = now + SECOND;
        remove_absent(&mut store, now, &format!("app/{number}"), "a");
    }
    assert!(store.contents.keyless("app/0").is_none() && store.contents.keyless("app/199").is_some());
    assert!(!store.contents().short_windows(now).is_empty());

    (0..10).for_each(|number| _ = insert(&mut store, now, &format!("app/live-{number}"), "a", 1));
    assert_eq!(store.list("").len(), 10);
}
