//! Passes gossip's revisions of this node's writes to the core, which keeps the other store in step.

use actix::Handler;
use annulus_core::migration::{Input, Side};

use super::Mirror;
use crate::actors::protocol::WriteRevised;

impl Handler<WriteRevised> for Mirror {
    type Result = ();

    fn handle(&mut self, revision: WriteRevised, ctx: &mut Self::Context) {
        let (WriteRevised::Discarded { key, .. } | WriteRevised::Amended { key, .. }) = &revision;
        let gossip = [Side::A, Side::B].into_iter().find(|side| self.shared.config.is_gossip(*side));
        let Some(side) = gossip.filter(|_| self.shared.codecs.is_mirrored(key)) else { return };
        let input = match revision {
            WriteRevised::Discarded { key, change, removed_at, is_delete } => {
                Input::Discarded { key, change, removed_at, is_delete }
            }
            WriteRevised::Amended { key, change } => Input::Amended { key, side, delta: change },
        };
        self.input(input, ctx);
    }
}
