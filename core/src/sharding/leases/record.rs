//! The records in the lease store, and the requests that read and write them. Records are stored as JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::sharding::claim::Session;
use crate::sharding::placement::MAX_SHARDS;

/// A sequence of requests for one key, of which at most one is in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// The table of owners and epochs.
    Table,
    /// This node's session with this id.
    Own(u64),
    /// The session with this id, which is being watched for expiry.
    Watch(u64),
    /// The deletion of the session with this id.
    Cleanup(u64),
    /// The list of all sessions. Its key is their common prefix.
    Sessions,
}

impl Lane {
    /// Returns the key, relative to the shard table's prefix.
    #[must_use]
    pub fn key(self) -> String {
        match self {
            Self::Table => "table".to_owned(),
            Self::Sessions => "sessions/".to_owned(),
            Self::Own(id) | Self::Watch(id) | Self::Cleanup(id) => format!("sessions/{id}"),
        }
    }
}

/// A request to the lease store. The caller must answer each one, with [`Response::Failed`] after a timeout.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Request {
    /// Identifies the key to access, and which part of the protocol receives the response.
    pub lane: Lane,
    /// The operation.
    pub operation: Operation,
}

/// An operation on the lease store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Operation {
    /// A linearizable read.
    Read,
    /// A compare-and-swap.
    Write {
        /// The new value.
        record: Record,
        /// The version that the key must have, or `None` if it must not exist.
        expected: Option<u64>,
    },
    /// An unconditional delete.
    Delete,
    /// A listing of the numbers that follow the key in other keys.
    List,
}

/// The result of an [`Operation`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Response {
    /// The key has this record and version.
    Found(Record, u64),
    /// The key does not exist.
    Absent,
    /// The write succeeded and created this version.
    Written(u64),
    /// The key did not have the expected version.
    Conflict,
    /// The sessions with these ids exist.
    Listed(Vec<u64>),
    /// The request failed for this reason. A write may have been applied, or may be applied later.
    Failed(String),
}

/// A value in the lease store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Record(pub(in crate::sharding) Content);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(in crate::sharding) enum Content {
    Table(LeaseTable),
    Session(SessionRecord),
}

/// The owner and epoch of every shard.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(in crate::sharding) struct LeaseTable {
    /// The id of the session that created the table. It distinguishes a table that was created again after a wipe.
    pub(super) creator: Option<u64>,
    pub(super) epochs: Vec<u64>,
    pub(super) owners: Vec<Option<Session>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(in crate::sharding) struct SessionRecord {
    /// The instance that wrote the record, for operators.
    pub(super) writer: String,
    /// The lease duration. Nodes that watch the session wait at least this long, even if they learned a shorter
    /// duration by gossip.
    pub(super) lease_ms: u32,
    /// A counter that makes each renewal write a different value, because some stores keep the version if the value is
    /// unchanged.
    pub(super) renewals: u64,
    pub(super) revoked: bool,
}

/// The stored form of a [`LeaseTable`], which names each session once.
#[derive(Serialize, Deserialize)]
struct StoredTable {
    creator: Option<u64>,
    epochs: Vec<u64>,
    owners: Vec<StoredOwner>,
}

#[derive(Serialize, Deserialize)]
struct StoredOwner {
    session: Session,
    shards: Vec<usize>,
}

impl LeaseTable {
    /// Returns a number that grows with every grant.
    pub(super) fn epoch_sum(&self) -> u64 {
        self.epochs.iter().copied().fold(0, u64::saturating_add)
    }

    pub(super) fn empty(shards: u32) -> Self {
        Self { creator: None, epochs: vec![0; shards as usize], owners: vec![None; shards as usize] }
    }
}

impl Record {
    /// Returns the stored form.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let encoded = match &self.0 {
            Content::Session(session) => serde_json::to_vec(session),
            Content::Table(table) => {
                let mut owned = BTreeMap::<Session, Vec<usize>>::new();
                for (shard, owner) in table.owners.iter().enumerate() {
                    if let Some(owner) = owner {
                        owned.entry(*owner).or_default().push(shard);
                    }
                }
                let owners = owned.into_iter().map(|(session, shards)| StoredOwner { session, shards }).collect();
                serde_json::to_vec(&StoredTable { creator: table.creator, epochs: table.epochs.clone(), owners })
            }
        };
        encoded.expect("numbers and strings always serialize")
    }

    /// Decodes the value of a lane's key.
    ///
    /// # Errors
    /// Returns the reason if the bytes are not a valid record for that key.
    pub fn decode(lane: Lane, bytes: &[u8]) -> Result<Self, String> {
        if lane != Lane::Table {
            return serde_json::from_slice(bytes).map(Content::Session).map(Self).map_err(|error| error.to_string());
        }
        let StoredTable { creator, epochs, owners: stored } =
            serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        if epochs.len() > MAX_SHARDS as usize || epochs.contains(&u64::MAX) {
            return Err("the table has too many shards, or an epoch that cannot grow".to_owned());
        }
        let mut owners = vec![None; epochs.len()];
        for StoredOwner { session, shards } in stored {
            for shard in shards {
                match owners.get_mut(shard) {
                    Some(owner @ None) => *owner = Some(session),
                    _ => return Err(format!("shard {shard} does not exist or has two owners")),
                }
            }
        }
        Ok(Self(Content::Table(LeaseTable { creator, epochs, owners })))
    }
}
