//! Spreads the handoffs of one change over time.
//!
//! With leases, both sides of a handoff rewrite the one lease table. If all shards stopped at once, they would stay
//! stopped while dozens of nodes compete for that key. Each pair of old and new owner therefore gets a turn, and its
//! shards keep running until then. Turns go by time and do not wait for each other, so a slow stop delays no other shard.

use std::collections::BTreeSet;
use std::time::Duration;

use super::ShardMachine;
use crate::sharding::table::Peer;

/// The length of a turn, which should cover two reads and two writes of the table.
const TURN: Duration = Duration::from_millis(40);

impl ShardMachine {
    /// Returns `true` if this node may now stop the shards that move to `target`. The first call reserves the turn.
    pub(super) fn has_turn(&mut self, now: Duration, target: &Peer) -> bool {
        if let Some(at) = self.turns.get(&target.id) {
            return now >= *at;
        }
        let moves = self.slots.iter().filter_map(|slot| Some((&self.owner(slot)?.id, &slot.target.as_ref()?.id)));
        let pairs: BTreeSet<_> = moves.filter(|(from, to)| from != to).collect();
        let earlier = pairs.range(..(&self.config.own.id, &target.id)).count() as u32;
        // All turns together take at most a tenth of the handoff timeout.
        let turn = TURN.min(self.config.handoff_timeout / 10 / pairs.len().max(1) as u32);
        self.turns.insert(target.id.clone(), now + turn * earlier);
        earlier == 0
    }
}
