//! The guided migration: one person moves a fleet, stage by stage, and the fleet says whether it can go on.
//!
//! A decision about the move is an [`Epoch`]: where the fleet is, and what it does next. The last ones are a [`Chain`],
//! a value that is kept in both stores. Nodes follow the newest decision that they see ([`Follower`]) and answer each
//! with an [`Ack`]. Whoever leads looks at the last decision and at the answers, and [`advance`] says what the next
//! decision is. All that it needs is in the stores, so who leads may die at any moment, and anybody can go on.
//!
//! ```text
//! Rest(dual) ─► Prepare(shadow) ─► every live node says it could ─► Commit(shadow) ─► all are there ─► Rest(shadow)
//!                     │ a gate stays closed                                   │ one does not come
//!                     ▼                                                       ▼
//!                Rest(dual)                                      Return ─► all are back ─► Rest(dual)
//! ```
//!
//! # What is promised
//! - Two live nodes are never more than one stage apart.
//! - A node goes nowhere while one of its gates is closed, unless somebody took that upon himself.
//! - Whoever leads and sees no more than half of the fleet decides nothing for the rest, with the same exception.
//! - From everywhere there is a way on: to the goal, or back to where the fleet was.
//!
//! Two may lead at once, and without Consul or etcd nobody can keep them from deciding differently under one number. So
//! a node takes the first decision of each number that it sees, and no other one; for a commit all live nodes must have
//! taken the same prepare. `tests/model.rs` has all orders tried out.

mod ack;
mod advance;
mod chain;
mod epoch;
mod follower;
mod gates;
mod lead;
mod ring_gates;
mod seal;
#[cfg(test)]
mod tests;
mod words;

pub use self::ack::{Ack, Fleet, compare_nodes};
pub use self::advance::{Next, advance, aim};
pub use self::chain::{Break, Chain};
pub use self::epoch::{Epoch, EpochId, Stage, Step, UnknownStage};
pub use self::follower::{Follower, Memory};
pub use self::gates::{READY, gates, reached};
pub use self::lead::{Leader, Patience};
pub use self::ring_gates::{RingGates, RingSight};
pub use self::seal::{begins_seal, seal_or_stay};
pub use self::words::few;
