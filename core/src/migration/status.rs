//! Computes the status and the problems from the state machines, without changing them.

mod all_keys;
mod collect;
mod departures;
mod problems;
