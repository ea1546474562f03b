//! The messages between the nodes of one set of rows. This is a wire format.

#![allow(missing_docs, reason = "the fields that need an explanation have one")]

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::encoding::{Entry, key_of};
use super::layout::{DiskId, Member, Replication};
use super::log::{LogPage, Mark};
use super::record::{Record, Stamp};
use super::row::{RowKey, ScannedRow};
use super::selection::{Position, Selection};
use crate::wording::shorten;

/// The maximum size of an encoded record, in bytes.
pub const MAX_RECORD: usize = 4 << 20;

/// The maximum size of an encoded [`Request`] or [`Response`], in bytes: a record, a page and the largest row.
pub const MAX_MESSAGE: usize = 12 << 20;

/// The receiver of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// The instance that has this id in the caller's ring.
    Instance(Arc<str>),
    /// The process that has this disk. It is at the address of `id` in the caller's ring, or at `addr`.
    Member { id: Arc<str>, disk: DiskId, addr: Arc<str> },
}

impl Target {
    /// Returns the id of the instance.
    #[must_use]
    pub const fn id(&self) -> &Arc<str> {
        let (Self::Instance(id) | Self::Member { id, .. }) = self;
        id
    }

    pub(crate) const fn disk(&self) -> Option<DiskId> {
        match self {
            Self::Instance(_) => None,
            Self::Member { disk, .. } => Some(*disk),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The only disk that may respond.
    pub disk: Option<DiskId>,
    /// The caller's record.
    pub stamp: Option<Stamp>,
    /// That record, if the receiver has said that it is behind.
    pub record: Option<ByteBuf>,
    pub body: Body,
    /// Further requests of the same [kind](Body::kind).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more: Vec<Body>,
}

impl Request {
    /// Returns the size of the encoded rows and of the record in this request.
    #[must_use]
    pub fn carried_bytes(&self) -> usize {
        let rows: usize = [&self.body].into_iter().chain(&self.more).map(Body::carried_bytes).sum();
        rows + self.record.as_ref().map_or(0, |record| record.len())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// The record that the replica had saved after it had done the work.
    pub stamp: Option<Stamp>,
    /// That record, if the caller is behind.
    pub record: Option<ByteBuf>,
    pub result: Result<Reply, Failure>,
    /// The results of the first of the further requests. The caller sends the others again, each in its own message.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more: Vec<Result<Reply, Failure>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    Put {
        tenant: String,
        rows: Vec<Entry>,
        /// The instance whose sweep delivers these rows, or `None` for a client's put.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        holder: Option<String>,
    },
    /// Asks for a page of the keys from `from`, and below `until`.
    Read {
        tenant: String,
        from: RowKey,
        until: Option<RowKey>,
        limit: usize,
    },
    /// Asks for a [`Report`], and says whether writes to the receiver have failed.
    Probe {
        has_missed_writes: bool,
        /// The caller's disk, if it has a log.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        from: Option<DiskId>,
    },
    /// Says that these members may be removed while they do not respond.
    Dismiss(BTreeSet<DiskId>),
    /// Asks for a promise, or to accept a next record.
    Vote {
        ballot: Ballot,
        next: Option<Box<Record>>,
    },
    Compare(Box<Comparison>),
    /// Asks for the number of selected rows in one page.
    Count {
        selection: Selection,
        from: Position,
    },
    /// Asks which of these versions the receiver lacks.
    Confirm {
        tenant: String,
        salt: u64,
        versions: Vec<Version>,
    },
    /// Asks for a part of a large row. The receiver reads the row for the offset 0, and keeps that version under the
    /// random number `transfer`.
    Piece {
        row: Position,
        transfer: u64,
        offset: usize,
    },
    /// Asks for the next names of tenants.
    Tenants {
        after: Option<String>,
    },
    /// Asks for a page of the log, with the keys that either layout gives to `reader`.
    Log {
        reader: DiskId,
        from: Mark,
    },
}

/// The kinds of requests that can share a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A client's put.
    Put,
    /// A read of one key.
    Get,
}

impl Body {
    /// Returns the kind of a request that can share a message.
    #[must_use]
    pub fn kind(&self) -> Option<Kind> {
        match self {
            Self::Put { holder: None, .. } => Some(Kind::Put),
            Self::Read { from, until: Some(until), .. } if until.follows(from) => Some(Kind::Get),
            _ => None,
        }
    }

