//! Keys that arrive in bulk, and are stored straight from their bytes.

use bytes::BytesMut;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::removals::{checksum, keeping, sweep};
use super::*;
use crate::kv::CodecError;
use crate::kv::codec::Scope;
use crate::kv::gossip::state::key_table::Total;
use crate::kv::pair::{ExtendedPair, Extension, append_state};
use crate::test_support::seeds::seeds;

/// The codec of a map, without the shortcut.
struct Merging;

impl Codec for Merging {
    fn id(&self) -> &str {
        "annulus.lwwmap"
    }

    fn is_known_to_others(&self) -> bool {
        false
    }

    fn empty(&self) -> Option<Value> {
        Map::codec().empty()
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>, CodecError> {
        Map::codec().encode(value)
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, CodecError> {
        Map::codec().decode(bytes)
    }

    fn decode_partly(&self, bytes: &[u8], stored: Option<&Value>) -> Result<Value, CodecError> {
        Map::codec().decode_partly(bytes, stored)
    }

    fn to_json(&self, value: &Value) -> Result<serde_json::Value, CodecError> {
        Map::codec().to_json(value)
    }
}

fn encoded(map: Map) -> Vec<u8> {
    Map::codec().encode(&Value::new(map)).unwrap()
}

fn tombstone(at: Now) -> Vec<u8> {
    let mut map = Map::new();
    map.remove(at, "a");
    encoded(map)
}

fn any_value(rng: &mut StdRng, now: Now) -> Vec<u8> {
    let plain = encoded(map(now, &["a", "b"]));
    match rng.random_range(0..12) {
        0 => tombstone(now),
        1 => encoded(Map::new()),
        2 => encoded(map(Now { unix: now.unix * 10, ..now }, &["a"])),
        // The same map with an indefinite length.
        3 => [&[0xbf], &plain[1..], &[0xff]].concat(),
        4 => serde_cbor::to_vec(&serde_json::json!({ "a": { "value": "another type", "stamp": 1 } })).unwrap(),
        5 => plain[1..].to_vec(),
        _ => plain,
    }
}

fn any_state(rng: &mut StdRng, now: Now) -> Bytes {
    let long_ago = Now { unix: now.unix - 10 * MINUTE, ..now };
    let pair = KeyValuePair {
        key: format!("app/{}", rng.random_range(0..25)),
        value: any_value(rng, now).into(),
        codec: "annulus.lwwmap".into(),
        deleted: rng.random_ratio(1, 8),
        update_time_millis: [0, long_ago.unix_millis(), now.unix_millis(), now.unix_millis() * 2]
            [rng.random_range(0..4)],
    };
    let mut pair = ExtendedPair { pair, added: Extension::default() };
    match rng.random_range(0..10) {
        0 => pair.added.cutoff_millis = pair.update_time_millis - 5,
        1 => pair.added.horizon_secs = long_ago.unix_secs(),
        2 => pair.added.horizon_secs = now.unix_secs() * 2,
        3 => pair.added.span_micros = 5000,
        4 => pair.added.old_tombstones = tombstone(long_ago).into(),
        5 => {
            pair = ExtendedPair::absent(&pair.key, &pair.codec);
            pair.added.keyless_tombstones = tombstone(now + MINUTE).into();
        }
        _ => {}
    }
    let mut state = BytesMut::new();
    append_state(&mut state, &pair.to_bytes());
    state.freeze()
}

/// Checks the running totals against the keys, and the keys' digests against the checksum.
fn check_totals(store: &GossipStore) {
    let state = store.contents.lock();
    for name in ["", "app/", "app/1", "other/"] {
        let scope = Scope { name: name.into(), is_key: false, codec: "annulus.lwwmap".into() };
        let keys = state.entries.in_scope(&scope, "").map(|(key, _)| Total::of_key(state.entries.digest(key)));
        assert_eq!(state.entries.total(&scope), keys.fold(Total::default(), Total::plus), "{name}");
    }
    let digests = (0..25).map(|number| state.entries.digest(&format!("app/{number}")));
    assert_eq!(digests.fold(0, u64::wrapping_add), store.digests.sum);
}

fn compare_with_merging(seed: u64, config: &GossipConfig, fleet: &Fleet) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut now = start();
    let mut stores = [(); 2].map(|()| GossipStore::new(config.clone(), codecs()));
    stores[1].codecs.register("app/", Arc::new(Merging));
    for store in &mut stores {
        store.set_fleet(now, fleet.clone());
        store.set_merging_peers(if fleet.lacks_keyless { MergingPeers::Annulus } else { MergingPeers::None });
    }

    for step in 0..60 {
        let bytes = any_state(&mut rng, now);
        let [direct, merged] = stores.each_mut().map(|store| {
            store.handle(now, Input::RemoteState { bytes: bytes.clone(), join: true });
            sweep(store, now + MINUTE);
            let sum = checksum(store);
            check_totals(store);
            (sum, store.local_state(), store.describe(), *store.stats(), outputs(store).1)
        });
        assert_eq!(direct, merged, "seed {seed}, step {step}, {fleet:?}");
        now = now + MINUTE;
    }

    let sum = checksum(&mut stores[0]);
    let mut resumed = GossipStore::resume(config.clone(), codecs(), stores[0].contents());
    resumed.set_merging_peers(stores[0].merging_peers);
    assert_eq!(checksum(&mut resumed), sum, "seed {seed}");
    check_totals(&resumed);
}

#[test]
fn a_key_that_is_stored_from_its_bytes_equals_one_that_is_merged() {
    assert!(Map::codec().is_packable(&encoded(map(start(), &["a"]))));
    let migrating = Fleet { lacks_window: true, ..Fleet::default() };
    let beside_unrecognized = Fleet { has_windowless: true, lacks_keyless: true, ..migrating.clone() };
    let configs = [keeping(), GossipConfig { max_keys: 8, ..keeping() }, GossipConfig { max_bytes: 400, ..keeping() }];
    for seed in seeds(0..30) {
        for config in &configs {
            for fleet in [&Fleet::default(), &migrating, &beside_unrecognized] {
                compare_with_merging(seed, config, fleet);
            }
        }
    }
}

#[test]
fn readers_do_not_see_the_steps_of_an_operation() {
    let now = start();
    let mut store = store();
    let contents = store.contents();
    let versions = || {
        let listed = contents.read_under("app/").next().map(|(_, entry)| entry.version);
        [contents.read(KEY).map(|entry| entry.version), listed]
    };
    insert(&mut store, now, KEY, "a", 1);
    outputs(&mut store);

    store.delete(now, KEY).unwrap();
    assert_eq!(versions(), [Some(1); 2]);
    insert(&mut store, now, KEY, "a", 2);
    assert_eq!(versions(), [Some(1); 2]);
    outputs(&mut store);
    assert_eq!(versions(), [Some(3); 2]);
}
