//! Sends the store's updates and messages.

use actix::{Context, Handler};
use annulus_core::swim::{Input, UserBroadcast};

use super::Membership;
use crate::actors::protocol::{BroadcastError, BroadcastUpdates, SendCompact};
use crate::actors::supervision::batch::Batch;

impl Handler<Batch<BroadcastUpdates>> for Membership {
    type Result = ();

    fn handle(&mut self, batch: Batch<BroadcastUpdates>, ctx: &mut Context<Self>) {
        let requests = batch.into_items();
        let writes = requests.iter().filter(|request| self.is_write(&request.updates)).count();
        // A send error does not show which writes of a group it affects. After one, each write is sent by itself.
        let is_sent = writes > 1 && self.last_send_error.take().is_none() && {
            let updates = requests.iter().flat_map(|request| &request.updates).cloned().collect();
            self.broadcast(updates, writes, ctx).is_ok() && self.last_send_error.is_none()
        };
        for BroadcastUpdates { updates, sent } in requests {
            let writes = usize::from(self.is_write(&updates));
            let _ = sent.send(if is_sent { Ok(()) } else { self.broadcast(updates, writes, ctx) });
        }
    }
}

impl Handler<Batch<SendCompact>> for Membership {
    type Result = ();

    fn handle(&mut self, batch: Batch<SendCompact>, ctx: &mut Context<Self>) {
        let messages = batch.into_items().into_iter().map(|SendCompact(outbound)| outbound);
        self.input(Input::Send(messages.collect()), ctx);
    }
}

impl Membership {
    /// Returns whether a writer waits for these updates to be sent. Annulus-only updates count only if a peer can
    /// decode them.
    fn is_write(&self, updates: &[UserBroadcast]) -> bool {
        updates.iter().any(|update| update.local && (!update.annulus_only || self.publisher.peers_read_own_types))
    }

    /// Queues updates, and immediately sends those of the local `writes` among them.
    fn broadcast(
        &mut self,
        updates: Vec<UserBroadcast>,
        writes: usize,
        ctx: &mut Context<Self>,
    ) -> Result<(), BroadcastError> {
        let now = self.shared.env.now();
        let before = self.accepted_sends;
        for update in updates {
            self.swim.handle(now, Input::Broadcast(update));
        }
        if writes > 0 {
            self.swim.handle(now, Input::GossipWrites(writes));
        }
        self.pump(ctx);
        if writes == 0 || self.accepted_sends > before {
            return Ok(());
        }
        match self.publisher.others() {
            0 => Ok(()),
            members => Err(BroadcastError {
                members,
                reason: self.last_send_error.take().unwrap_or_else(|| "no capacity to send".to_owned()),
            }),
        }
    }
}
