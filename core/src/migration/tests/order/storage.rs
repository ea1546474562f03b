//! The fake stores, and the [`Host`] through which the product's procedures use them.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt as _;

use super::world::World;
use crate::clock::Now;
use crate::kv::gossip::{Contents, GossipStore};
use crate::kv::{
    BoxFuture, CasAction, CasFn, CasOutcome, Codecs, Decide, Entry, Store, StoreError, StoreName, Value, Watch,
};
use crate::migration::procedures::{Clock, Host};
use crate::migration::{MultiConfig, Side};

/// One node's access to both stores.
pub(super) struct FakeHost {
    world: Arc<World>,
    node: usize,
    stores: [FakeStore; 2],
    /// The probability that a request with a time limit exceeds it.
    timeout_rate: f64,
}

impl FakeHost {
    pub(super) fn new(world: &Arc<World>, node: usize, timeout_rate: f64) -> Self {
        let stores = [Side::A, Side::B].map(|side| FakeStore { world: world.clone(), node, side });
        Self { world: world.clone(), node, stores, timeout_rate }
    }
}

impl Host for FakeHost {
    fn config(&self) -> &MultiConfig {
        &self.world.config
    }

    fn codecs(&self) -> &Codecs {
        &self.world.codecs
    }

    fn is_built_in(&self, _: &str) -> bool {
        false
    }

    fn is_mirroring(&self) -> bool {
        true
    }

    fn now(&self) -> Now {
        self.world.now()
    }

    fn clock(&self) -> Clock {
        let world = self.world.clone();
        Box::new(move || world.now())
    }

    fn store(&self, side: Side) -> &dyn Store {
        &self.stores[side.index()]
    }

    async fn within<T>(
        &self,
        side: Side,
        limit: Duration,
        work: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        if self.world.random(|rng| rng.random_bool(self.timeout_rate)) {
            return Err(StoreError::timeout(self.config().name(side), limit));
        }
        work.await
    }

    fn gossip_contents(&self) -> Option<Contents> {
        Some(self.world.gossip.get(self.node)?.lock().contents())
    }

    fn gossip_is_far_behind(&self, _: &str) -> bool {
        false
    }

    fn gossip_orders_mirrored(&self, key: &str, sample: Option<&Value>) -> bool {
        self.world.gossip[self.node].lock().orders_mirrored(key, sample)
    }

    async fn write_gossip<T>(
        &self,
        _: &str,
        write: impl FnOnce(&mut GossipStore, Now) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.stores[Side::B.index()].in_gossip(write).await
    }
}

/// One node's client of a central store, or its copy of gossip.
struct FakeStore {
    world: Arc<World>,
    node: usize,
    side: Side,
}

impl FakeStore {
    fn is_gossip(&self) -> bool {
        self.world.config.is_gossip(self.side)
    }

    /// Runs a request on the local copy. A real client sometimes waits for an actor, before or after the request.
    async fn in_gossip<T>(&self, request: impl FnOnce(&mut GossipStore, Now) -> T) -> T {
        self.sometimes_wait().await;
        let response = request(&mut self.world.gossip[self.node].lock(), self.world.now());
        self.sometimes_wait().await;
        response
    }

    async fn sometimes_wait(&self) {
        if self.world.random(|rng| rng.random_bool(0.1)) {
            self.world.travel().await;
        }
    }

    /// Runs a request on the central store, between its way there and the response's way back.
    async fn on_server<T>(&self, request: impl FnOnce() -> T) -> T {
        self.world.travel().await;
        let response = request();
        self.world.travel().await;
        response
    }

    fn stored(&self, key: &str) -> Option<Entry> {
        let store = &self.world.central.lock()[self.side.index()];
        Some(Entry { value: store.keys.get(key)?.clone(), version: store.index(key) })
    }

    /// Writes or deletes a key of the central store. Returns `false` if it no longer has this version.
    fn set_if(&self, key: &str, version: u64, value: Option<Value>) -> bool {
        let store = &mut self.world.central.lock()[self.side.index()];
        if store.index(key) != version {
            return false;
        }
        self.world.note(format!("    n{} sets {key} in {:?} to {value:?}", self.node, self.side));
        match value {
            Some(value) => store.put(&key.into(), value),
            None => _ = store.delete(key),
        }
        true
    }

    fn stored_form(&self, value: Value) -> Value {
        if self.world.keeps_tombstones { value } else { value.without_tombstones(None).0 }
    }

