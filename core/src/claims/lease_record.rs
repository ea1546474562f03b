//! The records in a lease store, which are stored as JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{MAX_SHARDS, Session};

/// A sequence of requests for one key, of which at most one is in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// The table of owners and epochs.
    Table,
    /// The record that shows that a move has had this store as its destination.
    Mark,
    /// This node's session with this id.
    Own(u64),
    /// The session with this id, which is being watched for expiry.
    Watch(u64),
    /// The session with this id, which a joining node reads to find out whether it shares its store with that peer.
    Probe(u64),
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
            Self::Mark => "mark".to_owned(),
            Self::Sessions => "sessions/".to_owned(),
            Self::Own(id) | Self::Watch(id) | Self::Probe(id) | Self::Cleanup(id) => format!("sessions/{id}"),
        }
    }
}

/// A value in the lease store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Record(pub(crate) Content);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Content {
    Table(LeaseTable),
    Closed(Closed),
    Mark,
    Session(SessionRecord),
}

/// The owner and epoch of every shard.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "StoredTable", into = "StoredTable")]
pub(crate) struct LeaseTable {
    /// The id of the session that created the table. It distinguishes a table that was created again after a wipe.
    pub(crate) creator: Option<u64>,
    pub(crate) epochs: Vec<u64>,
    pub(crate) owners: Vec<Option<Session>>,
    pub(crate) moving: Option<Move>,
    /// The target of the move that brought the table here. It reveals a move there and back between two reads.
    pub(crate) arrival: Option<u64>,
}

/// A move before its redirect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Move {
    /// The id of the [`Closed`] record in the destination.
    pub(crate) target: u64,
    /// The owners' sessions in the destination, by the ids of their sessions in this store.
    pub(crate) twins: BTreeMap<u64, Session>,
}

/// A redirect or a reservation. It occupies the table's key, so that no node creates a table there.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Closed {
    pub(crate) id: u64,
    /// `None` in a reservation.
    #[serde(rename = "seal")]
    pub(crate) redirect: Option<Box<Redirect>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Redirect {
    /// The id of the [`Closed`] record in the destination that `successor` may replace.
    pub(crate) target: u64,
    pub(crate) successor: LeaseTable,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct SessionRecord {
    /// The instance that wrote the record, for operators.
    pub(crate) writer: String,
    /// The lease duration. Nodes that watch the session wait at least this long, even if they learned a shorter
    /// duration by gossip.
    pub(crate) lease_ms: u32,
    /// A counter that makes each renewal write a different value, because some stores keep the version if the value is
    /// unchanged.
    pub(crate) renewals: u64,
    pub(crate) revoked: bool,
}

/// The stored form of a [`LeaseTable`], which names each session once.
///
/// A [`Closed`] record is stored as a table of zero shards.
#[derive(Default, Serialize, Deserialize)]
struct StoredTable {
    creator: Option<u64>,
    epochs: Vec<u64>,
    owners: Vec<StoredOwner>,
    #[serde(skip_serializing_if = "Option::is_none")]
    moving: Option<Move>,
    #[serde(skip_serializing_if = "Option::is_none")]
    arrival: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    closed: Option<Closed>,
}

#[derive(Serialize, Deserialize)]
struct StoredOwner {
    session: Session,
    shards: Vec<usize>,
}

impl LeaseTable {
    /// Returns a number that grows with every grant.
    pub(crate) fn epoch_sum(&self) -> u64 {
        self.epochs.iter().copied().fold(0, u64::saturating_add)
    }

    /// Returns a table without owners, whose first grants have the epoch `base + 1`.
    pub(crate) fn empty(shards: usize, base: u64) -> Self {
        Self { creator: None, epochs: vec![base; shards], owners: vec![None; shards], moving: None, arrival: None }
    }

    pub(crate) fn has_owner(&self, session: u64) -> bool {
        self.owners.iter().flatten().any(|owner| owner.id == session)
    }
}

impl From<LeaseTable> for StoredTable {
    fn from(LeaseTable { creator, epochs, owners, moving, arrival }: LeaseTable) -> Self {
        let mut owned = BTreeMap::<Session, Vec<usize>>::new();
        for (shard, owner) in owners.into_iter().enumerate() {
            if let Some(owner) = owner {
                owned.entry(owner).or_default().push(shard);
            }
        }
        let owners = owned.into_iter().map(|(session, shards)| StoredOwner { session, shards }).collect();
        Self { creator, epochs, owners, moving, arrival, closed: None }
    }
}

impl TryFrom<StoredTable> for LeaseTable {
    type Error = String;

    fn try_from(
        StoredTable { creator, epochs, owners: stored, moving, arrival, .. }: StoredTable,
    ) -> Result<Self, String> {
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
        Ok(Self { creator, epochs, owners, moving, arrival })
    }
}

impl Record {
    /// Returns `true` for a redirect or a reservation, which means that the table's leases are in another store.
    #[must_use]
    pub const fn is_closed(&self) -> bool {
        matches!(self.0, Content::Closed(_))
    }

    /// Returns the stored form.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let encoded = match &self.0 {
            Content::Session(session) => serde_json::to_vec(session),
            Content::Table(table) => serde_json::to_vec(table),
            Content::Closed(closed) => {
                serde_json::to_vec(&StoredTable { closed: Some(closed.clone()), ..StoredTable::default() })
            }
            Content::Mark => Ok(b"{}".to_vec()),
        };
        encoded.expect("numbers and strings always serialize")
    }

    /// Decodes the value of a lane's key.
    ///
    /// # Errors
    /// Returns the reason if the bytes are not a valid record for that key.
    pub fn decode(lane: Lane, bytes: &[u8]) -> Result<Self, String> {
        let describe = |error: serde_json::Error| error.to_string();
        Ok(Self(match lane {
            Lane::Mark => Content::Mark,
            Lane::Table => match serde_json::from_slice::<StoredTable>(bytes).map_err(describe)? {
                StoredTable { closed: Some(closed), .. } => Content::Closed(closed),
                stored => Content::Table(stored.try_into()?),
            },
            _ => Content::Session(serde_json::from_slice(bytes).map_err(describe)?),
        }))
    }
}
