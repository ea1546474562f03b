//! The ring settings that decide a key's owners, as members announce and compare them.
//!
//! Each ring takes eight bytes: a hash of its key (4), the replication factor (1), flags (1), and a hash (2) of the
//! excluded zones or, for a partition ring, of its instance ring's key. Unknown flags are ignored.

use std::collections::{BTreeMap, BTreeSet};

use super::{Placement, RingOptions, key_hash};
use crate::wording::{list_names, list_with};

const ENCODED_LEN: usize = 8;

const ZONE_AWARE: u8 = 1;
const CORTEX: u8 = 2;
const PARTITIONS: u8 = 4;
const MULTI_PARTITION: u8 = 8;
const KNOWN_FLAGS: u8 = ZONE_AWARE | CORTEX | PARTITIONS | MULTI_PARTITION;

/// Maximum differences in a description, and maximum nodes named for each.
const MAX_LISTED: usize = 5;

/// One node's settings for one ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RingSettings {
    key: u32,
    replicas: u8,
    flags: u8,
    names: u16,
}

impl RingSettings {
    /// Returns the settings of the ring with this store key.
    #[must_use]
    pub fn of_ring(key: &str, options: &RingOptions) -> Self {
        Self {
            key: key_hash(key),
            replicas: u8::try_from(options.replication_factor.max(1)).unwrap_or(u8::MAX),
            flags: flag(ZONE_AWARE, options.zone_awareness) | flag(CORTEX, options.placement == Placement::Cortex),
            names: hash_of_set(options.excluded_zones.iter().map(String::as_str)),
        }
    }

    /// Returns the settings of the partition ring with this store key.
    #[must_use]
    pub fn of_partition_ring(key: &str, instance_ring_key: &str, multi_partition_ownership: bool) -> Self {
        let flags = PARTITIONS | flag(MULTI_PARTITION, multi_partition_ownership);
        Self { key: key_hash(key), replicas: 0, flags, names: hash_of_set([instance_ring_key]) }
    }

    /// Encodes the settings. A node announces those of all its rings, concatenated.
    #[must_use]
    pub const fn encode(self) -> [u8; ENCODED_LEN] {
        let [a, b, c, d] = self.key.to_be_bytes();
        let [e, f] = self.names.to_be_bytes();
        [a, b, c, d, self.replicas, self.flags, e, f]
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let [a, b, c, d, replicas, flags, e, f] = *bytes else { return None };
        let key = u32::from_be_bytes([a, b, c, d]);
        let names = u16::from_be_bytes([e, f]);
        Some(Self { key, replicas, flags: flags & KNOWN_FLAGS, names })
    }

    /// Describes the peers that use other settings for this ring, or returns `None` if all agree. `local` has the
    /// settings of all local rings, and `peers` has each peer's name and announcement.
    ///
    /// A node may read one key as several rings with different settings. Two nodes therefore disagree only if each has
    /// settings for the key that the other lacks.
    #[must_use]
    pub fn disagreement(self, local: &[Self], peers: &[(&str, impl AsRef<[u8]>)]) -> Option<String> {
        let mut found = BTreeMap::<_, Vec<&str>>::new();
        for (name, announced) in peers {
            let all = announced.as_ref().chunks(ENCODED_LEN).filter_map(Self::decode);
            let mut remote = all.filter(|one| one.key == self.key);
            if remote.clone().all(|one| one != self)
                && let Some(other) = remote.find(|one| !local.contains(one))
            {
                self.differences(other).into_iter().for_each(|text| found.entry(text).or_default().push(*name));
            }
        }
        let clauses = found
            .iter()
            .map(|(text, names)| format!("{text} on {}", list_names(names.iter().copied(), names.len(), MAX_LISTED)));
        (!found.is_empty()).then(|| list_with("; ", clauses, MAX_LISTED))
    }

    fn differences(self, remote: Self) -> Vec<String> {
        if self.has(PARTITIONS) != remote.has(PARTITIONS) {
            return vec!["the ring's key is used for another kind of ring".to_owned()];
        }
        let differing = self.values().into_iter().zip(remote.values()).filter(|(here, there)| here != there);
        let hashed = if self.has(PARTITIONS) { "instance_ring" } else { "excluded_zones" };
        differing
            .map(|((setting, here), (_, there))| format!("{setting} is {here} on this node, but {there}"))
            .chain((self.names != remote.names).then(|| format!("{hashed} differs")))
            .collect()
    }

    fn values(self) -> [(&'static str, String); 4] {
        [
            ("replication_factor", self.replicas.to_string()),
            ("zone_awareness_enabled", self.has(ZONE_AWARE).to_string()),
            ("placement", if self.has(CORTEX) { Placement::Cortex } else { Placement::Dskit }.to_string()),
            ("multi_partition_ownership", self.has(MULTI_PARTITION).to_string()),
        ]
    }

    const fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

const fn flag(flag: u8, is_set: bool) -> u8 {
    if is_set { flag } else { 0 }
}

/// Hashes names regardless of their order and repetition.
fn hash_of_set<'a>(names: impl IntoIterator<Item = &'a str>) -> u16 {
    let hash = key_hash(BTreeSet::from_iter(names).into_iter().flat_map(|name| [name, "\0"]).collect::<String>());
    (hash ^ (hash >> 16)) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ring(key: &str, replication_factor: usize) -> RingSettings {
        RingSettings::of_ring(key, &RingOptions { replication_factor, ..RingOptions::default() })
    }

    fn compare(local: &[RingSettings], remote: &[RingSettings]) -> Vec<String> {
        let peers = [("b", remote.iter().flat_map(|one| one.encode()).collect::<Vec<u8>>())];
        local.iter().filter_map(|one| one.disagreement(local, &peers)).collect()
    }

    #[test]
    fn encoding_is_stable_and_unknown_or_truncated_input_is_ignored() {
        let local = ring("a", 3);
        assert_eq!(local.encode(), *b"\xe4\x0c\x29\x2c\x03\x00\x1c\xd9");
        for announced in [&b"\xe4\x0c\x29\x2c\x03\x80\x1c\xd9"[..], b"\xe4\x0c\x29\x2c\x05", b""] {
            assert_eq!(local.disagreement(&[local], &[("b", announced)]), None);
        }
    }

    #[test]
    fn other_keys_and_additional_views_of_a_key_are_no_disagreement() {
        let [one, two, three] = [1, 2, 3].map(|replicas| ring("a", replicas));
        assert!(compare(&[three], &[ring("b", 1)]).is_empty());
        assert!(compare(&[three, one], &[three]).is_empty() && compare(&[three], &[one, three]).is_empty());
        assert_eq!(compare(&[three, one], &[three, two]), ["replication_factor is 1 on this node, but 2 on b"]);
    }

    #[test]
    fn partition_rings_are_compared() {
        let of = |instances, multi| [RingSettings::of_partition_ring("p", instances, multi)];
        let expected = "instance_ring differs on b; multi_partition_ownership is false on this node, but true on b";
        assert_eq!(compare(&of("x", false), &of("y", true)), [expected]);
        assert!(compare(&of("x", false), &[ring("p", 3)])[0].contains("another kind of ring"));
    }
}
