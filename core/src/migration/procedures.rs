//! The sequences of store requests that carry out one [operation] or one [task].
//!
//! Other nodes write between any two of these requests, so their order is part of the rules. Each procedure is an
//! `async` function that reaches the stores and the time only through a [`Host`]. The mirror actor runs it on real
//! stores, and the simulation in `tests/order` polls it on fake ones, one request at a time.

mod host;
mod listing;
mod merge;
pub mod operation;
pub mod overwrite;
mod removal;
pub mod requests;
pub mod task;

pub use self::host::{Clock, Host};
