//! Recognises Annulus's own data among raw values from Consul or etcd. A raw copy of it would have no effect.

use annulus_core::claims::board_codec;
use annulus_core::claims::lease_record::{self, Lane};
use annulus_core::guide::{Ack, Chain};
use annulus_core::kv::beacons::{BEACONS_KEY, BeaconsCodec};
use annulus_core::kv::{Codec, LwwMap, LwwRegister, RecordCodec};
use annulus_core::migration::{self, TableKey, TablePart};
use annulus_core::ring::RingCodec;
use annulus_core::ring::partition::PartitionRingCodec;
use serde_json::Value as Json;

use crate::actors::migration::mirror::evidence::GUIDE_KEYS;
use crate::config::JSON_PREFIX;

/// Names the kind of data, or returns `None` for that of other programs. `key` ends with the key in the old store.
///
/// A name such as `index-shards/0` may belong to another program, so the name only selects the format to try.
pub(super) fn kind_of(key: &str, bytes: &[u8]) -> Option<&'static str> {
    let key = key.strip_prefix(JSON_PREFIX).unwrap_or(key);
    let has_entries = |codec: &dyn Codec| codec.decode(bytes).is_ok_and(|value| !value.content().is_empty());
    // Any bytes decode as a mark, so a mark is compared with the bytes that a node writes.
    let is_mark = || lease_record::Record::decode(Lane::Mark, bytes).is_ok_and(|mark| mark.encode() == bytes);
    let is_lease = |lane| lease_record::Record::decode(lane, bytes).is_ok();

    match TableKey::parse(key).map(|table| table.part) {
        Some(TablePart::Claims) if has_entries(&*board_codec()) => Some("a shard table"),
        Some(TablePart::Leases) if is_lease(Lane::Table) => Some("a record of leases"),
        Some(TablePart::Auxiliary) if is_mark() || is_lease(Lane::Own(0)) => Some("a record of leases"),
        _ if key.contains(GUIDE_KEYS) && is_migration_record(bytes) => Some("a migration record"),
        _ if key.ends_with(BEACONS_KEY) && BeaconsCodec.decode(bytes).is_ok() => Some("a record of gossip delays"),
        _ if key.contains(JSON_PREFIX) && has_entries(&LwwMap::<Json>::codec()) => Some("a value of Annulus"),
        _ if has_entries(&RingCodec) || has_entries(&PartitionRingCodec::default()) => Some("a ring"),
        _ => None,
    }
}

fn is_migration_record(bytes: &[u8]) -> bool {
    // A codec's id has no effect on decoding.
    RecordCodec::<Chain>::new("").decode(bytes).is_ok()
        || RecordCodec::<migration::Record>::new("").decode(bytes).is_ok()
        || RecordCodec::<LwwRegister<Ack>>::new("").decode(bytes).is_ok()
}