    pub(crate) fn carried_bytes(&self) -> usize {
        if let Self::Put { rows, .. } = self { rows.iter().map(Entry::size).sum() } else { 0 }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Done,
    /// All stored rows up to `next`, which is `None` at the end.
    Rows {
        rows: Vec<ScannedRow<Entry>>,
        next: Option<RowKey>,
    },
    Report(Box<Report>),
    /// The highest ballot that the voter has promised, and the last proposal that it has accepted.
    Vote {
        promised: Ballot,
        accepted: Option<Box<Proposal>>,
    },
    Differences(Page),
    Count {
        rows: u64,
        next: Option<Position>,
    },
    Lacking(BTreeSet<RowKey>),
    Piece {
        bytes: ByteBuf,
        is_last: bool,
    },
    /// In the order of their bytes. The list is empty only at the end.
    Tenants(Vec<String>),
    Log {
        /// `None` if the log no longer has these entries.
        page: Option<LogPage>,
        end: Mark,
    },
}

impl Reply {
    /// Drops the rows that come before those of a read. Returns `false` if the reply ends before them too.
    pub(crate) fn advance_to(&mut self, request: &Body) -> bool {
        let (Self::Rows { rows, next }, Body::Read { from, .. }) = (self, request) else { return true };
        rows.retain(|row| key_of(row) >= from);
        next.as_ref().is_none_or(|next| next > from)
    }
}

/// The reason why a request has no reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Failure {
    #[error("{0}")]
    Unreachable(String),
    #[error("its store fails: {0}")]
    Store(String),
    #[error("{0}")]
    BadRow(String),
    /// A client's put would make a row too large.
    #[error("{0}")]
    TooLarge(String),
    /// The store works, but keeps its remaining room for more important writes.
    #[error("{0}")]
    NoRoom(String),
    #[error("it has another disk")]
    OtherDisk,
    #[error("it belongs to another founding")]
    OtherFounding,
    #[error("it lacks the record")]
    Behind,
    #[error("the layout has changed")]
    Outdated,
}

impl Failure {
    /// Returns the failure of a store.
    pub fn store(error: impl Display) -> Self {
        Self::Store(shorten(&format!("{error:#}"), 500))
    }

    /// Returns the failure of a call that has panicked.
    #[must_use]
    pub fn panicked() -> Self {
        Self::store("a call has panicked")
    }

    pub(crate) fn bad_row(tenant: &str, key: &RowKey, reason: &str) -> Self {
        Self::BadRow(describe_row(tenant, key, reason))
    }

    /// Returns whether a store has refused rows, and may still accept others.
    pub(crate) const fn is_refusal(&self) -> bool {
        matches!(self, Self::BadRow(_) | Self::TooLarge(_) | Self::NoRoom(_))
    }

    pub(crate) fn unexpected_reply() -> Self {
        Self::Unreachable("its reply does not fit the request".to_owned())
    }
}

/// Says what is wrong with a row.
pub(crate) fn describe_row(tenant: &str, key: &RowKey, reason: &str) -> String {
    format!("row {key} of tenant {:?}: {}", shorten(tenant, 100), shorten(reason, 500))
}

/// Asks for the selected rows from `from`, and below `until`, whose digests the caller lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    pub selection: Selection,
    pub from: Position,
    pub until: Option<Position>,
    /// The rows that have expired by this time are left out.
    pub cutoff: Duration,
    pub salt: u64,
    pub digests: BTreeSet<u64>,
}

/// Rows of several tenants, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    pub tenants: Vec<TenantRows>,
    /// The rows that are missing here, because they cannot be read.
    pub unreadable: Vec<Position>,
    /// Where the next page begins, or `None` at the end.
    pub next: Option<Position>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantRows {
    pub tenant: String,
    pub rows: Vec<Entry>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub key: RowKey,
    pub digest: u64,
}

/// The rank of an attempt to decide a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ballot {
    pub round: u64,
    /// A random number, which makes the ballot unique.
    pub proposer: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Proposal {
    pub ballot: Ballot,
    pub next: Record,
}

/// What an instance wants of the next layout.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Wish {
    /// No change, or it does not know its tokens yet.
    Keep,
    /// To be this member. The offer holds only for the step after the present one.
    Join(Member),
    /// To be no member. If it `has_offered` to join at this step, it needs another step to void that offer.
    Leave { has_offered: bool },
}

/// The state of an instance, at the step of its response.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Report {
    pub disk: DiskId,
    pub wish: Wish,
    /// The settings in its configuration.
    pub replication: Replication,
    /// Whether it has pulled for the pending layout.
    pub has_pulled: bool,
    /// Whether it has pulled at least the keys of [`Selection::Essential`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_essentials: bool,
    /// Whether it has compared its keys in the installed layout with a quorum since it started.
    pub has_rows: bool,
    /// Whether it may have missed writes since then.
    pub lacks_copies: bool,
    /// Whether it has removed the rows that are not its own.
    pub has_swept: bool,
    /// Whether its disk had rows before it knew a layout.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub brings_rows: bool,
    pub store_failure: Option<String>,
    /// Why its store refuses clients' puts, although it works.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lack_of_room: Option<String>,
    /// The description of a row on its disk that cannot be read.
    pub unreadable: Option<String>,
    /// Why its last pull, repair or sweep failed.
    pub obstacle: Option<String>,
    pub progress: Progress,
    /// The members that have said that they leave, or were forgotten.
    pub dismissed: BTreeSet<DiskId>,
    /// Its time since the Unix epoch.
    pub clock: Duration,
    /// The end of its log, if its store has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<Mark>,
    /// How far it has read the caller's log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<Mark>,
}

/// How far a pull has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Progress {
    pub copied: u64,
    /// The number of rows that the member gains, once the sources have counted or estimated them.
    pub total: Option<u64>,
}
