//! Reads the stored copies of an import's keys in bulk, so that comparing a key needs no request of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use annulus_core::kv::backup::Record;
use annulus_core::kv::codec::Scope;
use annulus_core::kv::{Entry, Store, StoreError, StoreName};
use annulus_core::migration::Side;
use parking_lot::Mutex;

use crate::node::Node;
use crate::node::backup::requests::BulkReader;
use crate::node::backup::{BackupFailure, Stores};

/// The stored copies of some keys, by store and key.
#[derive(Default)]
pub(super) struct ReadAhead(Mutex<BTreeMap<StoreName, Copies>>);

type Copies = BTreeMap<Arc<str>, Option<Entry>>;

impl ReadAhead {
    /// Reads the keys of `records` from each server that the import writes, if that server has bulk reads.
    pub(super) async fn of(node: &Node, records: &[Record]) -> Result<Self, BackupFailure> {
        let keys = records.iter().map(|record| Arc::from(record.key.as_str())).collect();
        Stores::of(node)?.run(|stores| Self::read(stores, keys)).await
    }

    async fn read(stores: Stores, mut keys: Vec<Arc<str>>) -> Result<Self, BackupFailure> {
        // A queued change is about to outdate the copy.
        keys.retain(|key| Scope::of_key(&stores.node.system.codecs, key).is_some() && !stores.is_queued(key));

        let mut read = BTreeMap::new();
        for store in stores.written() {
            if !store.name().is_remote() || store.max_batch() == 1 {
                continue;
            }
            let storable: Vec<Arc<str>> = keys.iter().filter(|key| store.refuses_key(key).is_none()).cloned().collect();
            let reads = BulkReader::new(store.clone()).read(&storable).await?;
            // An undecodable key is deleted unconditionally, so the import must read it again just before.
            let copies = storable.into_iter().zip(reads).filter_map(|(key, read)| Some((key, read.ok()?)));
            read.insert(store.name(), copies.collect());
        }
        Ok(Self(Mutex::new(read)))
    }

    /// Like [`Store::get_latest`], but the first call for a key returns the copy that was read ahead.
    pub(super) async fn get(&self, store: &dyn Store, key: &str) -> Result<Option<Entry>, StoreError> {
        let copy = self.0.lock().get_mut(&store.name()).and_then(|copies| copies.remove(key));
        match copy {
            Some(copy) => Ok(copy),
            None => store.get_latest(key).await,
        }
    }
}

impl Stores {
    /// Returns `true` if this node has yet to deliver a change of `key` to a store that an import writes.
    pub(super) fn is_queued(&self, key: &str) -> bool {
        let Some((mirror, view)) = self.node.system.mirror.as_ref().zip(self.view) else { return false };
        let is_queued = |side: Side| mirror.durable.lock().as_ref().is_some_and(|state| state.is_queued(side, key));
        is_queued(view.primary) || (view.mirror_enabled && is_queued(view.primary.other()))
    }
}
