//! The partition ring against dskit: its bytes, its merge, and its look-ups, as its own ring package printed them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use annulus::kv::Codec;
use annulus_core::ring::partition::{
    OwnerState, Partition, PartitionOwner, PartitionRing, PartitionRingCodec, PartitionRingDesc, PartitionState,
    merge_partitions_dskit,
};
use serde::Deserialize;
use sha2::{Digest, Sha256};

fn read(name: &str) -> String {
    std::fs::read_to_string(annulus_testkit::root().join("tests/data/ring").join(name)).unwrap()
}

#[derive(Deserialize)]
struct CodecVector {
    partition_proto_hex: String,
    partition_snappy_hex: String,
}

#[test]
fn the_codec_reads_and_writes_dskits_bytes() {
    let vector: CodecVector = serde_json::from_str(&read("codec.json")).unwrap();
    let codec = PartitionRingCodec::default();
    let value = codec.decode(&hex::decode(vector.partition_snappy_hex).unwrap()).unwrap();
    let ring = value.downcast_ref::<PartitionRingDesc>().unwrap();
    let (number, partition) = ring.live().next().unwrap();
    assert_eq!((number, partition.state, partition.state_change_locked), (3, PartitionState::Inactive, true));
    assert_eq!((&*partition.tokens, partition.state_timestamp), (&[5, 600][..], 1_700_000_001));
    assert_eq!(ring.owners["ing-1/3"].partition, 3);
    let written = codec.encode(&value).unwrap();
    let proto = snap::raw::Decoder::new().decompress_vec(&written).unwrap();
    assert_eq!(hex::encode(proto), vector.partition_proto_hex);
}

#[derive(Deserialize)]
struct VectorRing {
    partitions: BTreeMap<i32, VectorPartition>,
    owners: BTreeMap<String, VectorOwner>,
}

#[derive(Deserialize)]
struct VectorPartition {
    state: i32,
    ts: i64,
    locked: bool,
    lock_ts: i64,
}

#[derive(Deserialize)]
struct VectorOwner {
    partition: i32,
    state: i32,
    ts: i64,
}

impl VectorRing {
    fn desc(self) -> PartitionRingDesc {
        let partition = |(number, one): (i32, VectorPartition)| {
            let partition = Partition {
                state: PartitionState::from_number(one.state),
                state_timestamp: one.ts,
                state_change_locked: one.locked,
                state_change_locked_timestamp: one.lock_ts,
                ..Partition::default()
            };
            (number, partition)
        };
        let owner = |(id, one): (String, VectorOwner)| {
            let (state, updated_timestamp) = (OwnerState::from_number(one.state), one.ts);
            (Arc::from(id), PartitionOwner { partition: one.partition, state, updated_timestamp, ..Default::default() })
        };
        PartitionRingDesc {
            partitions: self.partitions.into_iter().map(partition).collect(),
            owners: self.owners.into_iter().map(owner).collect(),
            ..PartitionRingDesc::default()
        }
    }
}

#[derive(Deserialize)]
struct MergeVector {
    this: VectorRing,
    other: VectorRing,
    local_cas: bool,
    now: i64,
    result: VectorRing,
    change: Option<VectorRing>,
}

#[test]
fn the_compatible_merge_does_what_dskit_does() {
    let text = read("partition_merge_fuzz.jsonl");
    let vectors: Vec<MergeVector> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(vectors.len() >= 100);
    for (line, vector) in vectors.into_iter().enumerate() {
        let mut this = vector.this.desc();
        let change = merge_partitions_dskit(&mut this, &vector.other.desc(), vector.local_cas, vector.now);
        assert_eq!(this, vector.result.desc(), "line {}", line + 1);
        assert_eq!(change, vector.change.map(VectorRing::desc), "line {}", line + 1);
    }
}

#[derive(Deserialize)]
struct RingVector {
    now: u64,
    partitions: Vec<ListedPartition>,
    active_partition_for_key: Vec<KeyVector>,
    shards: Vec<ShardVector>,
    token_ranges: BTreeMap<i32, RangesVector>,
    ownership: BTreeMap<i32, u64>,
}

#[derive(Deserialize)]
struct ListedPartition {
    id: i32,
    state: String,
    state_ts: i64,
}

#[derive(Deserialize)]
struct KeyVector {
    key: u32,
    partition: i32,
}

#[derive(Deserialize)]
struct ShardVector {
    tenant: String,
    size: i64,
    lookback_s: u64,
    ids: Vec<i32>,
}

#[derive(Deserialize)]
struct RangesVector {
    n: usize,
    sha: String,
}

#[test]
fn keys_tenants_and_ranges_are_those_of_dskit() {
    let vector: RingVector = serde_json::from_str(&read("partition_ring.json")).unwrap();
    let listed = vector.partitions.into_iter().map(|one| {
        let partition = Partition {
            state: one.state.parse().unwrap(),
            state_timestamp: one.state_ts,
            ..Partition::new(one.id, one.state_ts)
        };
        (one.id, partition)
    });
    let ring = PartitionRing::new(&PartitionRingDesc { partitions: listed.collect(), ..PartitionRingDesc::default() });
    for KeyVector { key, partition } in vector.active_partition_for_key {
        assert_eq!(ring.partition_for_key(key), Some(partition), "key {key}");
    }
    for ShardVector { tenant, size, lookback_s, ids } in vector.shards {
        // All, for dskit, is everything from zero down.
        let (size, now) = (usize::try_from(size).unwrap_or(0), Duration::from_secs(vector.now));
        let shard = match lookback_s {
            0 => ring.shuffle_shard(&tenant, size),
            back => ring.shuffle_shard_with_lookback(&tenant, size, Duration::from_secs(back), now),
        };
        assert_eq!(shard.partitions(), ids, "{tenant}, {size} partitions, {lookback_s} s back");
    }
    let shares: BTreeMap<i32, f64> = ring.ownership().into_iter().collect();
    for (partition, keys) in vector.ownership {
        assert_eq!((shares[&partition] * 2_f64.powi(32)) as u64, keys, "partition {partition}");
    }
    for (partition, RangesVector { n, sha }) in vector.token_ranges {
        let ranges = ring.key_ranges(partition);
        let bytes: Vec<u8> = ranges.iter().flat_map(|one| [one.start, one.end]).flat_map(u32::to_le_bytes).collect();
        assert_eq!((2 * ranges.len(), hex::encode(Sha256::digest(&bytes))), (n, sha), "partition {partition}");
    }
}
