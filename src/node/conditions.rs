//! Finds out whether all nodes write to one store, which a conditional write over HTTP depends on.

use annulus_core::kv::{StoreError, StoreName};
use annulus_core::migration::{Peer, PeerKind, Record, Side};
use annulus_core::swim::Mirroring;

use super::Node;
use crate::actors::migration::mirror::shared::MirrorShared;
use crate::task;

impl Node {
    /// Returns the store that a write would go to now. [`Node::primary_store`] is published a moment after a flip.
    pub(crate) fn written_store(&self) -> StoreName {
        match &self.system.mirror {
            Some(mirror) => mirror.config.name(mirror.view.load().primary),
            None => self.system.config.kv.store_name(),
        }
    }

    /// Returns `true` if this node migrates, and other nodes may be writing to its secondary store.
    pub(crate) async fn may_be_split(&self) -> Result<bool, StoreError> {
        let Some(mirror) = self.system.mirror.clone() else { return Ok(false) };
        let peers = Peer::live(&self.system.members.load().list);
        let has_only_gossip = |peer: &Peer| peer.kind == PeerKind::Reports(Mirroring::GossipOnly);
        if self.system.config.kv.uses_gossip() && peers.iter().any(has_only_gossip) {
            return Ok(true);
        }

        let check = task::spawn_on(&self.system.handle, async move {
            let primary = mirror.view.load().primary;
            // A node records its flip in its new store first. An outage of that store must not stop writes here.
            let limit = mirror.config.request_timeout() / 3;
            match tokio::time::timeout(limit, record_shows_split(&mirror, primary.other(), primary)).await {
                Ok(Ok(is_split)) => Ok(is_split),
                Ok(Err(_)) | Err(_) => record_shows_split(&mirror, primary, primary).await,
            }
        });
        check.await.unwrap_or(Err(StoreError::Closed(StoreName::MULTI)))
    }
}

/// Reads the migration record in the store `side`, and returns whether some node may not be writing to `primary`.
async fn record_shows_split(mirror: &MirrorShared, side: Side, primary: Side) -> Result<bool, StoreError> {
    let config = &mirror.config;
    let Some(key) = &config.record_key else { return Ok(false) };
    let stored = mirror.read(side, key).await?;
    let record = stored.as_ref().and_then(|value| value.downcast_ref::<Record>());
    Ok(record.is_some_and(|record| record.may_be_split(config.name(primary), config.in_flight, mirror.env.now())))
}
