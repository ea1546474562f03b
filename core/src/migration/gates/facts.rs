//! The read-only view of a multi store from which its gates, status and problems are computed.

use super::evidence::EvidenceCache;
use crate::kv::beacons::Arrival;
use crate::migration::machines::access::Access;
use crate::migration::machines::backfill::Backfill;
use crate::migration::machines::backfill::size_check::Sizes;
use crate::migration::machines::flip::Flip;
use crate::migration::machines::heartbeats::Heartbeats;
use crate::migration::machines::parity::Parity;
use crate::migration::machines::reporter::Reporter;
use crate::migration::machines::restore::Restore;
use crate::migration::machines::restore::after_crash::AfterCrash;
use crate::migration::machines::store_mismatch::StoreMismatch;
use crate::migration::machines::sweep::Sweep;
use crate::migration::machines::write_path::ops::Ops;
use crate::migration::model::peers::Peer;
use crate::migration::shared::Shared;

/// The state machines, and the evidence that the actor has supplied.
pub(crate) struct Facts<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) ops: &'a Ops,
    pub(crate) backfill: &'a Backfill,
    pub(crate) flip: &'a Flip,
    pub(crate) restore: &'a Restore,
    pub(crate) after_crash: &'a AfterCrash,
    pub(crate) store_mismatch: &'a StoreMismatch,
    pub(crate) heartbeats: &'a Heartbeats,
    pub(crate) parity: &'a Parity,
    pub(crate) sweep: &'a Sweep,
    pub(crate) sizes: &'a Sizes,
    pub(crate) reporter: &'a Reporter,
    pub(crate) access: &'a Access,
    pub(crate) evidence: &'a EvidenceCache,
    /// The gossip delay, if it is measured.
    pub(crate) arrival: Option<Arrival>,
    /// The live gossip members, if known.
    pub(crate) members: Option<&'a [Peer]>,
    /// The primary's keys that this node does not mirror, if they were listed.
    pub(crate) unmirrored: Option<&'a Result<Vec<String>, String>>,
    /// Whether a ring's watch retains entries that the primary lost in a wipe or restore.
    pub(crate) retains_lost: bool,
}
