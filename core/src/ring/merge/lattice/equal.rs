//! Fast entry comparison for full state exchanges, in which most entries are equal.

use std::sync::Arc;

use crate::kv::types::digest_map::NamedEntry;
use crate::ring::desc::Instance;

/// Like `==`, but skips shared data and compares the heartbeat first, because it differs most often.
pub(super) fn is_equal((id, one): &NamedEntry<Instance>, (its, other): &NamedEntry<Instance>) -> bool {
    (Arc::ptr_eq(one, other) || one.timestamp == other.timestamp && one.same_content(other))
        && (Arc::ptr_eq(id, its) || id == its)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::kv::Codec;
    use crate::ring::{Desc, InstanceState, RingCodec, UnknownFields};

    /// Returns an entry and, for each field, a copy with that field changed.
    fn variants() -> Vec<Instance> {
        let entry = Instance {
            addr: "a:1".into(),
            timestamp: 5,
            state: InstanceState::Active,
            tokens: [1, 2].into(),
            zone: "z".into(),
            registered_timestamp: 1,
            read_only_updated_timestamp: 1,
            read_only: false,
            versions: [(1, 1)].into(),
            unknown: unknown(&[0x68, 1]),
        };
        let changes: [fn(&mut Instance); 14] = [
            |_| {},
            |it| it.addr = "b:1".into(),
            |it| it.timestamp = 6,
            |it| it.state = InstanceState::Leaving,
            |it| it.tokens = [1, 3].into(),
            |it| it.tokens = [1].into(),
            |it| it.zone = "y".into(),
            |it| it.registered_timestamp = 2,
            |it| it.read_only_updated_timestamp = 2,
            |it| it.read_only = true,
            |it| it.versions = [(1, 2)].into(),
            |it| it.versions.clear(),
            |it| it.unknown = unknown(&[0x68, 2]),
            |it| it.unknown = UnknownFields::default(),
        ];
        let changed = changes.into_iter().map(|change| {
            let mut changed = entry.clone();
            change(&mut changed);
            changed
        });
        changed.collect()
    }

    /// Returns the unknown fields of an instance encoded with these bytes.
    fn unknown(bytes: &[u8]) -> UnknownFields {
        let value = [&[0x0A, 1, b'a', 0x12, bytes.len() as u8][..], bytes].concat();
        let proto = [&[0x0A, value.len() as u8][..], &value].concat();
        let block = snap::raw::Encoder::new().compress_vec(&proto).unwrap();
        let ring = RingCodec.decode(&block).unwrap();
        ring.downcast_ref::<Desc>().unwrap().instances["a"].unknown.clone()
    }

    #[test]
    fn entries_differ_when_any_field_does() {
        let named = |id: &'static str| variants().into_iter().map(move |entry| (id.into(), Arc::new(entry)));
        for (at, one) in named("a").enumerate() {
            for (its, other) in named("a").chain(named("b")).enumerate() {
                assert_eq!(is_equal(&one, &other), at == its, "{one:?} and {other:?}");
            }
        }
    }
}
