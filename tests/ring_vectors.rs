//! The ring against dskit: its bytes, its merge, and its look-ups, as its own ring package printed them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use annulus::kv::{Codec, Value};
use annulus_core::ring::tokens::{spread_circle, spread_tokens};
use annulus_core::ring::{
    Desc, Instance, InstanceState, LookupStrategy, Operation, RingCodec, RingError, RingOptions, Snapshot, Strategy,
    merge_dskit, owner_map,
};
use serde::Deserialize;
use sha2::{Digest, Sha256};

fn read(name: &str) -> String {
    std::fs::read_to_string(annulus_testkit::root().join("tests/data/ring").join(name)).unwrap()
}

fn lines<T: for<'a> Deserialize<'a>>(name: &str) -> Vec<T> {
    read(name).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[derive(Deserialize)]
struct VectorInstance {
    #[serde(default)]
    addr: String,
    #[serde(default)]
    ts: i64,
    state: String,
    #[serde(default)]
    tokens: Vec<u32>,
    #[serde(default)]
    zone: String,
    #[serde(default)]
    registered_ts: i64,
    #[serde(default)]
    ro_ts: i64,
    #[serde(default)]
    ro: bool,
    #[serde(default)]
    versions: BTreeMap<u64, u64>,
}

type VectorDesc = BTreeMap<String, VectorInstance>;

fn state(name: &str) -> InstanceState {
    (0..5).map(InstanceState::from_number).find(|state| state.to_string() == name).unwrap()
}

fn desc(vector: VectorDesc) -> Desc {
    let instance = |one: VectorInstance| Instance {
        addr: one.addr.into(),
        timestamp: one.ts,
        state: state(&one.state),
        tokens: one.tokens.into(),
        zone: one.zone.into(),
        registered_timestamp: one.registered_ts,
        read_only_updated_timestamp: one.ro_ts,
        read_only: one.ro,
        versions: one.versions,
        ..Instance::default()
    };
    Desc { instances: vector.into_iter().map(|(id, one)| (id.into(), instance(one))).collect(), ..Desc::default() }
}

#[derive(Deserialize)]
struct CodecVector {
    codec_id: String,
    desc: VectorDesc,
    desc_proto_hex: String,
    desc_snappy_hex: String,
    empty_desc_snappy_hex: String,
    zero_instance_proto_hex: String,
}

#[test]
fn the_codec_reads_and_writes_dskits_bytes() {
    let vector: CodecVector = serde_json::from_str(&read("codec.json")).unwrap();
    assert_eq!(RingCodec.id(), vector.codec_id);
    let expected = desc(vector.desc);
    let decode = |bytes: &[u8]| RingCodec.decode(bytes).unwrap().downcast_ref::<Desc>().unwrap().clone();
    let snappy = |proto: &str| snap::raw::Encoder::new().compress_vec(&hex::decode(proto).unwrap()).unwrap();

    assert_eq!(decode(&hex::decode(&vector.desc_snappy_hex).unwrap()), expected);
    let written = RingCodec.encode(&Value::new(expected)).unwrap();
    // Compressors may differ; what they hold may not.
    let proto = snap::raw::Decoder::new().decompress_vec(&written).unwrap();
    assert_eq!(hex::encode(proto), vector.desc_proto_hex);

    assert_eq!(hex::encode(RingCodec.encode(&Value::new(Desc::default())).unwrap()), vector.empty_desc_snappy_hex);
    assert_eq!(decode(&hex::decode(&vector.empty_desc_snappy_hex).unwrap()), Desc::default());
    let zero = decode(&snappy(&vector.zero_instance_proto_hex));
    assert_eq!(zero.instances, [("x".into(), Instance::default())].into_iter().collect());
}

#[derive(Deserialize)]
struct MergeVector {
    this: VectorDesc,
    other: VectorDesc,
    local_cas: bool,
    now: i64,
    result: VectorDesc,
    change: Option<VectorDesc>,
}

#[test]
fn the_compatible_merge_does_what_dskit_does() {
    let vectors: Vec<MergeVector> = lines("merge_fuzz.jsonl");
    assert!(vectors.len() >= 1000, "{}", vectors.len());
    for (number, vector) in vectors.into_iter().enumerate() {
        let mut this = desc(vector.this);
        let change = merge_dskit(&mut this, &desc(vector.other), vector.local_cas, vector.now);
        assert_eq!(this, desc(vector.result), "result of line {}", number + 1);
        assert_eq!(change, vector.change.map(desc), "change of line {}", number + 1);
    }
}

/// The same inputs, the same owners: the lattice keeps contested tokens in both entries, dskit edits the loser's, and a
/// reader sees no difference. Two entries of one instance with the same second are the exception: dskit keeps the one
/// that came first.
#[test]
fn the_lattice_and_dskit_name_the_same_owners_for_the_same_inputs() {
    let vectors: Vec<MergeVector> = lines("merge_fuzz.jsonl");
    let (mut compared, mut contested) = (0, 0);
    for (number, vector) in vectors.into_iter().enumerate().filter(|(_, vector)| !vector.local_cas) {
        let normal = |vector| {
            let mut desc = desc(vector);
            let ids: Vec<_> = desc.instances.keys().cloned().collect();
            ids.iter().for_each(|id| desc.instances.get_mut(id).unwrap().normalize());
            desc
        };
        let (mut ours, other, result) = (normal(vector.this), normal(vector.other), desc(vector.result));
        let ties = |(id, theirs): (&Arc<str>, &Instance)| match ours.instances.get(id) {
            Some(known) => known.timestamp == theirs.timestamp && known != theirs,
            // dskit does not take these, and nobody writes them.
            None => theirs.timestamp <= 0,
        };
        if other.instances.iter().any(ties) {
            continue;
        }
        let now = annulus::clock::Now::read();
        annulus::kv::Mergeable::join(&mut ours, &other, now);
        assert_eq!(owner_map(&ours), owner_map(&result), "line {}", number + 1);
        compared += 1;
        contested += usize::from(ours != result);
    }
    assert!(compared > 200 && contested > 50, "{compared} compared, {contested} of them with contested tokens");
}

/// When heartbeats are judged in the vectors; unhealthy instances last beat long before.
const NOW: u64 = 1_000_000;

/// The ring that vectors describe: instance `ing-<zone>-<i>`, tokens spread evenly, ACTIVE and fresh unless listed.
fn reference_ring(
    zones: &[String],
    per_zone: usize,
    tokens: usize,
    states: &BTreeMap<String, String>,
    unhealthy: &[String],
) -> Desc {
    let spread: Vec<Vec<u32>> = spread_circle().take(per_zone).collect();
    let mut desc = Desc::default();
    for (zone_index, zone) in zones.iter().enumerate() {
        for (index, all) in spread.iter().enumerate() {
            let id = format!("ing-{zone}-{index}");
            let timestamp = if unhealthy.contains(&id) { 1 } else { NOW as i64 };
            let instance = Instance {
                addr: format!("addr-{id}").into(),
                timestamp,
                state: states.get(&id).map_or(InstanceState::Active, |name| state(name)),
                tokens: all.iter().take(tokens).map(|token| token + zone_index as u32).collect(),
                zone: zone.as_str().into(),
                ..Instance::default()
            };
            desc.instances.insert(id.into(), instance);
        }
    }
    desc
}

#[derive(Deserialize)]
struct SpreadVector {
    zone_id: u32,
    instance_id: u32,
    first8: Vec<u32>,
    sha256_le_u32: String,
}

#[test]
fn instances_have_the_tokens_that_dskit_works_out_for_them() {
    let vectors: Vec<SpreadVector> = lines("spread_minimizing.jsonl");
    assert!(vectors.len() >= 9);
    for SpreadVector { zone_id, instance_id, first8, sha256_le_u32 } in vectors {
        let tokens = spread_tokens(instance_id, zone_id);
        assert_eq!(&tokens[..8], first8, "instance {instance_id} of zone {zone_id}");
        let bytes: Vec<u8> = tokens.iter().flat_map(|token| token.to_le_bytes()).collect();
        assert_eq!(hex::encode(Sha256::digest(&bytes)), sha256_le_u32, "instance {instance_id} of zone {zone_id}");
    }
}

fn operation(name: &str) -> Operation {
    Operation::ALL.into_iter().find(|op| format!("{op:?}") == name).unwrap()
}

#[derive(Deserialize)]
struct GetScenario {
    name: String,
    zones: Vec<String>,
    per_zone: usize,
    tokens_per_instance: usize,
    rf: usize,
    zone_aware: bool,
    strategy: String,
    #[serde(default)]
    states: BTreeMap<String, String>,
    #[serde(default)]
    unhealthy: Vec<String>,
    gets: Vec<GetVector>,
}

#[derive(Deserialize)]
struct GetVector {
    key: u32,
    op: String,
    rf: Option<usize>,
    #[serde(default)]
    ids: Vec<String>,
    max_errors: usize,
    err: Option<String>,
}

#[test]
fn look_ups_select_what_dskit_selects() {
    let mut compared = 0;
    for scenario in lines::<GetScenario>("ring_get.jsonl") {
        let GetScenario { zones, per_zone, tokens_per_instance, states, unhealthy, .. } = &scenario;
        let desc = reference_ring(zones, *per_zone, *tokens_per_instance, states, unhealthy);
        let options = RingOptions {
            replication_factor: scenario.rf,
            zone_awareness: scenario.zone_aware,
            lookup_strategy: LookupStrategy::Dskit,
            ..RingOptions::default()
        };
        let snapshot = Arc::new(Snapshot::build(&desc, &options, Duration::from_secs(NOW)));
        let strategy = if scenario.strategy == "default" { Strategy::Quorum } else { Strategy::IgnoreUnhealthy };
        // A replication factor for one call is not offered.
        for vector in scenario.gets.iter().filter(|vector| vector.rf.is_none()) {
            let what = format!("{}: {} {}", scenario.name, vector.key, vector.op);
            let result = snapshot.get_with(vector.key, operation(&vector.op), strategy);
            match (&vector.err, result) {
                (None, Ok(set)) => {
                    assert_eq!(set.ids().collect::<Vec<_>>(), vector.ids, "{what}");
                    assert_eq!(set.max_errors(), vector.max_errors, "{what}");
                }
                (Some(text), Err(error)) => assert_eq!(error.to_string(), *text, "{what}"),
                (expected, got) => panic!("{what}: expected {expected:?}, got {got:?}"),
            }
            compared += 1;
        }
    }
    assert!(compared >= 7 * 84, "only {compared} look-ups compared");
}

#[derive(Deserialize)]
struct SetVector {
    zones: Vec<String>,
    per_zone: usize,
    rf: usize,
    zone_aware: bool,
    #[serde(default)]
    states: BTreeMap<String, String>,
    #[serde(default)]
    unhealthy: Vec<String>,
    op: String,
    #[serde(default)]
    ids: Vec<String>,
    max_errors: usize,
    max_unavailable_zones: usize,
    err: Option<String>,
}

#[test]
fn sets_of_the_whole_ring_are_what_dskit_returns() {
    let vectors: Vec<SetVector> = lines("replication_set_for_operation.jsonl");
    for (number, vector) in vectors.iter().enumerate() {
        let desc = reference_ring(&vector.zones, vector.per_zone, 4, &vector.states, &vector.unhealthy);
        let options = RingOptions {
            replication_factor: vector.rf,
            zone_awareness: vector.zone_aware,
            lookup_strategy: LookupStrategy::Dskit,
            ..RingOptions::default()
        };
        let snapshot = Arc::new(Snapshot::build(&desc, &options, Duration::from_secs(NOW)));
        match (&vector.err, snapshot.get_all(operation(&vector.op))) {
            (None, Ok(set)) => {
                assert_eq!(set.ids().collect::<Vec<_>>(), vector.ids, "line {}", number + 1);
                assert_eq!(set.max_errors(), vector.max_errors, "line {}", number + 1);
                assert_eq!(set.max_unavailable_zones(), vector.max_unavailable_zones, "line {}", number + 1);
            }
            (Some(text), Err(error)) => assert_eq!(error.to_string(), *text, "line {}", number + 1),
            (expected, got) => panic!("line {}: expected {expected:?}, got {got:?}", number + 1),
        }
    }
    assert!(vectors.len() > 900, "{}", vectors.len());
    assert_eq!(RingError::Empty.to_string(), "empty ring");
}

#[derive(Deserialize)]
struct ShardScenario {
    name: String,
    zones: Vec<String>,
    per_zone: Vec<usize>,
    tokens_per_instance: usize,
    zone_aware: bool,
    #[serde(default)]
    registered: BTreeMap<String, i64>,
    #[serde(default)]
    read_only_since: BTreeMap<String, i64>,
    #[serde(default)]
    read_only_cleared_at: BTreeMap<String, i64>,
    shards: Vec<ShardVector>,
}

#[derive(Deserialize)]
struct ShardVector {
    tenant: String,
    size: i64,
    lookback_s: u64,
    now: u64,
    ids: Vec<String>,
}

impl ShardScenario {
    fn ring(&self) -> Arc<Snapshot> {
        let most = *self.per_zone.iter().max().unwrap();
        let mut desc = reference_ring(&self.zones, most, self.tokens_per_instance, &BTreeMap::new(), &[]);
        for (zone, instances) in self.zones.iter().zip(&self.per_zone) {
            (*instances..most).for_each(|index| drop(desc.instances.remove(format!("ing-{zone}-{index}").as_str())));
        }
        for id in desc.instances.keys().cloned().collect::<Vec<_>>() {
            let mut one = desc.instances.get_mut(&id).unwrap();
            one.registered_timestamp = self.registered.get(&*id).copied().unwrap_or(1000);
            one.read_only = self.read_only_since.contains_key(&*id);
            let changed = self.read_only_since.get(&*id).or_else(|| self.read_only_cleared_at.get(&*id));
            one.read_only_updated_timestamp = changed.copied().unwrap_or(0);
        }
        let options = RingOptions { zone_awareness: self.zone_aware, ..RingOptions::default() };
        Arc::new(Snapshot::build(&desc, &options, Duration::from_secs(NOW)))
    }
}

#[test]
fn tenants_get_the_instances_that_dskit_gives_them() {
    let mut compared = 0;
    for scenario in lines::<ShardScenario>("shuffle_shard.jsonl") {
        let ring = scenario.ring();
        // Twice: the second time most are known already.
        for vector in scenario.shards.iter().chain(&scenario.shards) {
            let ShardVector { tenant, lookback_s, now, .. } = vector;
            let size = if vector.size == -2 { usize::MAX } else { usize::try_from(vector.size).unwrap_or(0) };
            let (lookback, now) = (Duration::from_secs(*lookback_s), Duration::from_secs(*now));
            let shard = ring.shuffle_shard_with_lookback(tenant, size, lookback, now);
            let what = format!("{}: {tenant:?}, {size}, {lookback_s} s", scenario.name);
            assert_eq!(shard.ids().collect::<Vec<_>>(), vector.ids, "{what}");
            assert!(vector.ids.iter().all(|id| shard.contains(id)), "{what}");
            let members = ring.instances().iter().filter(|one| shard.contains(&one.id)).count();
            assert_eq!(members, shard.len(), "{what}");
            compared += 1;
        }
    }
    assert!(compared > 2800, "only {compared} shards compared");
}

#[derive(Deserialize)]
struct RangeVectors {
    zones: Vec<String>,
    per_zone: usize,
    tokens_per_instance: usize,
    /// First and last key of each range, one after the other.
    token_ranges: BTreeMap<String, Vec<u32>>,
    ownership: BTreeMap<String, u64>,
}

#[test]
fn an_instance_owns_the_ranges_that_dskit_gives_it() {
    let vectors: RangeVectors = serde_json::from_str(&read("token_ranges.json")).unwrap();
    let (per_zone, tokens) = (vectors.per_zone, vectors.tokens_per_instance);
    let desc = reference_ring(&vectors.zones, per_zone, tokens, &BTreeMap::new(), &[]);
    // dskit knows ranges only of rings with as many replicas as zones.
    let options =
        RingOptions { replication_factor: vectors.zones.len(), zone_awareness: true, ..RingOptions::default() };
    let snapshot = Snapshot::build(&desc, &options, Duration::from_secs(NOW));
    assert_eq!(vectors.token_ranges.len(), vectors.zones.len() * per_zone);
    for (id, expected) in &vectors.token_ranges {
        let owned = snapshot.owned(id, Operation::Read);
        let flat: Vec<u32> = owned.iter().flat_map(|range| [range.start, range.end]).collect();
        assert_eq!(flat, *expected, "{id}");
        assert_eq!(owned.iter().map(|range| range.keys()).sum::<u64>(), vectors.ownership[id], "{id}");
    }
}
