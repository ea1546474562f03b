//! Recreated and replaced keys, with values that cannot express a removal.

use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use super::compact_protocol::Cluster;
use super::*;
use crate::kv::pair::ExtendedPair;
use crate::kv::{CborCodec, CodecError, Counter, MergeMap, Writer};
use crate::test_support::seeds::seeds;

type Counts = MergeMap<Counter>;

const SECOND: Duration = Duration::from_secs(1);

fn codec() -> CborCodec<Counts> {
    CborCodec::new("counts")
}

/// Makes a store treat the key like a ring, so that it merges the old content of a recreated key.
struct Merging(CborCodec<Counts>);

pub(super) fn ring_like_codec() -> impl Codec {
    Merging(codec())
}

impl Codec for Merging {
    fn id(&self) -> &str {
        self.0.id()
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>, CodecError> {
        self.0.encode(value)
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, CodecError> {
        self.0.decode(bytes)
    }

    fn to_json(&self, value: &Value) -> Result<serde_json::Value, CodecError> {
        self.0.to_json(value)
    }

    fn goes_first(&self) -> bool {
        true
    }
}

fn counts(entries: &[(&str, u64)]) -> Value {
    let mut counts = Counts::new();
    for (name, count) in entries {
        counts.update(name, |counter| counter.increment(&Writer::new("writer"), *count));
    }
    Value::new(counts)
}

/// Methods that leave the resulting outputs unsent.
impl Cluster {
    fn counting(seed: u64) -> Self {
        Self::new(4, |codecs| codecs.register(KEY, Arc::new(codec())), seed)
    }

    fn add(&mut self, node: usize, entries: &[(&str, u64)]) {
        self.now = self.now + SECOND;
        self.stores[node].join(self.now, KEY, &counts(entries)).unwrap();
    }

    fn delete(&mut self, node: usize) {
        self.stores[node].delete(self.now, KEY).unwrap();
    }

    fn replace(&mut self, node: usize, entries: &[(&str, u64)]) -> Result<bool, StoreError> {
        self.now = self.now + SECOND;
        let version = self.stores[node].get(KEY).map_or(0, |entry| entry.version);
        self.stores[node].replace(self.now, KEY, version, Some(&counts(entries)))
    }

    fn held(&self, node: usize) -> Option<Counts> {
        self.stores[node].get(KEY)?.value.downcast_ref().cloned()
    }

    /// Checks that all nodes hold these entries and no tombstones.
    #[track_caller]
    fn assert_all(&self, entries: &[(&str, u64)]) {
        for node in 0..4 {
            assert_eq!(self.held(node).as_ref(), counts(entries).downcast_ref(), "node {node}");
        }
    }
}

/// Spreads the pending changes by shuffled broadcasts, by push/pull or by comparisons, depending on the seed.
fn spread(cluster: &mut Cluster, seed: u64) {
    let mut sent: Vec<_> = cluster.stores.iter_mut().flat_map(broadcasts).collect();
    let mut states: Vec<_> = cluster.stores.iter().map(GossipStore::local_state).collect();
    for store in &mut cluster.stores {
        sent.shuffle(&mut cluster.rng);
        states.shuffle(&mut cluster.rng);
        match seed % 3 {
            0 => deliver(store, cluster.now, &sent),
            1 => states
                .iter()
                .for_each(|state| store.handle(cluster.now, Input::RemoteState { bytes: state.clone(), join: false })),
            _ => {}
        }
    }
    cluster.settle();
    if seed % 3 == 2 {
        cluster.pass(MINUTE);
    }
}

#[test]
fn concurrent_recreations_merge_without_any_content_from_before_the_delete() {
    for seed in seeds(0..30) {
        let mut cluster = Cluster::counting(seed);
        cluster.add(0, &[("a", 9), ("b", 9), ("c", 9)]);
        cluster.settle();
        cluster.add(2, &[("unseen", 9)]);
        cluster.delete(0);
        cluster.delete(1);
        cluster.add(0, &[("a", 1)]);
        cluster.add(1, &[("b", 2)]);
        spread(&mut cluster, seed);
        cluster.assert_all(&[("a", 1), ("b", 2)]);
    }
}

#[test]
fn a_creation_by_a_node_that_never_saw_the_key_merges_with_a_recreation() {
    for seed in seeds(0..30) {
        let order = if seed % 2 == 0 { [0, 3] } else { [3, 0] };
        let mut cluster = Cluster::counting(seed);
        cluster.add(0, &[("old", 9)]);
        cluster.delete(0);
        cluster.settle();
        cluster.stores[3] = Cluster::counting(seed).stores.remove(3);
        cluster.add(order[0], &[("a", 1)]);
        cluster.add(order[1], &[("b", 2)]);
        spread(&mut cluster, seed);
        cluster.assert_all(&[("a", 1), ("b", 2)]);
    }
}

#[test]
fn concurrent_replacements_override_newer_entries_and_tombstones_but_keep_later_writes() {
    for seed in seeds(0..30) {
        let mut cluster = Cluster::counting(seed);
        cluster.add(0, &[("a", 9), ("b", 9), ("c", 9)]);
        cluster.stores[0].cas(cluster.now, KEY, &mut |_| CasAction::Write(counts(&[("a", 9), ("c", 9)]))).unwrap();
        cluster.settle();
        assert!(cluster.replace(0, &[("a", 1), ("b", 1)]).unwrap());
        cluster.add(0, &[("later", 1)]);
        assert!(cluster.replace(1, &[("a", 1), ("b", 1)]).unwrap());
        spread(&mut cluster, seed);
        cluster.assert_all(&[("a", 1), ("b", 1), ("later", 1)]);
        assert!(cluster.replace(2, &[]).unwrap());
        spread(&mut cluster, seed);
        cluster.assert_all(&[]);
    }
}

#[test]
fn comparisons_spread_a_recreation_with_equal_content() {
    let mut cluster = Cluster::counting(0);
    cluster.add(0, &[("a", 1)]);
    cluster.settle();
    cluster.delete(0);
    cluster.add(0, &[("a", 1)]);
    spread(&mut cluster, 2);
    cluster.add(1, &[("b", 1)]);
    cluster.settle();
    cluster.assert_all(&[("a", 1), ("b", 1)]);
}

#[test]
fn repeating_a_discarded_write_does_not_bring_it_back() {
    let mut cluster = Cluster::counting(0);
    cluster.add(0, &[("a", 9)]);
    cluster.replace(0, &[("a", 1)]).unwrap();
    cluster.stores[0].rebroadcast_own(cluster.now);
    let request = cluster.stores[0].store_request(KEY, &counts(&[("a", 9)]), 1).unwrap();
    cluster.stores[1].handle(cluster.now, Input::UserMessage(request));
    cluster.settle();
    cluster.assert_all(&[("a", 1)]);
}

#[test]
fn pairs_without_a_time_or_with_an_impossible_cutoff_are_merged() {
    let mut cluster = Cluster::counting(0);
    cluster.add(0, &[("a", 9)]);
    cluster.replace(0, &[("a", 1)]).unwrap();
    let now = cluster.now.unix_millis();
    for (name, update_time_millis, cutoff_millis) in [("b", 0, 0), ("c", now, now), ("d", now, i64::MIN)] {
        let value = codec().encode(&counts(&[(name, 1)])).unwrap().into();
        let pair = KeyValuePair { key: KEY.into(), value, codec: "counts".into(), deleted: false, update_time_millis };
        let bytes = ExtendedPair { pair: pair.clone(), added: pair::Extension { cutoff_millis, ..Default::default() } }
            .to_bytes();
        assert_eq!(KeyValuePair::from_bytes(bytes.clone()), Ok(pair));
        cluster.stores[0].handle(cluster.now, Input::UserMessage(bytes));
    }
    cluster.settle();
    cluster.assert_all(&[("a", 1), ("b", 1), ("c", 1), ("d", 1)]);
}

fn with_merging_member(seed: u64) -> Cluster {
    let mut cluster = Cluster::counting(seed);
    cluster.stores[3] =
        Cluster::new(4, |codecs| codecs.register(KEY, Arc::new(ring_like_codec())), seed).stores.remove(3);
    cluster.stores.iter_mut().for_each(|store| store.set_merging_peers(MergingPeers::Annulus));
    cluster
}

#[test]
fn merging_members_get_tombstones_and_prevent_a_replacement_that_they_would_undo() {
    for seed in seeds(0..9) {
        let mut cluster = with_merging_member(seed);
        cluster.add(0, &[("old", 9)]);
        cluster.settle();
        cluster.delete(0);
        cluster.add(0, &[("a", 2), ("b", 2)]);
        assert!(matches!(cluster.replace(0, &[("a", 1)]), Err(StoreError::Refused { .. })));
        assert!(cluster.replace(0, &[("a", 2)]).unwrap());
        spread(&mut cluster, seed);
        assert!((0..4).all(|node| cluster.held(node).unwrap().iter().map(|(name, _)| name).eq(["a"])), "seed {seed}");
    }
}

#[test]
fn random_histories_converge_and_then_compare_equal() {
    for seed in seeds(0..200) {
        let mut cluster = if seed % 2 == 0 { Cluster::counting(seed) } else { with_merging_member(seed) };
        cluster.loss = 60;
        for _ in 0..30 {
            let node = cluster.rng.random_range(0..4);
            let entry = [(["a", "b", "c"][cluster.rng.random_range(0..3)], cluster.rng.random_range(1..4))];
            match cluster.rng.random_range(0..6) {
                0 => cluster.delete(node),
                1 => drop(cluster.replace(node, &entry)),
                2 => cluster.pass(SECOND),
                _ => cluster.add(node, &entry),
            }
        }
        cluster.settle();
        cluster.loss = 0;
        cluster.pass(MINUTE);
        let live = |store: &GossipStore| {
            store.get(KEY).map(|entry| codec().encode(&entry.value.without_tombstones(None).0).unwrap())
        };
        assert!(cluster.stores.iter().all(|store| live(store) == live(&cluster.stores[0])), "seed {seed}");
        let differences =
            |cluster: &Cluster| cluster.stores.iter().map(|store| store.stats().compared_different).sum::<u64>();
        let before = differences(&cluster);
        cluster.pass(MINUTE / 2);
        assert_eq!(differences(&cluster), before, "seed {seed}");
    }
}

fn without_window() -> Cluster {
    let mut cluster = Cluster::counting(0);
    for store in &mut cluster.stores {
        store.set_fleet(cluster.now, Fleet { lacks_window: true, ..Fleet::default() });
    }
    cluster
}

fn pull(cluster: &mut Cluster, to: usize, from: usize) {
    let bytes = cluster.stores[from].local_state();
    cluster.stores[to].handle(cluster.now, Input::RemoteState { bytes, join: false });
}

#[test]
fn an_outdated_copy_does_not_hide_the_counts_that_follow_a_purged_delete() {
    // Node 3 never sees the delete.
    for creator in [0, 3] {
        let mut cluster = without_window();
        cluster.add(0, &[("a", 9)]);
        cluster.settle();
        let outdated = cluster.stores[0].local_state();
        cluster.delete(0);
        cluster.settle();
        cluster.pass(GossipConfig::default().obsolete_timeout + 2 * MINUTE);
        assert!(cluster.stores.iter().all(|store| !store.holds_value(KEY)));

        cluster.stores[3] = without_window().stores.remove(3);
        cluster.add(creator, &[("a", 1)]);
        cluster.settle();
        cluster.stores[3].handle(cluster.now, Input::RemoteState { bytes: outdated, join: false });
        cluster.settle();
        cluster.assert_all(&[("a", 1)]);
    }
}

#[test]
fn a_copy_that_an_expired_delete_splits_is_accepted_because_its_sender_rejects_that_delete() {
    let mut cluster = without_window();
    cluster.add(0, &[("before", 1)]);
    pull(&mut cluster, 1, 0);
    cluster.now = cluster.now + SECOND;
    cluster.delete(1);
    cluster.add(2, &[("after", 1)]);
    pull(&mut cluster, 0, 2);

    cluster.now = cluster.now + GossipConfig::default().obsolete_timeout + MINUTE;
    pull(&mut cluster, 1, 0);
    pull(&mut cluster, 0, 1);
    assert_eq!(cluster.held(0), cluster.held(1));
}

#[test]
fn only_the_purged_deletes_of_types_without_stamps_take_room() {
    let mut store = store();
    store.codecs.register("counts", Arc::new(codec()));
    let now = start();
    for key in [KEY, "counts"] {
        store.delete(now, key).unwrap();
        store.purge(key);
    }
    let state = store.contents.lock();
    assert!(state.purged_deletes.get(KEY).is_none());
    assert!(state.purged_deletes.get("counts").is_some());
}
