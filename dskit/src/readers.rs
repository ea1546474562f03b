//! Read-only clients for Consul, etcd and gossip, for `annulus inspect`.
//!
//! The types have no method that writes, and do not expose the clients that they wrap.

mod gossip;
mod store;

pub use self::gossip::{GossipError, GossipReader, GossipState, GossipTls, resolve_seed};
pub use self::store::{StoreOptions, StoreReader};
