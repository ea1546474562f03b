//! The stores and the time, as the procedures see them.

use std::time::Duration;

use crate::clock::Now;
use crate::kv::gossip::{Contents, GossipStore};
use crate::kv::{Codecs, Store, StoreError, Value};
use crate::migration::model::config::MultiConfig;
use crate::migration::model::config::side::Side;

/// Returns the current time. It is for callbacks, which a store may keep for longer than their procedure runs.
pub type Clock = Box<dyn Fn() -> Now + Send + Sync>;

/// The node on which a procedure runs.
pub trait Host {
    /// Returns the static settings.
    fn config(&self) -> &MultiConfig;

    /// Returns the registered codecs.
    fn codecs(&self) -> &Codecs;

    /// Returns whether every node registers this prefix, even in a fleet that has only rings.
    fn is_built_in(&self, prefix: &str) -> bool;

    /// Returns whether writes are mirrored at the moment.
    fn is_mirroring(&self) -> bool;

    /// Returns the current time.
    fn now(&self) -> Now;

    /// Returns the source of [`Host::now`].
    fn clock(&self) -> Clock;

    /// Returns the store on `side`.
    fn store(&self, side: Side) -> &dyn Store;

    /// Runs `work` on the store `side`, and fails with [`StoreError::Timeout`] after `limit`.
    fn within<T>(
        &self,
        side: Side,
        limit: Duration,
        work: impl Future<Output = Result<T, StoreError>>,
    ) -> impl Future<Output = Result<T, StoreError>>;

    /// Returns this node's copy of gossip, if that is one of the stores.
    fn gossip_contents(&self) -> Option<Contents>;

    /// Returns whether a write of `key` to gossip would wait for the node to catch up.
    fn gossip_is_far_behind(&self, key: &str) -> bool;

    /// Returns [`GossipStore::orders_mirrored`], or `false` if this node cannot write to gossip.
    fn gossip_orders_mirrored(&self, key: &str, sample: Option<&Value>) -> bool;

    /// Changes `key` in gossip, and sends the update.
    fn write_gossip<T>(
        &self,
        key: &str,
        write: impl FnOnce(&mut GossipStore, Now) -> Result<T, StoreError>,
    ) -> impl Future<Output = Result<T, StoreError>>;
}
