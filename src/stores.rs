//! Stores other than gossip: Consul, etcd, a [`backend`] of your own, and an in-process store for tests and single
//! nodes.
//!
//! All of them implement [`Store`](crate::kv::Store), so a ring works the same way in each.

#[cfg(all(test, any(feature = "consul", feature = "etcd")))]
mod arbitrary;
pub mod backend;
#[cfg(feature = "consul")]
pub mod consul;
#[cfg(feature = "etcd")]
pub mod etcd;
pub(crate) mod forward;
pub mod memory;
pub(crate) mod read_only;
mod remote;
pub(crate) mod rooted;
pub(crate) mod shared_values;
mod target;
pub(crate) mod timed;
pub(crate) mod write_locks;
