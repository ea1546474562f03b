//! Recognises Annulus's own data among raw values from Consul or etcd. A raw copy of it would have no effect.

use annulus_core::kv::beacons::BEACONS_KEY;
use annulus_core::kv::{Codec, LwwMap};
use annulus_core::migration::{TableKey, TablePart};
use annulus_core::ring::RingCodec;
use annulus_core::ring::partition::PartitionRingCodec;
use serde_json::Value as Json;

use crate::actors::migration::mirror::evidence::GUIDE_KEYS;
use crate::config::JSON_PREFIX;

/// Names the kind of data, or returns `None` for that of other programs. `key` ends with the key in the old store.
pub(super) fn kind_of(key: &str, bytes: &[u8]) -> Option<&'static str> {
    let key = key.strip_prefix(JSON_PREFIX).unwrap_or(key);
    let has_entries = |codec: &dyn Codec| codec.decode(bytes).is_ok_and(|value| !value.content().is_empty());
    let table = TableKey::parse(key).map(|table| table.part);
    // A name such as `db-shards/main` may belong to another program. Annulus writes CBOR there, which is never UTF-8.
    let is_binary = std::str::from_utf8(bytes).is_err();

    match table {
        Some(TablePart::Claims) if is_binary => Some("a shard table"),
        Some(TablePart::Leases | TablePart::Auxiliary) if bytes.starts_with(b"{") => Some("a record of leases"),
        _ if is_binary && key.contains(GUIDE_KEYS) => Some("a migration record"),
        _ if key.ends_with(BEACONS_KEY) => Some("a record of gossip delays"),
        _ if key.contains(JSON_PREFIX) && has_entries(&LwwMap::<Json>::codec()) => Some("a value of Annulus"),
        _ if has_entries(&RingCodec) || has_entries(&PartitionRingCodec::default()) => Some("a ring"),
        _ => None,
    }
}
