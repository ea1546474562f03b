//! Distinguishes absent keys from those that the ACL token may not read.
//!
//! Consul omits denied keys from the response for a prefix, and only versions from 1.11 mark such a response. Every
//! version rejects a direct read of a denied name, whether or not the key exists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use annulus_core::kv::{StoreError, StoreKind};
use tokio::time::Instant;

use super::ConsulBackend;
use super::connections::Purpose;
use crate::stores::backend::{BackendError, Consistency};
use crate::stores::remote::Pair;
use crate::stores::remote::feed::Feed;
use crate::stores::remote::store::Remote as _;
use crate::stores::target::Target;
use crate::stores::timed::Operation;

/// The interval at which a watch checks whether a hidden key has become readable, and was deleted in the meantime.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Returns the error for a prefix under which the token sees nothing.
pub(super) fn hidden_prefix(operation: &'static str, prefix: &str) -> StoreError {
    let reason = "the ACL token may not read the keys under this prefix; add a key_prefix rule for it";
    StoreError::refused(StoreKind::Consul, operation, prefix, reason)
}

impl ConsulBackend {
    /// Returns whether the token lacks a rule for `prefix` as a whole. The empty prefix cannot be checked.
    pub(super) async fn denies(&self, prefix: &str, consistency: Consistency) -> Result<bool, StoreError> {
        if prefix.is_empty() {
            return Ok(false);
        }
        self.request(Operation::Get, Purpose::Read, prefix, self.client.denies(prefix, consistency)).await
    }
}

/// The keys that have vanished from a watched prefix, with the time of their last check. After a failed request, the
/// check resumes with the remaining keys.
#[derive(Debug, Default)]
pub(super) struct Vanished(BTreeMap<Arc<str>, Instant>);

impl Vanished {
    /// Marks the keys that are missing from `pairs` only because they are hidden. Fails if the watch has no keys and may
    /// not read its prefix.
    pub(super) async fn check(
        &mut self,
        backend: &ConsulBackend,
        feed: &Feed,
        pairs: &[Pair],
    ) -> Result<(), BackendError> {
        let Target::Prefix(prefix) = &feed.target else { return Ok(()) };
        let consistency = backend.watch_consistency(&feed.target);
        let missing = BTreeSet::from_iter(feed.view().missing_from(pairs));
        self.0.retain(|key, checked| missing.contains(key) && checked.elapsed() < RECHECK_INTERVAL);
        if pairs.is_empty() && missing.is_empty() && backend.denies(prefix, consistency).await? {
            return Err(hidden_prefix("watch", prefix).into());
        }

        // A name that Annulus cannot send is refused whatever the token's rules are.
        let needs_check = |key: &&str| !self.0.contains_key(*key) && backend.refuses_key(key).is_none();
        let unchecked: Vec<&str> = missing.iter().map(|key| &**key).filter(needs_check).collect();
        let mut hidden = 0;
        for keys in unchecked.chunks(backend.max_batch()) {
            let batch = backend.read_batch(keys, consistency).await?;
            for (&key, read) in keys.iter().zip(batch) {
                // The read may have shown that the name is unstorable, and the key therefore absent.
                let is_hidden = read.is_err() && backend.refuses_key(key).is_none();
                hidden += usize::from(is_hidden);
                feed.set_hidden(key, is_hidden);
                self.0.insert(key.into(), Instant::now());
            }
        }
        if hidden > 0 {
            let prefix = &**prefix;
            tracing::warn!(prefix, hidden, "the ACL token may no longer read watched keys; keeping their last values");
        }
        Ok(())
    }
}
