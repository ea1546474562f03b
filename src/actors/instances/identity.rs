//! The numbers by which a peer names an instance and one of its actors. They are part of the wire format.

use annulus_core::ring::{Instance, key_hash};
use annulus_core::rows::model::layout::DiskId;
use sha2::{Digest as _, Sha256};

/// The key of a ring in its store, with `kv.root`.
#[derive(Clone)]
pub(super) struct RingKey(String);

impl RingKey {
    pub(super) fn new(root: &str, key: &str) -> Self {
        Self(format!("{root}{key}"))
    }

    /// Returns the number that a greeting to an instance carries.
    ///
    /// Two fleets can have the same ring, ids and tokens, start in the same second, and get each other's addresses.
    /// Their entries still differ in their [identity](Instance::IDENTITY_FEATURE), which old stored entries lack.
    pub(super) fn digest(&self, id: &str, entry: &Instance) -> u64 {
        let mut hash = self.hash(id);
        hash.update(entry.registered_timestamp.to_be_bytes());
        for token in entry.tokens.iter() {
            hash.update(token.to_be_bytes());
        }
        let identity = entry.versions.get(&Instance::IDENTITY_FEATURE).copied();
        truncate(hash) ^ identity.unwrap_or(0)
    }

    /// Returns the number that a greeting to a member of replicated rows carries. It depends on no entry of the ring.
    pub(super) fn disk_digest(&self, actor: &str, disk: DiskId) -> u64 {
        truncate(self.hash(actor).chain_update("disk").chain_update(disk.0.to_be_bytes()))
    }

    /// Begins a hash with this key and a name.
    fn hash(&self, name: &str) -> Sha256 {
        let mut hash = Sha256::new();
        for text in [self.0.as_str(), name] {
            hash.update((text.len() as u64).to_be_bytes());
            hash.update(text);
        }
        hash
    }
}

fn truncate(hash: Sha256) -> u64 {
    hash.finalize().iter().take(8).fold(0, |digest, byte| digest << 8 | u64::from(*byte))
}

/// Returns the number that a request to an actor carries in place of a shard.
pub(super) fn actor_number(name: &str) -> u32 {
    key_hash(name)
}
