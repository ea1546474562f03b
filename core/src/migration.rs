//! The multi store, which moves a ring from one store to another while every node keeps serving.
//!
//! Two stores hold replicas of the same mergeable values. The multi store reads one of them, the primary, and mirrors
//! the change (δ) made by each operation to the other, the secondary. Mirroring always merges (joins). It never
//! overwrites, and it never removes an entry merely because the other store lacks it. Any mix of nodes that read the
//! old store and nodes that read the new one therefore converges.
//!
//! This module holds the logic and performs no I/O. An actor feeds it [`Input`]s and executes its [`Output`]s:
//!
//! ```text
//! Op ──► RunOp(primary) ──► Intent(δ) ──► OpDone(Written δ) ──► Reply, and at the same time
//!                                                               outbox[other] ⊔= δ ──► Task Join(δ), with retries
//! Runtime(primary: other) ──► Task Join(all known values) into it ──► View(generation + 1)
//! ```
//!
//! # Layout
//!
//! [`MultiCore`] (`core`) owns a set of state machines, routes inputs to them and runs them in a fixed order. The state
//! machines do not call each other. They borrow `shared`, which holds the values known to readers and writers and the
//! state that survives a crash, and they use one queue of store `requests`.
//!
//! - `write_path`: runs user operations on the primary, and mirrors their changes through the outbox
//! - `flip`: changes the primary, and switches mirroring on and off
//! - `backfill`: copies existing keys to the secondary, and checks that every value fits there
//! - `parity`: compares the stores
//! - `restore`: fills an empty gossip store from the secondary at startup
//! - `removals`: applies removals that left no tombstone in the primary
//! - `gates`: whether a flip or rollback is safe, on this node and for the fleet
//! - `status`: the migration's status, events and problems
//! - `read`: [`WatchJoin`], which keeps watches monotonic
//! - `config`, `message`: settings, inputs and outputs
//!
//! # Guarantees
//! - Every acknowledged δ is always in the primary, the secondary or the outbox. With mirroring on, it eventually
//!   reaches both stores.
//! - Data that the secondary loses (through a snapshot restore or an overwrite) is copied from the primary again. This
//!   is automatic for keys that this node has read, watched or written. A thorough comparison covers all keys.
//! - No reader on this node sees an older value after a flip than before it.
//! - A slow or dead secondary never delays or fails a write.
//! - With mirroring on, writes still reach the secondary while the primary is down. The caller gets the primary's error
//!   and should expect the write to appear. A write that a healthy primary definitely rejected (too large or not
//!   permitted) appears in neither store, except for rings, whose heartbeats continue.
//! - A reader sees the ring entries that a plain reader of the primary sees, and a flip brings back none that were
//!   removed there.
//! - No operation hangs because of a flip.

mod backfill;
mod config;
mod core;
mod flip;
pub(crate) mod gates;
mod message;
mod parity;
mod read;
mod removals;
mod requests;
mod restore;
mod shared;
mod status;
#[cfg(test)]
pub(crate) mod tests;
mod write_path;

pub use self::config::limits::{KeyCheck, Sizer};
pub use self::config::side::Side;
pub use self::config::{MultiConfig, RuntimeMulti};
pub use self::core::MultiCore;
pub(crate) use self::gates::evidence::summarize_names;
pub(crate) use self::gates::heartbeats::{Evidence, Extra, Track, live_entry};
pub use self::gates::objection::Objection;
pub(crate) use self::gates::objection::{ppm, would_move};
pub(crate) use self::gates::peers::{Match, match_instances};
pub use self::gates::peers::{Peer, PeerKind};
pub use self::gates::verdict::{Blocker, FlipVerdict};
pub use self::message::{Input, OpEffect, OpId, OpKind, Output, Task, TaskId, TaskResult, Verdict};
pub use self::parity::comparison::{ParityReport, ValueParity};
pub use self::read::{Read, ReadJoin, WatchJoin};
pub use self::removals::Corrections;
pub use self::shared::durable::Durable;
pub use self::shared::view::{Phase, View};
pub use self::status::event::MigrationEvent;
pub(crate) use self::status::millis;
pub use self::status::problems::{MigrationFault, MigrationProblem};
pub use self::status::{
    BackfillStatus, Gate, GateState, LargeValue, MigrationStatus, ParitySummary, PendingFlip, RestoreStatus, Rollback,
};
