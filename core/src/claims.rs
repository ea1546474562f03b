//! What shard tables store: each participant's claim, and the records of leases. These are wire formats.
//!
//! Every node has this module, with or without the feature `sharding`, because it relays and migrates the claims of
//! other nodes, and must not retire a store that has leases.
//!
//! Do not add fields to [`Claim`]. A node drops unknown fields when it relays a claim, so during an upgrade its board
//! would never equal those of upgraded nodes. Add them to `Notes` instead.

// Only `sharding` reads most fields.
#![cfg_attr(not(feature = "sharding"), allow(dead_code, unused_imports))]

pub mod lease_record;
mod lease_stores;
mod load;
mod notes;
mod pause;
pub(crate) mod plan;

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::lease_stores::LeaseParticipant;
pub(crate) use self::lease_stores::LeaseStores;
pub(crate) use self::load::Load;
pub(crate) use self::notes::{
    BalanceNotes, Borrowed, Figures, LOAN_TAG_BITS, LoanNotes, Notes, PortNotes, process_tag, query_id,
};
pub(crate) use self::pause::PauseStamp;
use crate::clock::Now;
use crate::kv::{Codec, LwwMap, RecordCodec};

/// The maximum number of shards in a table. At this size, the lease table still fits in one Consul value.
pub const MAX_SHARDS: u32 = 16_384;

/// The most shards that a balanced table may have. At this size, all claims with three copies of a plan take under half
/// of a Consul value.
pub const MAX_BALANCED_SHARDS: u32 = 4096;

/// The id of the codec for a [`Board`].
pub const BOARD_CODEC: &str = "annulus.shards";

/// The board of one shard table: the shared map in which each participant publishes its claim, keyed by instance id.
pub type Board = LwwMap<Claim>;

/// Returns the codec for a [`Board`].
#[must_use]
pub fn board_codec() -> Arc<dyn Codec> {
    Arc::new(RecordCodec::<Board>::new(BOARD_CODEC))
}

/// One participant's state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Claim {
    /// A random number that identifies this run of the participant's process.
    pub(crate) incarnation: u64,
    /// Increases each time this incarnation publishes its claim.
    pub(crate) sequence: u64,
    pub(crate) addr: String,
    /// The configured number of shards.
    pub(crate) shards: u32,
    pub(crate) leases: bool,
    /// 0 if the participant accepts no shards.
    pub(crate) weight: u32,
    /// Whether the participant has left the table.
    pub(crate) left: bool,
    /// The participant's view of the membership. `None` while it is still waiting to learn of other participants.
    pub(crate) view: Option<View>,
    /// Whether the participant is waiting for shards and its peers agree on `view`. If so, it can start those shards as
    /// soon as they are released. With leases, the peers need not agree.
    pub(crate) ready: bool,
    /// The shards that the participant runs or is stopping, in order.
    pub(crate) held: Vec<Held>,
    #[serde(rename = "unclean")]
    pub(crate) notes: Notes,
    pub(crate) session: Option<Session>,
    /// The sum of the epochs in the latest lease table that the participant accepted. A new process uses it to detect
    /// that the store holds an outdated table, even if no participant runs a shard. A process without a session passes
    /// on the highest sum that it has seen.
    pub(crate) epoch_sum: u64,
    /// The ids of other participants' sessions that this participant knows to be revoked.
    pub(crate) revoked: Vec<u64>,
}

impl Claim {
    pub(crate) fn message_port(&self) -> Option<u16> {
        self.notes.figures.as_ref()?.message_port
    }

    /// Returns a shard's requests per minute, unless the claim has no [`Figures`].
    pub(crate) fn rate(&self, shard: u32) -> Option<u64> {
        Some(self.notes.figures.as_ref()?.rate(shard))
    }

    /// Returns a shard's load, if the participant balances and knows it.
    pub(crate) fn load(&self, shard: u32) -> Option<Load> {
        self.notes.figures.as_ref()?.loads.get(&shard).copied()
    }
}

/// A participant's view of the live participants, their weights and the plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct View {
    /// Increases whenever the digest of this view changes. Without the term, an old claim could be mistaken for
    /// agreement when the membership returns to an earlier state.
    pub(crate) term: u64,
    pub(crate) digest: u64,
}

impl View {
    /// Returns `true` if two views differ at most in their terms.
    pub(crate) fn same_members(one: Option<Self>, other: Option<Self>) -> bool {
        one.map(|view| view.digest) == other.map(|view| view.digest)
    }
}

/// A shard that a participant runs. Encoded as an array, because a claim can hold thousands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u32, u64, u64)", into = "(u32, u64, u64)")]
pub(crate) struct Held {
    pub(crate) shard: u32,
    /// How often the shard has changed its owner. If two claims conflict, the one with more moves is newer.
    pub(crate) moves: u64,
    /// 0 without leases.
    pub(crate) epoch: u64,
}

impl From<(u32, u64, u64)> for Held {
    fn from((shard, moves, epoch): (u32, u64, u64)) -> Self {
        Self { shard, moves, epoch }
    }
}

impl From<Held> for (u32, u64, u64) {
    fn from(held: Held) -> Self {
        (held.shard, held.moves, held.epoch)
    }
}

/// A lease session. Each session carries its own lease duration, so that nodes with different lease settings can safely
/// share a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Session {
    pub(crate) id: u64,
    pub(crate) lease_ms: u32,
}

impl Session {
    pub(crate) fn lease(self) -> Duration {
        Duration::from_millis(self.lease_ms.into())
    }
}

/// A change that a participant makes to the board.
#[derive(Clone, Debug)]
pub struct Publication {
    pub(crate) id: String,
    pub(crate) claim: Claim,
    pub(crate) obsolete: Vec<ObsoleteClaim>,
    /// The instances that are waiting for this change, because a shard is moving between them and this node. Sending
    /// the change to them directly shortens the time for which the shard is not running.
    pub urgent_for: Vec<String>,
}

/// A version of another instance's claim that should be removed from the board.
#[derive(Clone, Debug)]
pub(crate) struct ObsoleteClaim {
    pub(crate) id: String,
    pub(crate) incarnation: u64,
    pub(crate) sequence: u64,
}

impl Publication {
    /// Applies the change. An obsolete claim is kept if its participant has published again.
    pub fn apply(&self, board: &mut Board, now: Now) {
        board.insert(now, &self.id, self.claim.clone());
        for ObsoleteClaim { id, incarnation, sequence } in &self.obsolete {
            if board.get(id).is_some_and(|claim| claim.incarnation == *incarnation && claim.sequence == *sequence) {
                board.remove(now, id);
            }
        }
    }
}
