//! Gives the core's procedures the node's stores and clock.

use std::time::Duration;

use annulus_core::clock::Now;
use annulus_core::kv::gossip::{Contents, GossipStore};
use annulus_core::kv::{Codecs, Store, StoreError, Value};
use annulus_core::migration::procedures::{Clock, Host};
use annulus_core::migration::{MultiConfig, Side};

use super::shared::MirrorShared;
use crate::config::JSON_PREFIX;

impl Host for MirrorShared {
    fn config(&self) -> &MultiConfig {
        &self.config
    }

    fn codecs(&self) -> &Codecs {
        &self.codecs
    }

    fn is_built_in(&self, prefix: &str) -> bool {
        prefix == JSON_PREFIX
    }

    fn is_mirroring(&self) -> bool {
        self.view.load().mirror_enabled
    }

    fn now(&self) -> Now {
        self.env.now()
    }

    fn clock(&self) -> Clock {
        let env = self.env.clone();
        Box::new(move || env.now())
    }

    fn store(&self, side: Side) -> &dyn Store {
        &*self.sides[side.index()]
    }

    async fn within<T>(
        &self,
        side: Side,
        limit: Duration,
        work: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        tokio::time::timeout(limit, work)
            .await
            .unwrap_or_else(|_| Err(StoreError::timeout(self.config.name(side), limit)))
    }

    fn gossip_contents(&self) -> Option<Contents> {
        self.gossip.as_ref().map(|gossip| gossip.contents.clone())
    }

    fn gossip_is_far_behind(&self, key: &str) -> bool {
        self.gossip.as_ref().is_some_and(|gossip| gossip.catch_up.is_far_behind(key))
    }

    fn gossip_orders_mirrored(&self, key: &str, sample: Option<&Value>) -> bool {
        let writable = self.gossip.as_ref().filter(|_| self.gossip_writer.is_some());
        writable.is_some_and(|gossip| gossip.read(|store| store.orders_mirrored(key, sample)))
    }

    async fn write_gossip<T>(
        &self,
        key: &str,
        write: impl FnOnce(&mut GossipStore, Now) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let writer = self.gossip_writer.as_ref().ok_or_else(|| StoreError::read_only(key))?;
        writer.write(key, write).await
    }
}
