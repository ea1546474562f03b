//! Decides whether the old store of a migration is still in use.
//!
//! The nodes' reports and the old store's content are checked against each other. The content reveals a stopped
//! service, a node outside gossip, and a backend that reaches the old store under another name.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::data_loss::{self, DataLoss};
use super::peers::{Peer, PeerKind};
use crate::claims::LeaseParticipant;
use crate::kv::{StoreKind, StoreName};
use crate::swim::Mirroring;
use crate::wording::list;

/// Maximum number of nodes or keys named in one reason.
const MAX_NAMED: usize = 10;

/// The remaining uses of a migration's old store. Its `Display` output is a one-line verdict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Retirement {
    /// The old store.
    pub store: StoreName,
    /// The confirmed uses, and those that could not be ruled out. The store can be retired only if there are none.
    pub uses: Vec<StoreUse>,
    /// The values that would not survive a stop of all nodes without the old store. Check this as well as `uses`.
    #[serde(default = "data_loss::unreported")]
    pub data_loss: Option<DataLoss>,
}

/// One use of the old store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StoreUse {
    /// The name of the shard table or singleton, if the use concerns leases.
    pub table: Option<String>,
    /// Whether the use could be neither confirmed nor ruled out.
    pub unknown: bool,
    /// The nodes or keys concerned, and the remedy.
    pub reason: String,
}

impl StoreUse {
    /// Returns `in use` or `unknown`.
    #[must_use]
    pub const fn state(&self) -> &'static str {
        if self.unknown { "unknown" } else { "in use" }
    }
}

impl fmt::Display for Retirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let store = self.store;
        let advice = match self.data_loss {
            Some(_) => "but retire it only once gossip is durable, or if you can afford to lose the values",
            None => "and can be retired once it is removed from every node's configuration",
        };
        match self.uses.iter().map(|one| one.unknown).min() {
            None => write!(
                f,
                "{store} is unused, {advice}. Not checked: observers, readers outside gossip, and keys outside kv.prefix"
            ),
            Some(true) => write!(f, "{store} may still be in use: keep it running"),
            Some(false) => write!(f, "{store} is still in use: keep it running"),
        }
    }
}

/// Returns the manual step that follows a finished migration.
#[must_use]
pub fn final_step(old: StoreName, new: StoreName) -> String {
    format!(
        "once `annulus migrate status` lists no use of {old} and no warning, set kv.store: {new} and remove the \
         migration section on every node; with leases, keep only their new store in kv.lease_stores"
    )
}

/// One node's observations of the fleet and of the old store.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// For each node whose stage is known, whether it has stopped reading and mirroring to the old store.
    pub sealed: BTreeMap<String, bool>,
    /// The live gossip members.
    pub peers: Vec<Peer>,
    /// The instances with a fresh heartbeat in the primary store.
    pub live: BTreeSet<String>,
    /// The nodes and instances that are dead or cut off.
    pub unreachable: BTreeSet<String>,
    /// The instances with a fresh heartbeat in the old store.
    pub heartbeats: BTreeSet<String>,
    /// The shard tables, by ring key and name.
    pub tables: BTreeMap<(String, String), TableSurvey>,
    /// The keys under the old store's prefix that this node does not migrate.
    pub other_keys: Vec<String>,
    /// The warning about values that are not durable.
    pub data_loss: Option<DataLoss>,
    /// The checks that failed.
    pub errors: BTreeSet<String>,
}

/// The observations of one shard table.
#[derive(Clone, Debug, Default)]
pub struct TableSurvey {
    /// Whether the old store has an unsealed lease table.
    pub is_open: bool,
    /// The participants that use leases.
    pub participants: Vec<LeaseParticipant>,
}

impl Survey {
    /// Returns the uses of the old store.
    #[must_use]
    pub fn evaluate(&self, store: StoreName) -> Retirement {
        let mut uses = self.ring_uses(store);
        for ((ring, name), table) in &self.tables {
            uses.extend(table.uses(store).map(|one| StoreUse {
                table: Some(name.clone()),
                reason: format!("leases of {name} ({ring}): {}", one.reason),
                ..one
            }));
        }
        uses.extend(naming(true, "keys that this node does not migrate; find their users", &self.other_keys));
        uses.extend(self.errors.iter().map(|error| StoreUse { table: None, unknown: true, reason: error.clone() }));
        Retirement { store, uses, data_loss: self.data_loss.clone() }
    }

    fn ring_uses(&self, store: StoreName) -> Vec<StoreUse> {
        let mut sealed = self.sealed.clone();
        let mut unreported = Vec::new();
        for Peer { name, kind, .. } in &self.peers {
            match kind {
                PeerKind::Reports(Mirroring::GossipOnly) => {
                    sealed.insert(name.clone(), store != StoreKind::Memberlist);
                }
                _ if sealed.contains_key(name) => {}
                PeerKind::Reports(Mirroring::On) => _ = sealed.insert(name.clone(), false),
                // The node writes to one store, and its heartbeats show which.
                PeerKind::Reports(Mirroring::Off) if self.live.contains(name) => {}
                _ => unreported.push(name),
            }
        }
        let users = sealed.iter().filter(|(_, sealed)| !**sealed).map(|(name, _)| name);
        let writers = self.heartbeats.iter().filter(|id| !sealed.contains_key(*id));
        let uses = [
            naming(false, "rings and values, on the nodes that are not yet sealed", users),
            naming(false, "instances that wrote to it within the heartbeat timeout", writers),
            naming(true, "members that do not report their store; check their configuration", unreported),
            naming(true, "unreachable nodes; start them, or make sure that they are gone", &self.unreachable),
        ];
        uses.into_iter().flatten().collect()
    }
}

impl TableSurvey {
    fn uses(&self, store: StoreName) -> impl Iterator<Item = StoreUse> {
        let holders = self.participants.iter().filter(|one| one.using.iter().any(|name| name == store.as_str()));
        let confirmed = if self.is_open {
            let reason = "move them with `annulus shards move-leases --to STORE`".to_owned();
            Some(StoreUse { table: None, unknown: false, reason })
        } else {
            naming(false, "participants that still have a session there", holders.map(|one| &one.id))
        };
        let silent = self.participants.iter().filter(|one| one.using.is_empty()).map(|one| &one.id);
        let about = "participants that report no lease store; upgrade them, and use kv.lease_stores";
        confirmed.into_iter().chain(naming(true, about, silent))
    }
}

/// Returns a use that lists `names`, unless there are none.
fn naming<'a>(unknown: bool, about: &str, names: impl IntoIterator<Item = &'a String>) -> Option<StoreUse> {
    let mut names = names.into_iter().peekable();
    names.peek()?;
    Some(StoreUse { table: None, unknown, reason: format!("{about}: {}", list(names, MAX_NAMED)) })
}
