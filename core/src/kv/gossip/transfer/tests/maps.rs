//! The cost of repairing a map depends on the entries that differ, and not on the size of the map.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::fleet::{Fleet, TICK};
use crate::clock::Now;
use crate::kv::gossip::repair::outline::FIRST_OUTLINE;
use crate::kv::gossip::repair::outline::message::{Save, Step};
use crate::kv::gossip::{self, GossipConfig, GossipStore, Input, Output};
use crate::kv::{CasAction, CborCodec, Codec, CodecError, Counter, LwwMap, LwwSet, MergeMap, Mergeable, Value, Writer};
use crate::test_support::seeds::seeds;
use crate::wire::compact::Outbound;

const KEY: &str = "maps/limits";
const ENTRY_BYTES: usize = 300;
const ENTRIES: usize = 600;
const NODES: usize = 4;
const SECOND: Duration = Duration::from_secs(1);

/// A map-like type whose entries take about [`ENTRY_BYTES`].
trait Map: Mergeable + Default + PartialEq + Serialize + DeserializeOwned {
    fn write(&mut self, now: Now, entry: usize);
}

fn text(number: usize) -> String {
    format!("{number:0ENTRY_BYTES$}")
}

impl Map for LwwMap<Json> {
    fn write(&mut self, now: Now, entry: usize) {
        self.insert(now, entry.to_string(), text(entry).into());
    }
}

impl Map for MergeMap<LwwSet> {
    fn write(&mut self, now: Now, entry: usize) {
        self.update(&format!("group {}", entry % 2), |set| set.insert(now, text(entry)));
    }
}

impl Map for (LwwSet, Counter) {
    fn write(&mut self, now: Now, entry: usize) {
        match entry % 2 {
            0 => self.0.insert(now, text(entry)),
            _ => self.1.increment(&Writer::new(text(entry)), 1),
        }
    }
}

/// An application's type, with only the public methods of the trait.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Custom(LwwSet);

impl Mergeable for Custom {
    fn join(&mut self, other: &Self, now: Now) -> Option<Self> {
        self.0.join(&other.0, now).map(Self)
    }

    fn delta(&self, base: Option<&Self>, now: Now) -> Option<Self> {
        self.0.delta(base.map(|base| &base.0), now).map(Self)
    }

    fn content(&self) -> Vec<String> {
        self.0.content()
    }

    fn part(&self, names: &[&str]) -> Option<Self> {
        self.0.part(names).map(Self)
    }
}

impl Map for Custom {
    fn write(&mut self, now: Now, entry: usize) {
        self.0.insert(now, text(entry));
    }
}

fn codec<T: Map>() -> Arc<dyn Codec> {
    Arc::new(CborCodec::<T>::new("map"))
}

fn checksum(store: &mut GossipStore) -> u64 {
    while !store.repair().update_digests() {}
    store.digests.sum
}

impl Fleet {
    /// Returns nodes that share a map of `entries`.
    fn with_map<T: Map>(seed: u64, entries: usize, codec: &Arc<dyn Codec>) -> Self {
        let mut fleet = Self::new(seed);
        fleet.compares = true;
        fleet.broadcasts = true;
        (0..NODES).for_each(|_| _ = fleet.add_map_holder(codec));
        fleet.set_repairs_entries(true);
        fleet.pass(2 * SECOND);
        fleet.change(0, |map: &mut T, now| (0..entries).for_each(|entry| map.write(now, entry)));
        fleet.converge::<T>();
        fleet
    }

    fn add_map_holder(&mut self, codec: &Arc<dyn Codec>) -> usize {
        let number = self.add_with(&[], |config| {
            config.page_bytes = GossipConfig::default().page_bytes;
            config.removal_window = Duration::from_secs(86_400);
        });
        self.members[number].codecs.register("maps/", codec.clone());
        number
    }

    fn set_repairs_entries(&mut self, repairs_entries: bool) {
        for member in &mut self.members {
            member.store.set_fleet(self.now, gossip::Fleet { repairs_entries, ..gossip::Fleet::default() });
        }
    }

    fn map<T: Map>(&self, at: usize) -> Option<T> {
        self.members[at].store.get(KEY).and_then(|entry| entry.value.downcast_ref().cloned())
    }

    fn change<T: Map>(&mut self, at: usize, change: impl FnOnce(&mut T, Now)) {
        self.now = self.now + Duration::from_millis(1);
        let mut map = self.map(at).unwrap_or_default();
        change(&mut map, self.now);
        self.members[at].store.cas(self.now, KEY, &mut |_| CasAction::Write(Value::new(map.clone()))).unwrap();
    }