    /// Returns the write that `action` makes in the central store, or `None` if it changes nothing there.
    fn prepare(&self, key: &str, action: CasAction, found: Option<&Value>) -> Option<Prepared> {
        let now = self.world.now();
        let delta = match action {
            CasAction::Write(new) => {
                new.delta(found, now).unwrap().filter(|delta| !delta.removes_only_absent(found, now))?
            }
            CasAction::Join(delta) => delta,
            CasAction::Keep => return None,
            CasAction::Abort(reason) => panic!("no callback aborts in this simulation: {reason}"),
        };
        let Some(found) = found else {
            let value = self.stored_form(delta.clone());
            return (!value.is_empty()).then_some(Prepared { value, delta });
        };

        let joined = found.join(&delta, now).unwrap();
        let delta = joined.change?;
        let value = self.stored_form(joined.value);
        let codec = self.world.codecs.for_key(key).unwrap();
        let is_same = !self.world.keeps_tombstones && codec.encode(&value).unwrap() == codec.encode(found).unwrap();
        (!is_same).then_some(Prepared { value, delta })
    }

    async fn cas_on_server(&self, key: &str, mut f: CasFn) -> CasOutcome {
        loop {
            let found = self.on_server(|| self.stored(key)).await;
            let version = found.as_ref().map_or(0, |entry| entry.version);
            let found = found.map(|entry| entry.value);
            let Some(Prepared { value, delta }) = self.prepare(key, f(found.as_ref()), found.as_ref()) else {
                return CasOutcome::Unchanged;
            };
            if self.on_server(|| self.set_if(key, version, Some(value))).await {
                return CasOutcome::Written { delta, version: version + 1 };
            }
        }
    }
}

/// A value to write to a central store, and its change.
struct Prepared {
    value: Value,
    delta: Value,
}

impl Store for FakeStore {
    fn name(&self) -> StoreName {
        self.world.config.name(self.side)
    }

    fn get(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        self.get_latest(key)
    }

    fn get_latest(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        let key = key.to_owned();
        Box::pin(async move {
            if self.is_gossip() {
                return Ok(self.in_gossip(|store, _| store.get(&key)).await);
            }
            Ok(self.on_server(|| self.stored(&key)).await)
        })
    }

    fn cas(&self, key: &str, mut f: CasFn) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let key = key.to_owned();
        Box::pin(async move {
            if self.is_gossip() {
                return self.in_gossip(|store, now| store.cas(now, &key, &mut *f)).await;
            }
            Ok(self.cas_on_server(&key, f).await)
        })
    }

    fn join(&self, key: &str, delta: Value) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        self.cas(key, Box::new(move |_| CasAction::Join(delta.clone())))
    }

    fn delete(&self, key: &str) -> BoxFuture<'_, Result<(), StoreError>> {
        let key = key.to_owned();
        Box::pin(async move {
            if self.is_gossip() {
                return self.in_gossip(|store, now| store.delete(now, &key)).await;
            }
            self.on_server(|| self.stored(&key).map(|entry| self.set_if(&key, entry.version, None))).await;
            Ok(())
        })
    }

    fn replace(&self, key: &str, version: u64, value: Option<Value>) -> BoxFuture<'_, Result<bool, StoreError>> {
        let key = key.to_owned();
        Box::pin(async move {
            if self.is_gossip() {
                return self.in_gossip(|store, now| store.replace(now, &key, version, value.as_ref())).await;
            }
            let value = value.map(|value| self.stored_form(value));
            Ok(version != 0 && self.on_server(|| self.set_if(&key, version, value)).await)
        })
    }

    fn refuses_key(&self, _: &str) -> Option<String> {
        None
    }

    fn remembers_deletion(&self, key: &str) -> bool {
        self.is_gossip() && self.world.gossip[self.node].lock().contents().remembers_deletion(key)
    }

    fn list(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        self.list_latest(prefix)
    }

    fn list_latest(&self, _: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        panic!("this simulation has no prefixes to list")
    }

    fn cas_with(&self, _: &str, _: Decide) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        panic!("this simulation has no asynchronous callbacks")
    }

    fn watch_key(&self, _: &str) -> Watch {
        panic!("this simulation has no watches")
    }

    fn watch_prefix(&self, _: &str) -> Watch {
        panic!("this simulation has no watches")
    }
}
