//! The actor that holds the counters of one shard.

use std::rc::Rc;

use actix::{
    Actor, ActorContext as _, ActorFutureExt as _, AtomicResponse, Context, Handler, Message, WrapFuture as _,
};
use annulus::sharding::{OwnedShard, StopShard};
use anyhow::{Result, anyhow, ensure};

use crate::embed_counter::storage::{Storage, Values};

/// The counters of one shard. Annulus starts the actor when this node gains the shard, and stops it when the node gives
/// the shard up.
pub(crate) struct Counters {
    node: String,
    shard: OwnedShard,
    storage: Rc<Storage>,
    values: Values,
}

impl Counters {
    /// Loads a shard's counters. Requests for the shard wait until this finishes. After an error, Annulus tries again.
    pub(crate) async fn load(node: String, shard: OwnedShard, storage: Rc<Storage>) -> Result<Self> {
        tracing::info!(%node, shard = shard.id(), epoch = shard.epoch(), "loading a shard");
        // Annulus logs only the outermost message, so include the causes in it.
        let values = storage.load(&shard).await.map_err(|error| anyhow!("{error:#}"))?;
        Ok(Self { node, shard, storage, values })
    }

    fn value(&self, name: &str) -> i64 {
        self.values.get(name).copied().unwrap_or(0)
    }
}

impl Actor for Counters {
    type Context = Context<Self>;
}

/// Returns a counter's value.
pub(crate) struct Get(pub(crate) String);

impl Message for Get {
    type Result = Result<i64>;
}

impl Handler<Get> for Counters {
    type Result = Result<i64>;

    fn handle(&mut self, Get(name): Get, _: &mut Context<Self>) -> Self::Result {
        // Reads are served from memory, so the database cannot reject those of a former owner. Check the lease to avoid
        // returning a stale value.
        ensure!(self.shard.is_held(), "shard {} is no longer held", self.shard.id());
        Ok(self.value(&name))
    }
}

/// Adds one to a counter, and returns the new value.
pub(crate) struct Add(pub(crate) String);

impl Message for Add {
    type Result = Result<i64>;
}

impl Handler<Add> for Counters {
    /// The actor handles no other message until the write has finished.
    type Result = AtomicResponse<Self, Result<i64>>;

    fn handle(&mut self, Add(name): Add, _: &mut Context<Self>) -> Self::Result {
        let storage = self.storage.clone();
        let shard = self.shard.clone();
        let value = self.value(&name) + 1;
        let write = async move { storage.record(&shard, &name, value).await.map(|()| name) };
        AtomicResponse::new(Box::pin(write.into_actor(self).map(move |written, this, context| match written {
            Ok(name) => {
                this.values.insert(name, value);
                Ok(value)
            }
            Err(error) => {
                // The database may have applied the write despite the error. Stop the actor, so that Annulus reloads
                // the shard.
                tracing::warn!(shard = this.shard.id(), "a write failed: {error:#}");
                context.stop();
                Err(error)
            }
        })))
    }
}

impl Handler<StopShard> for Counters {
    /// The shard's next owner starts once this response has finished. If the shard is cancelled, an `AtomicResponse` is
    /// dropped with the actor. A `ResponseFuture` would keep running and could overwrite the next owner's counters.
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, _: StopShard, _: &mut Context<Self>) -> Self::Result {
        let node = self.node.clone();
        let storage = self.storage.clone();
        let shard = self.shard.clone();
        let values = self.values.clone();
        let save = async move {
            // Annulus cancels this loop at half of the handoff timeout, and counts the shard as failed.
            while let Err(error) = storage.save(&shard, &values).await {
                tracing::error!(shard = shard.id(), "cannot save a shard: {error:#}");
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
            tracing::info!(%node, shard = shard.id(), epoch = shard.epoch(), "released a shard");
        };
        AtomicResponse::new(Box::pin(save.into_actor(self)))
    }
}
