//! Lets the public store types of Consul and etcd expose the shared implementation.

/// Implements `Store` for a type by delegating to its field `store`.
macro_rules! delegate_store {
    ($type:ty) => {
        const _: () = {
            use std::sync::Arc;
            use std::time::Duration;

            use annulus_core::clock::Now;
            use annulus_core::kv::{
                BoxFuture, CasFn, CasOutcome, Decide, Entry, FailedServer, Listing, Reads, Store, StoreError,
                StoreName, Value, ValueSize, Watch,
            };

            impl Store for $type {
                $crate::stores::forward::forward! {
                    to store;
                    fn name() -> StoreName;
                    fn get(key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>>;
                    fn list(prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>>;
                    fn get_latest(key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>>;
                    fn get_bytes(key: &str) -> BoxFuture<'_, Result<Option<Vec<u8>>, StoreError>>;
                    fn list_latest(prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>>;
                    fn cas(key: &str, f: CasFn) -> BoxFuture<'_, Result<CasOutcome, StoreError>>;
                    fn cas_with(key: &str, decide: Decide) -> BoxFuture<'_, Result<CasOutcome, StoreError>>;
                    fn join(key: &str, delta: Value) -> BoxFuture<'_, Result<CasOutcome, StoreError>>;
                    fn delete(key: &str) -> BoxFuture<'_, Result<(), StoreError>>;
                    fn replace(key: &str, version: u64, value: Option<Value>)
                        -> BoxFuture<'_, Result<bool, StoreError>>;
                    fn create_empty(key: &str, empty: Value) -> BoxFuture<'_, Result<(), StoreError>>;
                    fn watch_key(key: &str) -> Watch;
                    fn watch_prefix(prefix: &str) -> Watch;
                    fn refuses_key(key: &str) -> Option<String>;
                    fn remembers_deletion(key: &str) -> bool;
                    fn size_of(key: &str, value: &Value) -> Option<ValueSize>;
                    fn get_many<'a>(keys: &'a [Arc<str>]) -> BoxFuture<'a, Result<Reads, StoreError>>;
                    fn max_batch() -> usize;
                    fn list_visible(prefix: &str) -> BoxFuture<'_, Result<Listing, StoreError>>;
                    fn watch_age(now: Now) -> Option<Duration>;
                    fn retains_lost_data(key: &str) -> bool;
                    fn refuses_writes() -> BoxFuture<'_, Result<Option<String>, StoreError>>;
                    fn failed_servers() -> Vec<FailedServer>;
                    fn ask_failed_servers() -> BoxFuture<'_, ()>;
                }
            }
        };
    };
}

pub(in crate::stores) use delegate_store;
