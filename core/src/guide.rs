//! Guided migration: an operator moves a whole fleet between stores, one stage at a time, and every node reports
//! whether it can proceed.
//!
//! An [`Epoch`] is one decision: the fleet's current stage and its next step. Recent decisions form a [`Chain`], which
//! is kept in both stores. Each node follows the newest decision that it sees ([`Follower`]) and responds with an
//! [`Ack`]. The leader passes the latest decision and the acknowledgements to [`advance`] to get the next decision. The
//! leader's inputs are all in the stores, so it may die at any time and any node can take over.
//! [`Coordinator`] combines both roles into the state machine that each node runs.
//!
//! ```text
//! Rest(dual) ─► Prepare(shadow) ─► all live nodes agree ─► Commit(shadow) ─► all arrive ─► Rest(shadow)
//!                     │ a gate stays closed                      │ a node does not arrive
//!                     ▼                                          ▼
//!                Rest(dual)                                   Return ─► all are back ─► Rest(dual)
//! ```
//!
//! # Guarantees
//! - Two live nodes are never more than one stage apart.
//! - A node does not change stage while a gate for that transition is closed, unless an operator overrides the gate.
//! - A leader that sees at most half of the fleet makes no decisions, unless an operator overrides `majority`.
//! - From every state the fleet can either reach the goal or return to its previous stage.
//!
//! Two nodes may lead at once. Without Consul or etcd, nothing stops them from issuing different decisions with the
//! same number. A node therefore adopts only the first decision that it sees for each number, and a commit requires all
//! live nodes to have adopted the same prepare. `tests/model.rs` checks all interleavings.
//!
//! The alternative would be to rank the two decisions and have every node switch to the higher one. The model shows
//! that this can leave nodes two stages apart.
//!
//! # Modules
//! Each module imports only those before it. `tests/repo.rs` checks the order.
//!
//! | Layer | Modules |
//! |---|---|
//! | Helpers | `summary`, `progress`, `participants`, `placeholders` |
//! | Decisions | `epoch`, `chain` |
//! | Following | `follower`, `gates`, `ack` |
//! | Leading | `waits`, `last_check`, `verdict`, `advance`, `leader` |
//! | Both roles | `coordinator` |

mod ack;
mod advance;
mod chain;
mod coordinator;
mod epoch;
mod follower;
mod gates;
mod last_check;
mod leader;
mod participants;
pub mod placeholders;
mod progress;
mod summary;
#[cfg(test)]
mod tests;
mod verdict;
mod waits;

pub use self::ack::{Ack, Fleet, compare_nodes};
pub use self::advance::{Next, advance, retarget};
pub use self::chain::{Break, Chain};
pub use self::coordinator::{
    Adopted, Coordinator, CoordinatorConfig, Decision, MirrorSettings, NotStarted, Order, Proposal,
    check_not_rolling_back, check_sequence,
};
pub use self::epoch::{Epoch, EpochId, Stage, Step, starts_another};
pub use self::follower::{Follower, FollowerState};
pub use self::gates::reached;
pub use self::last_check::LastCheck;
pub use self::leader::{Countdown, Leader, Patience};
pub use self::summary::summarize;
pub use self::verdict::StepCheck;
pub use crate::migration::gates::rings::{RingGates, RingObservation};