    /// Writes random entries through random nodes, five in each tick.
    fn write_entries<T: Map>(&mut self, count: usize) {
        for written in 1..=count {
            let at = self.rng.random_range(0..NODES);
            let entry = self.rng.random_range(0..ENTRIES);
            self.change(at, |map: &mut T, now| map.write(now, entry));
            if written % 5 == 0 {
                self.pass(TICK);
            }
        }
    }

    fn isolate_all(&mut self, is_isolated: bool) {
        self.members.iter_mut().for_each(|member| member.firewalled = is_isolated);
    }

    #[track_caller]
    fn converge<T: Map>(&mut self) {
        let end = self.now.mono + 300 * SECOND;
        loop {
            self.pass(5 * TICK);
            let sums: Vec<u64> = self.members[..NODES].iter_mut().map(|member| checksum(&mut member.store)).collect();
            if sums.iter().all(|sum| *sum == sums[0]) {
                break;
            }
            assert!(self.now.mono < end, "the digests still differ");
        }
        let readable = |at: usize| self.members[at].store.get(KEY).unwrap().value.without_tombstones(None).0;
        let maps: Vec<Value> = (0..NODES).map(readable).collect();
        assert!(maps.iter().all(|map| map.downcast_ref::<T>() == maps[0].downcast_ref::<T>()), "the maps differ");
    }

    /// Runs `work`, which makes this many writes. Returns the traffic as copies of each write for each peer.
    fn copies<T: Map>(&mut self, writes: usize, work: impl FnOnce(&mut Self)) -> usize {
        self.traffic = 0;
        work(self);
        self.converge::<T>();
        self.traffic.div_ceil(writes * ENTRY_BYTES * (NODES - 1))
    }
}

/// A single copy of the map would count as 2 in the first two figures, 20 in the third, and 40 in the last.
fn check_traffic<T: Map>(seed: u64) {
    let mut fleet = Fleet::with_map::<T>(seed, ENTRIES, &codec::<T>());
    let busy = fleet.copies::<T>(100, |fleet| fleet.write_entries::<T>(100));
    assert!(busy <= 4, "seed {seed}: {busy} copies while the map is written");

    fleet.loss = 0.2;
    let lossy = fleet.copies::<T>(100, |fleet| fleet.write_entries::<T>(100));
    assert!(lossy <= 8, "seed {seed}: {lossy} copies with loss");
    fleet.loss = 0.0;

    fleet.isolate_all(true);
    fleet.write_entries::<T>(10);
    fleet.pass(20 * SECOND);
    let healed = fleet.copies::<T>(10, |fleet| fleet.isolate_all(false));
    assert!(healed <= 15, "seed {seed}: {healed} copies after a partition");

    // This node gets neither broadcasts nor replies, so it repairs over its own streams.
    fleet.members[1].firewalled = true;
    let firewalled = fleet.copies::<T>(5, |fleet| fleet.write_entries::<T>(5));
    assert!(firewalled <= 15, "seed {seed}: {firewalled} copies with a firewall");
}

#[test]
fn a_json_map_is_repaired_by_entry() {
    seeds(0..5).for_each(check_traffic::<LwwMap<Json>>);
}

#[test]
fn nested_maps_are_repaired_by_entry() {
    seeds(0..2).for_each(check_traffic::<MergeMap<LwwSet>>);
}

#[test]
fn sets_counters_and_pairs_are_repaired_by_entry() {
    seeds(0..2).for_each(check_traffic::<(LwwSet, Counter)>);
}

#[test]
fn a_custom_type_with_parts_is_repaired_by_entry() {
    seeds(0..1).for_each(check_traffic::<Custom>);
}

#[test]
fn more_differences_than_the_first_outline_resolves_are_still_sent_by_entry() {
    for is_firewalled in [false, true] {
        let mut fleet = Fleet::with_map::<LwwMap<Json>>(1, 4 * ENTRIES, &codec::<LwwMap<Json>>());
        fleet.broadcasts = false;
        fleet.members[1].firewalled = is_firewalled;
        let write = |map: &mut LwwMap<Json>, now| (0..60).for_each(|entry| map.write(now, entry));
        let copies = fleet.copies::<LwwMap<Json>>(60, |fleet| fleet.change(0, write));
        assert!(copies <= 8, "{copies} copies");
    }
}

#[test]
fn a_packed_map_is_repaired_by_entry() {
    let mut fleet = Fleet::with_map::<LwwMap<Json>>(1, 45, &codec::<LwwMap<Json>>());
    fleet.pass(200 * SECOND);
    assert!(fleet.members[1].store.contents.slot(KEY).unwrap().open().is_none());
    fleet.broadcasts = false;
    fleet.traffic = 0;
    fleet.change(0, |map: &mut LwwMap<Json>, now| map.write(now, 7));
    fleet.converge::<LwwMap<Json>>();
    assert!(fleet.traffic < 45 * ENTRY_BYTES * (NODES - 1) / 2, "{} bytes", fleet.traffic);
}

