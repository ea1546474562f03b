//! Replicated rows: the layout that says which disks have a key, and the procedures that keep it true.
//!
//! A *layout* fixes each key's replicas. Each instance keeps a *record* beside its rows, with a step, the installed
//! layout and at most one pending layout. The higher step wins, and every message carries its sender's. A *domain* is a
//! zone, or an instance in a ring without zones. A *quorum* of a layout is all its members except those of one domain.
//!
//! The guarantees rest on six [rules](Rule), and on no clock or timeout. This is joint consensus, as in Raft's changes
//! of membership, but only for the layout. Rows merge, so they need no leader and no log.
//!
//! A folder imports only those that this table lists before it.
//!
//! | Folder | Contents |
//! |---|---|
//! | [`model`] | The application's traits, layouts, records and messages |
//! | [`store`] | The logic of the included store, on any engine |
//! | [`decisions`] | Pure functions and state machines: votes, the next step, readiness, leaving and the status |
//! | [`procedures`] | The order of messages and of calls to the store, as `async` functions on a [`procedures::Host`] |

pub mod decisions;
pub mod model;
pub mod procedures;
pub mod store;
#[cfg(test)]
mod tests;

/// A rule on which the guarantees rest. Tests leave each one out, to see that they then fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Rule {
    /// A request needs a majority of the key's replicas in the installed layout, and in the pending one. A response
    /// counts only if the replica is still at the caller's step after it has stored or read the rows.
    BothLayouts,
    /// A member responds only under its own disk id. An empty volume is thus a new member, and its predecessor is down.
    DiskIds,
    /// The installed layout's members decide each step by single-decree Paxos. They save a vote before they respond.
    Consensus,
    /// Each member of the pending layout pulls each of its keys whose replicas change, from a quorum of the installed
    /// layout. A source first saves the record. The layout may be installed once a quorum of its members has pulled.
    Pull,
    /// A row that no layout gives to an instance is removed only after all its replicas have confirmed it.
    Confirm,
    /// An instance may leave once no layout names it, and a quorum of the installed layout has saved that record. A new
    /// member is ready once it has pulled, the installed layout names it, and such a quorum has saved that.
    Wait,
}
