//! The multi store, which moves a ring from one store to another while every node keeps serving.
//!
//! Two stores hold replicas of the same mergeable values. The multi store reads one of them, the primary, and mirrors
//! the change (δ) made by each operation to the other, the secondary. Mirroring merges, and never removes an
//! entry merely because the other store lacks it. Any mix of nodes that read the old store and nodes that read the new
//! one therefore converges.
//!
//! A node remembers the rings and shard claims that it has seen ([`values::is_membership`]). It keeps no copy of
//! application values. `migration/README.md` has the rules for deletes, for removals without a tombstone and for bulk
//! reads.
//!
//! This module holds the logic and performs no I/O. An actor feeds it [`Input`]s and executes its [`Output`]s:
//!
//! ```text
//! Op ──► RunOp(primary) ──► Intent(δ) ──► OpDone(Written δ) ──► Reply, and at the same time
//!                                                               outbox[other] ⊔= δ ──► Task Merge(δ), with retries
//! RuntimeLoaded(primary: other) ──► Task Merge(known rings) into it ──► View(generation + 1)
//! ```
//!
//! # Layout
//!
//! Each layer imports only those that this list has before it.
//!
//! 1. `model`: settings, inputs, outputs and reports, and the operations on application [`values`] of any type.
//! 2. `shared`: the state that survives a crash, which includes the outboxes and the rings known to readers and
//!    writers, and one queue of store requests, which batches and paces them.
//! 3. `machines`: the state machines, which borrow the shared state.
//!    - `write_path`: runs user operations on the primary, and mirrors their changes through the outbox
//!    - `startup`: finds the store that the fleet reads
//!    - `flip`: changes the primary
//!    - `backfill`: copies existing keys to the secondary, and checks that every value fits there
//!    - `sweep`: compares the values of all keys
//!    - `parity`: compares the instances of rings, and reports on both comparisons
//!    - `repair`: decides whether the primary may overrule the secondary's values
//!    - `restore`: fills an empty gossip store from the secondary at startup
//!    - `removals`: applies removals that left no tombstone in the primary
//!    - `heartbeats`, `store_mismatch`, `access`: gather evidence for gates and problems
//!    - `read`: [`MonotonicWatch`], which keeps watches monotonic
//! 4. `gates` and `status`, which only read the machines: whether a flip or rollback is safe, on this node and for the
//!    fleet, and the migration's status and problems.
//! 5. `core`: [`MultiCore`] owns the machines, routes inputs to them and runs them in a fixed order.
//! 6. [`procedures`]: the store requests that carry out each operation and task. The actor supplies the stores.
//!
//! # Guarantees
//! - Every acknowledged δ is always in the primary, the secondary or the outbox. With mirroring on, it eventually
//!   reaches both stores.
//! - Ring entries that the secondary loses are copied from the primary again. Application values are repaired until
//!   a node flips or the primary is restored. After that, a difference closes the `parity` gate.
//! - No reader on this node sees an older ring after a flip than before it, or misses one of this node's writes.
//! - A slow or dead secondary never fails a write, and delays only the delete of a key that the primary lacks.
//! - With mirroring on, heartbeats still reach the secondary while the primary is down. A failed write of an
//!   application value is mirrored only if the primary turns out to hold it.
//! - A reader sees the ring entries that a plain reader of the primary sees, and a flip brings back none that were
//!   removed there.
//! - Of two plain changes that did not overlap, the later one wins in both stores, whichever primaries their nodes had.
//!   [`order`] has the rules and their conditions.
//! - No operation hangs because of a flip.
//! - A node whose gates are open flips without a new comparison, whatever other nodes' flips or the old store do.

mod core;
pub(crate) mod gates;
mod machines;
mod model;
pub mod procedures;
mod shared;
mod status;
#[cfg(test)]
pub(crate) mod tests;

pub use self::core::MultiCore;
pub use self::gates::table as gate_table;
pub use self::gates::verdict::{Blocker, FlipVerdict, minor_version, verdict_of};
pub use self::machines::heartbeats::{Evidence, Extra, Track, live_entry};
pub use self::machines::read::catch_up::CatchUp;
pub use self::machines::read::{MonotonicRead, MonotonicWatch, Read};
pub use self::model::atomic_delete::{NO_ATOMIC_DELETE, lacks_atomic_delete};
pub use self::model::comparison::{ParityReport, ValueParity};
pub use self::model::config::limits::{KeyCheck, Sizer};
pub use self::model::config::side::Side;
pub use self::model::config::{MultiConfig, RuntimeMulti};
pub use self::model::corrections::Corrections;
pub use self::model::coverage::{Admission, Coverage};
pub use self::model::event::MigrationEvent;
pub use self::model::message::PrefixListing;
pub use self::model::message::{Input, KeyCopy, OpEffect, OpId, OpKind, OpOutcome, Output, Task, TaskId, TaskResult};
pub use self::model::objection::Objection;
pub use self::model::objection::{ppm, would_move};
pub use self::model::peers::{Match, match_instances};
pub use self::model::peers::{Peer, PeerKind};
pub use self::model::problem::{MigrationFault, MigrationProblem};
pub use self::model::progress::Progress;
pub use self::model::queued::Queued;
pub use self::model::record::{Record, RecordUpdate};
pub use self::model::status::{
    BackfillStatus, Gate, GateState, LargeValue, MigrationStatus, ParitySummary, PendingFlip, RestoreStatus, Rollback,
    millis, summarize_names,
};
pub use self::model::table_key::{TableKey, TablePart};
pub use self::model::view::{Phase, View};
pub use self::model::{data_loss, order, retirement, values};
pub use self::shared::durable::Durable;
pub use self::shared::requests::batch_limit::{BatchLimit, SentRead};
