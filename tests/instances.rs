//! The actors on a ring's instances, through the public API.

mod asks;
mod certificates;
mod deadlines;
mod identity;
mod keys;
mod lifetime;
mod replica;
mod rows;
mod sockets;
mod unreachable;