#[test]
fn a_node_without_the_codec_is_not_sent_the_map() {
    let mut fleet = Fleet::with_map::<LwwMap<Json>>(1, ENTRIES, &codec::<LwwMap<Json>>());
    fleet.add();
    fleet.set_repairs_entries(true);
    let copies = fleet.copies::<LwwMap<Json>>(200, |fleet| fleet.write_entries::<LwwMap<Json>>(200));
    assert!(copies <= 4, "{copies} copies");
}

/// Counts the bytes that it encodes and decodes.
struct Counting(Arc<dyn Codec>, Arc<AtomicUsize>);

impl Codec for Counting {
    fn id(&self) -> &str {
        self.0.id()
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>, CodecError> {
        self.0.encode(value).inspect(|bytes| _ = self.1.fetch_add(bytes.len(), Relaxed))
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, CodecError> {
        self.1.fetch_add(bytes.len(), Relaxed);
        self.0.decode(bytes)
    }

    fn to_json(&self, value: &Value) -> Result<Json, CodecError> {
        self.0.to_json(value)
    }
}

#[test]
fn the_work_for_a_write_does_not_grow_with_the_map() {
    let [small, large] = [ENTRIES, 8 * ENTRIES].map(|entries| {
        let bytes = Arc::new(AtomicUsize::new(0));
        let counting: Arc<dyn Codec> = Arc::new(Counting(codec::<LwwMap<Json>>(), bytes.clone()));
        let mut fleet = Fleet::with_map::<LwwMap<Json>>(1, entries, &counting);
        for member in &fleet.members {
            member.store.outliner().outline(fleet.now.mono, KEY, FIRST_OUTLINE).unwrap();
        }
        bytes.store(0, Relaxed);
        fleet.write_entries::<LwwMap<Json>>(700);
        fleet.converge::<LwwMap<Json>>();

        let stored = fleet.members[0].store.contents.lookup(KEY).unwrap();
        let work = bytes.load(Relaxed);
        assert!(stored.size_bound < stored.encode().unwrap().value.len() * 11 / 10, "the bound on the size has grown");
        work
    });
    assert!(large < small * 3 / 2, "{small} bytes for the small map, {large} for the large one");
}

#[test]
fn writes_and_removals_converge_through_partitions_loss_and_members_without_outlines() {
    type Nested = MergeMap<LwwSet>;

    for seed in seeds(0..10) {
        // The map is near the size at which its digest becomes a sum.
        let mut fleet = Fleet::with_map::<Nested>(seed, 60, &codec::<Nested>());
        let mut is_present: BTreeMap<usize, bool> = (0..60).map(|entry| (entry, true)).collect();
        fleet.loss = 0.2;
        fleet.failure_rate = 0.2;
        for _ in 0..120 {
            let at = fleet.rng.random_range(0..NODES);
            let entry = fleet.rng.random_range(0..80);
            match fleet.rng.random_range(0..40) {
                0..4 => fleet.members[at].firewalled ^= true,
                4 => fleet.set_repairs_entries(entry % 3 != 0),
                // Tombstones become old meanwhile.
                5 => fleet.now = fleet.now + 400 * SECOND,
                6..16 => {
                    let group = format!("group {}", entry % 2);
                    fleet.change(at, |map: &mut Nested, now| {
                        map.update(&group, |set| _ = set.remove(now, &text(entry)));
                    });
                    is_present.insert(entry, false);
                }
                _ => {
                    fleet.change(at, |map: &mut Nested, now| map.write(now, entry));
                    is_present.insert(entry, true);
                }
            }
            fleet.pass(2 * TICK);
        }
        fleet.isolate_all(false);
        fleet.set_repairs_entries(true);
        fleet.converge::<Nested>();

        let map: Nested = fleet.map(0).unwrap();
        for (entry, expected) in is_present {
            assert_eq!(map.iter().any(|(_, set)| set.contains(&text(entry))), expected, "seed {seed}, entry {entry}");
        }

        // A node that hashes the map from scratch must agree with those that have followed its changes.
        let new = fleet.add_map_holder(&codec::<Nested>());
        fleet.set_repairs_entries(true);
        let bytes = fleet.members[0].store.local_state();
        fleet.members[new].store.handle(fleet.now, Input::RemoteState { bytes, join: true });
        assert_eq!(checksum(&mut fleet.members[new].store), checksum(&mut fleet.members[0].store), "seed {seed}");
    }
}

#[test]
fn a_recreated_map_replaces_the_copy_of_a_node_that_missed_the_delete() {
    let mut fleet = Fleet::with_map::<LwwMap<Json>>(1, 100, &codec::<LwwMap<Json>>());
    let mut kept: LwwMap<Json> = fleet.map(0).unwrap();
    kept = kept.part(&["1", "2", "3", "4", "5", "6", "7", "8", "9", "10"]).unwrap();
    fleet.broadcasts = false;
    fleet.members[0].store.delete(fleet.now, KEY).unwrap();
    fleet.change(0, |map: &mut LwwMap<Json>, _| *map = kept.clone());
    fleet.converge::<LwwMap<Json>>();
    assert!(fleet.map(1) == Some(kept));
}

#[test]
fn an_interrupted_catch_up_still_gets_the_maps_that_a_page_has_deferred() {
    for seed in seeds(0..10) {
        let codec = codec::<LwwMap<Json>>();
        let mut fleet = Fleet::with_map::<LwwMap<Json>>(seed, 20, &codec);
        let bytes = fleet.members[0].store.local_state();
        fleet.change(0, |map: &mut LwwMap<Json>, now| map.write(now, 20));
        // These keys follow the map, and need further pages.
        let mut large = LwwMap::<Json>::new();
        large.insert(fleet.now, "text", "x".repeat(100_000).into());
        for key in 0..5 {
            fleet.members[0].store.join(fleet.now, &format!("maps/z{key}"), &Value::new(large.clone())).unwrap();
        }
        fleet.converge::<LwwMap<Json>>();

        fleet.compares = false;
        fleet.failure_rate = 0.4;
        let new = fleet.add_map_holder(&codec);
        fleet.members[new].store.handle(fleet.now, Input::RemoteState { bytes, join: true });
        fleet.until(|fleet| {
            let member = &fleet.members[new];
            member.transfers.status(fleet.now, &member.store).iter().any(|(_, scope)| scope.progress.is_none())
        });
        assert_eq!(fleet.members[new].store.list("maps/z").len(), 5, "seed {seed}");
        assert!(fleet.map::<LwwMap<Json>>(new) == fleet.map(0), "seed {seed}");
    }
}

/// Passes a message to the transfers of a member, and returns its response.
fn intercept(fleet: &mut Fleet, at: usize, message: &Bytes) -> Option<Bytes> {
    let member = &mut fleet.members[at];
    assert!(member.transfers.intercept(fleet.now, &mut member.store, message));
    std::iter::from_fn(|| member.store.poll_output()).find_map(|output| match output {
        Output::Send(Outbound::ToMember { bytes, .. }) => Some(bytes),
        _ => None,
    })
}

#[test]
fn a_request_to_save_brings_all_missing_entries_to_the_process_that_compared_its_outline() {
    let mut fleet = Fleet::with_map::<LwwMap<Json>>(1, ENTRIES, &codec::<LwwMap<Json>>());
    for entry in [3, 4] {
        fleet.change(0, |map: &mut LwwMap<Json>, now| map.write(now, entry));
    }
    let writer = &mut fleet.members[0].store;
    while writer.poll_output().is_some() {}
    let outline = writer.save_request(fleet.now, "n0".into(), &writer.claim(fleet.now, KEY, None), 1).unwrap();
    let wanted = intercept(&mut fleet, 1, &outline).unwrap();
    let entries = intercept(&mut fleet, 0, &wanted).unwrap();
    assert!(outline.len() + wanted.len() + entries.len() < 6 * ENTRY_BYTES);

    fleet.members[2].transfers.started += 1;
    for at in [1, 2] {
        intercept(&mut fleet, at, &entries);
    }
    assert!(fleet.map::<LwwMap<Json>>(1) == fleet.map(0));
    assert!(fleet.map::<LwwMap<Json>>(2) != fleet.map(0));
}

proptest! {
    #[test]
    fn damaged_steps_change_no_entry(
        is_save: bool,
        damage in proptest::collection::vec((0_usize..500, any::<u8>()), 1..4),
    ) {
        let mut fleet = Fleet::with_map::<LwwMap<Json>>(1, 20, &codec::<LwwMap<Json>>());
        let before = fleet.map::<LwwMap<Json>>(0);
        let outline = fleet.members[0].store.outliner().outline(fleet.now.mono, KEY, FIRST_OUTLINE);
        let mut bytes = Step { outline, wanted: None, save: is_save.then(Save::default) }.message("n0".into()).to_vec();
        for (at, byte) in damage {
            // The first five bytes hold the kind and the sender.
            bytes.get_mut(5 + at).into_iter().for_each(|place| *place = byte);
        }

        let bytes = Bytes::from(bytes);
        let member = &mut fleet.members[1];
        if !member.transfers.intercept(fleet.now, &mut member.store, &bytes) {
            member.store.handle(fleet.now, Input::UserMessage(bytes));
        }
        fleet.converge::<LwwMap<Json>>();
        prop_assert!(fleet.map(0) == before);
    }
}
