//! Reads the application's values for a backup.

use std::collections::BTreeSet;
use std::sync::Arc;

use annulus_core::kv::backup::Record;
use annulus_core::kv::codec::Scope;
use annulus_core::kv::{Entry, StoreError, Value, Visibility};
use annulus_core::wording::list;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, future};

use super::requests::{BulkReader, with_backoff};
use super::{BackupFailure, Stores};
use crate::actors::protocol::RearmTimer;
use crate::node::Node;

/// Maximum number of values that an export holds at once, unless the store reads more in one request.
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

        let reader = Arc::new(BulkReader::new(stores.primary.clone()));
        let concurrency = CONCURRENT_READS.div_ceil(reader.batch_size());
        let mut unread = keys.into_iter().map(Arc::from);
        let batches = std::iter::from_fn(move || {
            let batch: Vec<Arc<str>> = unread.by_ref().take(reader.batch_size()).collect();
            (!batch.is_empty()).then(|| stores.clone().records(reader.clone(), batch).boxed())
        });
        let records = stream::iter(batches).buffered(concurrency).try_flatten();
        Ok(records.chain(stream::once(last_check).try_filter_map(future::ok)).boxed())
    }

    fn record(&self, key: &str, value: &Value) -> Result<Record, StoreError> {
        let codec = self.system.codecs.for_key(key).ok_or_else(|| StoreError::NoCodec { key: key.to_owned() })?;
        let value = codec.encode(&value.without_tombstones(None).0);
        let value = value.map_err(|error| StoreError::of_encoding(key, &error))?;
        Ok(Record { key: key.to_owned(), codec: codec.id().to_owned(), value })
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
            let listing = with_backoff(|| self.primary.list_visible(narrower)).await?;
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

    /// Omits the keys that were deleted since they were listed. Encodes in the caller's task, not on the node's thread.
    async fn records(self, reader: Arc<BulkReader>, keys: Vec<Arc<str>>) -> Result<Records, BackupFailure> {
        let node = self.node.clone();
        let unread = keys.clone();
        let reads = self.run(|_| async move { Ok(reader.read(&unread).await?) }).await?;
        let record = move |(key, read): (Arc<str>, Result<Option<Entry>, StoreError>)| {
            let entry = read.transpose()?;
            Some(entry.and_then(|entry| node.record(&key, &entry.value)).map_err(BackupFailure::from))
        };
        Ok(stream::iter(keys.into_iter().zip(reads).filter_map(record)).boxed())
    }
}
