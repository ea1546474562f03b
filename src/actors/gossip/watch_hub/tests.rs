//! Tests of which watchers are notified of a change, and at what cost.

#![allow(clippy::unwrap_used)]

use annulus_core::clock::Now;
use annulus_core::kv::gossip::{GossipConfig, GossipStore};
use annulus_core::kv::{Codecs, LwwMap, Value};
use futures_util::{FutureExt as _, StreamExt as _};

use super::*;

use annulus_core::test_support::growth;

/// Writes to a store whose versions count from 1.
struct Writer {
    store: GossipStore,
    now: Now,
}

impl Writer {
    fn new() -> Self {
        let codecs = Arc::new(Codecs::default());
        codecs.register("", Arc::new(LwwMap::<u8>::codec()));
        Self { store: GossipStore::new(GossipConfig::default(), codecs), now: crate::env::Env::default().now() }
    }

    fn commit(&mut self, key: &str) {
        self.now.unix += Duration::from_millis(1);
        let mut map = LwwMap::new();
        map.insert(self.now, "entry", 1_u8);
        self.store.join(self.now, key, &Value::new(map)).unwrap();
        while self.store.poll_output().is_some() {}
    }

    fn write(&mut self, hub: &WatchHub, key: &str) {
        self.commit(key);
        hub.publish(key.into(), self.store.get(key));
    }
}

fn keys(watch: &mut Watch) -> Vec<String> {
    std::iter::from_fn(|| watch.next().now_or_never().flatten()).map(|change| change.key.to_string()).collect()
}

#[test]
fn a_change_reaches_those_who_watch_its_key_or_a_prefix_of_it() {
    let mut writer = Writer::new();
    let hub = WatchHub::new(writer.store.contents(), NotifyConfig::default());
    writer.write(&hub, "a/1");
    let mut watches = [hub.watch_key("a/1"), hub.watch_prefix("a/"), hub.watch_prefix(""), hub.watch_prefix("a/1/x")];
    assert_eq!(watches.each_mut().map(keys), [vec!["a/1"], vec!["a/1"], vec!["a/1"], vec![]]);
    // Enough prefixes that the hub looks up the key's prefixes instead of scanning all.
    let others: Vec<_> = (0..100).map(|number| hub.watch_prefix(&format!("b/{number}"))).collect();
    for key in ["a/1", "a/1/xy", "ä", "b/7"] {
        writer.write(&hub, key);
    }
    let all = vec!["a/1", "a/1/xy", "ä", "b/7"];
    assert_eq!(watches.each_mut().map(keys), [vec!["a/1"], vec!["a/1", "a/1/xy"], all, vec!["a/1/xy"]]);
    drop((watches, others));
    for number in 0..200 {
        drop(hub.watch_key(&format!("never changes {number}")));
    }
    let state = hub.lock();
    assert!(state.by_key.len() < 100 && state.by_prefix.len() < 100, "dropped watchers are removed");
}

#[test]
fn a_watch_that_opens_between_a_commit_and_its_publication_gets_the_change_once() {
    let mut writer = Writer::new();
    let hub = WatchHub::new(writer.store.contents(), NotifyConfig::default());
    writer.commit("a");
    let mut watches = [hub.watch_key("a"), hub.watch_prefix("")];
    assert_eq!(watches.each_mut().map(keys), [["a"], ["a"]]);

    hub.publish("a".into(), writer.store.get("a"));
    assert!(watches.each_mut().map(keys).iter().all(Vec::is_empty));
    writer.write(&hub, "a");
    assert_eq!(watches.each_mut().map(keys), [["a"], ["a"]]);
}

#[test]
fn hot_key_does_not_starve_other_keys() {
    let mut writer = Writer::new();
    let hub = WatchHub::new(writer.store.contents(), NotifyConfig::default());
    writer.write(&hub, "b");
    let mut watch = hub.watch_prefix("");
    writer.write(&hub, "a");
    writer.write(&hub, "c");
    let read = [(); 4].map(|()| {
        writer.write(&hub, "a");
        let change = watch.next().now_or_never().flatten().unwrap();
        format!("{} {}", change.key, change.entry.unwrap().version)
    });
    assert_eq!(read, ["b 1", "a 5", "c 3", "a 7"]);
}

#[test]
fn a_watcher_of_a_prefix_that_is_too_slow_skips_changes_and_they_are_counted() {
    let mut writer = Writer::new();
    let hub = WatchHub::new(writer.store.contents(), NotifyConfig { buffer: 2, ..NotifyConfig::default() });
    writer.write(&hub, "a/1");
    let mut slow = hub.watch_prefix("a/");
    let mut quick = hub.watch_prefix("");
    let mut one = hub.watch_key("a/1");
    // Initial values do not count as changes.
    assert_eq!(hub.skipped(), BTreeMap::from([("".into(), 0), ("a/".into(), 0)]));
    for _ in 2..7 {
        assert_eq!(keys(&mut quick), ["a/1"]);
        writer.write(&hub, "a/1");
    }
    writer.write(&hub, "a/2");
    assert_eq!(hub.skipped(), BTreeMap::from([("".into(), 0), ("a/".into(), 4)]));
    // The latest value of each key is still delivered.
    let latest: Vec<_> = std::iter::from_fn(|| slow.next().now_or_never().flatten()).collect();
    let latest: Vec<_> = latest.iter().map(|change| (&*change.key, change.entry.as_ref().unwrap().version)).collect();
    assert_eq!(latest, [("a/1", 6), ("a/2", 7)]);
    assert_eq!(keys(&mut one), ["a/1"]);
    // The watcher has caught up.
    writer.write(&hub, "a/1");
    assert_eq!(hub.skipped()["a/"], 4);
    let many: Vec<_> = (0..100).map(|number| hub.watch_prefix(&number.to_string())).collect();
    assert_eq!(
        (many.len(), hub.skipped().len()),
        (100, MAX_COUNTED_PREFIXES + 1),
        "the number of tracked prefixes is bounded"
    );
}

#[test]
fn notifications_are_batched_by_interval_while_reads_are_immediate() {
    let mut writer = Writer::new();
    let hub = WatchHub::new(
        writer.store.contents(),
        NotifyConfig { interval: Duration::from_secs(1), ..NotifyConfig::default() },
    );
    let mut watch = hub.watch_prefix("");
    for _ in 1..4 {
        writer.write(&hub, "a");
    }
    assert_eq!((hub.contents.read("a").map(|entry| entry.version), hub.unnotified()), (Some(3), 1));
    assert!(keys(&mut watch).is_empty());
    hub.flush();
    assert_eq!((keys(&mut watch), hub.unnotified()), (vec!["a".to_owned()], 0));
    // Closing the hub first delivers the batched notifications.
    writer.write(&hub, "b");
    hub.close();
    let rest: Option<Vec<_>> = watch.map(|change| change.key.to_string()).collect().now_or_never();
    assert_eq!(rest, Some(vec!["b".to_owned()]));
}

#[test]
fn publish_cost_depends_only_on_matching_watchers() {
    growth::assert_near_linear("changes of keys that are watched one by one", [500, 1000, 2000], |size| {
        let hub = WatchHub::new(Contents::default(), NotifyConfig::default());
        let mut watches: Vec<_> = (0..size).map(|number| hub.watch_key(&number.to_string())).collect();
        watches.extend((0..size).map(|number| hub.watch_prefix(&format!("{number}/"))));
        Box::new(move || {
            for number in 0..size {
                hub.publish(number.to_string().into(), None);
            }
            drop(watches);
        })
    });
}
