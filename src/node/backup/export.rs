//! Reads the application's values for a backup.

use std::collections::BTreeSet;

use annulus_core::kv::backup::Record;
use annulus_core::kv::codec::Scope;
use annulus_core::kv::{StoreError, Value, Visibility};
use annulus_core::wording::list;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _, future};

use super::{BackupFailure, Stores};
use crate::actors::protocol::RearmTimer;
use crate::node::Node;

/// Maximum number of values that an export holds at once.
const CONCURRENT_READS: usize = 4;

/// The records of an export, in key order. The export is complete if the stream ends without an error.
pub(crate) type Records = BoxStream<'static, Result<Record, BackupFailure>>;

impl Node {
    /// Exports the values under `prefix`. Unless `partial` is set, fails if the cluster may have others there.
    pub(crate) async fn export(&self, prefix: String, partial: bool) -> Result<Records, BackupFailure> {
        let stores = Stores::of(self)?;
        let keys = stores.clone().run(|stores| stores.keys(prefix.clone(), partial)).await?;

        let last_check = stores.clone().run(move |stores| async move {
            stores.check_caught_up(&prefix).await?;
            stores.check_unchanged()?;
            if !partial {
                stores.check_doubts()?;
            }
            Ok(None)
        });
        let reads = stream::iter(keys).map(move |key| stores.clone().record(key)).buffered(CONCURRENT_READS);
        Ok(reads.chain(stream::once(last_check)).try_filter_map(future::ok).boxed())
    }

    /// Records that a client has saved a complete export of `prefix`, if that covers all values.
    pub(crate) fn export_saved(&self, prefix: &str) {
        let system = &self.system;
        let is_whole = Scope::all(&system.codecs).iter().all(|scope| scope.name.starts_with(prefix));
        if let Some(gossip) = &system.gossip
            && is_whole
        {
            gossip.store.contents.exported(self.now());
            gossip.actor.do_send(RearmTimer);
        }
    }
}

impl Stores {
    async fn keys(self, prefix: String, partial: bool) -> Result<BTreeSet<String>, BackupFailure> {
        let codecs = self.node.codecs();
        let scopes = BTreeSet::from_iter(Scope::of_prefix(&codecs, &prefix));
        if scopes.is_empty() {
            let known = list(Scope::all(&codecs).iter().map(|scope| format!("{:?}", scope.name)), 10);
            return Err(BackupFailure::Refused(format!(
                "this node has registered no type of value under {prefix:?}, only under {known}. Export from a node of \
                 the application that has the type"
            )));
        }
        self.check_caught_up(&prefix).await?;
        if !partial {
            self.await_peers().await;
            self.check_coverage(&prefix).await?;
        }

        // The store's access rules may permit listing only the registered prefixes.
        let mut keys = BTreeSet::new();
        for scope in scopes {
            let narrower = if scope.name.starts_with(&prefix) { &scope.name } else { &prefix };
            let listing = self.primary.list_visible(narrower).await?;
            if listing.visibility != Visibility::Complete && !partial {
                return Err(BackupFailure::Refused(format!(
                    "this node may not read all keys under {narrower:?}. Add the missing rule to its ACL token, give \
                     another prefix, or pass --partial to leave the hidden keys out"
                )));
            }
            keys.extend(listing.keys);
        }
        keys.retain(|key| Scope::of_key(&codecs, key).is_some());
        Ok(keys)
    }

    /// Returns `None` if the key was deleted since it was listed. Encodes in the caller's task, not on the node's thread.
    async fn record(self, key: String) -> Result<Option<Record>, BackupFailure> {
        let codec = self.node.system.codecs.for_key(&key).ok_or_else(|| StoreError::NoCodec { key: key.clone() })?;
        let Some(value) = self.run(|stores| stores.value(key.clone())).await? else { return Ok(None) };
        let value = codec.encode(&value.without_tombstones(None).0);
        let value = value.map_err(|error| StoreError::of_encoding(&key, &error))?;
        Ok(Some(Record { key, codec: codec.id().to_owned(), value }))
    }

    async fn value(self, key: String) -> Result<Option<Value>, BackupFailure> {
        Ok(self.primary.get_latest(&key).await?.map(|entry| entry.value))
    }
}
