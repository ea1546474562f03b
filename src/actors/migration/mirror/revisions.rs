//! Keeps the secondary in step when gossip revises this node's writes, or delivers a write after its delete.
//!
//! A delete in gossip discards the whole key, but its mirrored copy removes only the entries that the deleting node
//! saw. Each writer therefore removes its own. An entry that stayed could hide later writes of the same name, because
//! counters and `MergeMap` generations start again in a recreated key.

use std::sync::Arc;
use std::time::Duration;

use actix::{AsyncContext, Context, Handler, WrapFuture};
use annulus_core::kv::{StoreError, StoreKind, StoreName, Value};
use annulus_core::migration::values::{Difference, Overwrite, is_membership};
use annulus_core::migration::{Input, Side};

use super::shared::MirrorShared;
use super::{Mirror, overwrite};
use crate::actors::protocol::WriteRevised;

/// Maximum attempts, with growing pauses. Afterwards the comparison reports the key.
const ATTEMPTS: u32 = 10;

impl Handler<WriteRevised> for Mirror {
    type Result = ();

    fn handle(&mut self, revision: WriteRevised, ctx: &mut Self::Context) {
        match revision {
            WriteRevised::Discarded { key, change } => {
                self.retract_later(StoreKind::Memberlist.into(), key, change, ctx);
            }
            WriteRevised::Amended { key, change } if self.shared.codecs.is_mirrored(&key) => {
                self.input(Input::Amended { key, delta: change }, ctx);
            }
            WriteRevised::Amended { .. } => {}
        }
    }
}

impl Mirror {
    /// Handles a delete in the store `side`. Its mirrored copy cannot remove the entries that gossip has yet to bring to
    /// this node, so they are removed later.
    pub(super) fn follow_delete(&self, side: Side, key: Arc<str>, seen: &Value, ctx: &mut Context<Self>) {
        let MirrorShared { config, env, gossip, .. } = &*self.shared;
        let mirrors_to_gossip = self.core.view().mirror_enabled && config.name(side.other()) == StoreKind::Memberlist;
        let Some(gossip) = gossip.as_ref().filter(|_| mirrors_to_gossip) else { return };
        let copy = gossip.read(|store| store.get(&key)).map(|entry| entry.value);
        if !Difference::between(Some(seen), copy.as_ref(), env.now()).is_empty() {
            self.retract_later(config.name(side), key, seen.clone(), ctx);
        }
    }

    /// Removes from the secondary a change that a delete in `primary` has discarded.
    fn retract_later(&self, primary: StoreName, key: Arc<str>, change: Value, ctx: &mut Context<Self>) {
        // While some node reads the other store, the write may rightly have survived there.
        let is_final = self.core.fleet_reads(primary);
        if !is_final || is_membership(&change) || !self.shared.codecs.is_mirrored(&key) {
            return;
        }

        let view = self.core.view();
        let shared = self.shared.clone();
        let work = async move {
            let is_done_after = async |pause: Duration| {
                tokio::time::sleep(pause).await;
                let current = *shared.views.borrow();
                let still_applies = current.mirror_enabled && current.generation == view.generation;
                !still_applies || retract(&shared, view.primary, &key, &change).await.is_ok()
            };

            // Gossip needs a moment to deliver the change, or a recreation of the key. But a flip would make the
            // entries visible for good, so the first attempt is early. The others catch a copy that arrives late.
            let early = shared.config.in_flight / 3;
            is_done_after(early).await;
            for attempt in 1..=ATTEMPTS {
                if is_done_after(shared.config.in_flight * attempt - early).await {
                    return;
                }
            }
        };
        ctx.spawn(work.into_actor(self));
    }
}

async fn retract(shared: &MirrorShared, primary: Side, key: &str, change: &Value) -> Result<(), StoreError> {
    // The primary is read second, so that it has every write that was mirrored into the copy.
    let Some(copy) = shared.read(primary.other(), key).await? else { return Ok(()) };
    let original = shared.read(primary, key).await?;
    match Overwrite::of_discarded(change, original.as_ref(), Some(&copy), shared.env.now()) {
        Some(overwrite) => overwrite::run(&*shared.side(primary.other()), key, &overwrite, &shared.env).await,
        None => Ok(()),
    }
}
