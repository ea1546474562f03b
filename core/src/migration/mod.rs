//! The multi store: a fleet moves its ring from one store to another while every node keeps serving.
//!
//! Two stores hold replicas of the same mergeable values. The multi store reads one of them, the primary, and writes
//! what each operation *changed* (δ) into the other one too, by joining: never by overwriting, and never removing what
//! merely is not there. So any mix of nodes, some reading the old store and some the new one, converges.
//!
//! This is the part that decides; it touches no store. An actor feeds it [`Input`]s and carries out [`Output`]s:
//!
//! ```text
//! Op ──► RunOp(primary) ──► Intent(δ) ──► OpDone(Written δ) ──► Reply, and at the same time
//!                                                               outbox[other] ⊔= δ ──► Task Join(δ), for ever
//! Runtime(primary: other) ──► Task Join(all that is known) into it ──► View(generation + 1)
//! ```
//!
//! # Layout [`MultiCore`] (`core`) owns the machines. It hands them what happened, and says in which order they work;
//! `direction` is what it does when another store becomes primary or the mirror is switched. It lends them `shared`,
//! with what is `known` to readers and writers, what is `durable`, and the one queue of questions to the stores
//! (`requests`, `job`).
//!
//! Each machine is one file with its state, and knows no other machine:
//! - `ops`: operations of users · `delivery`, `outbox`: what still has to go to a store, one entry a key
//! - `flip`: changing the primary · `backfill`: copying what nobody writes · `parity`: comparing the stores
//! - `restore`: a node that starts on an empty gossip store takes what the other one has
//! - `after_crash`: the same with the mirror off: what the other store has is reported, and not taken
//! - `deletions`: unconfirmed deletes · `sizes`: whether every value fits the other store
//! - `elsewhere`: a fleet that goes by the other store · `reporter`: phase, gates and outbox, reported when they change
//!
//! What they have in common:
//! - `missing`: what one store has and the other has not · `unfit`: keys that a store can never hold
//! - `refused`: a primary that takes no writes · `limits`: what the stores can hold
//! - `policy`: the decisions that tests replace by wrong ones · `values`, `backoff`: small tools
//!
//! What others see:
//! - `config`, `side`, `message`, `event`, `view`, `status`, `comparison`: plain data
//! - `gates`: whether a flip is safe, and the way back · `inspect`, `troubles`: the state of a move, and what is wrong
//! - `read`: [`WatchJoin`], which keeps a watch from going back in time
//!
//! # What is promised
//! - Every acknowledged δ is in the primary, in the other store or in the outbox at any time; with mirroring on it ends
//!   up in both stores.
//! - What the other store loses again (it was set back, or somebody overwrote it) is copied from the primary again: of
//!   the keys that this node has read, watched or written, by itself; of all keys after a thorough comparison.
//! - No reader of this node sees an older value after a flip than before it.
//! - The other store, slow or dead, never delays or fails a write; a dead primary does not keep writes from the other
//!   store while mirroring is on (the caller gets the primary's error, and should expect the write to appear). What a
//!   primary that is well refused for certain, as too large or not allowed, appears nowhere; but for rings, whose
//!   heartbeats go on.
//! - No operation hangs because of a flip.

mod after_crash;
mod backfill;
mod backoff;
mod comparison;
mod config;
mod core;
mod deletions;
mod delivery;
mod direction;
mod durable;
mod elsewhere;
mod event;
mod flip;
mod gates;
mod inspect;
mod job;
mod known;
mod limits;
mod message;
mod missing;
mod objection;
mod ops;
mod outbox;
mod parity;
mod policy;
mod read;
mod refused;
mod reporter;
mod requests;
mod restore;
mod shared;
mod side;
mod sizes;
mod status;
#[cfg(test)]
pub(crate) mod tests;
mod troubles;
mod unfit;
mod values;
mod view;

pub use self::comparison::{ParityReport, ValueParity};
pub use self::config::{MultiConfig, RuntimeMulti};
pub use self::core::MultiCore;
pub use self::durable::Durable;
pub use self::event::MigrationEvent;
pub use self::limits::{KeyCheck, Sizer};
pub use self::message::{Input, OpEffect, OpId, OpKind, Output, Task, TaskId, TaskResult, Verdict};
pub use self::objection::Objection;
pub use self::read::{Read, ReadJoin, WatchJoin};
pub use self::side::Side;
pub(crate) use self::status::millis;
pub use self::status::{
    BackfillStatus, Gate, LargeValue, MigrationStatus, ParitySummary, PendingFlip, RestoreStatus, Rollback,
};
pub use self::troubles::Trouble;
pub use self::view::{Phase, View};
