//! The write path: runs user operations on the primary store and mirrors their changes to the secondary.

pub(crate) mod delivery;
pub(crate) mod ops;
pub(crate) mod retract;
pub(crate) mod unconfirmed;
