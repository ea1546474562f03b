//! The write path: runs user operations on the primary store and mirrors their changes to the secondary.

pub(super) mod delivery;
pub(super) mod ops;
pub(super) mod outbox;
pub(super) mod queued;
pub(super) mod rejected_writes;
pub(super) mod unconfirmed;
pub(super) mod unstorable;
