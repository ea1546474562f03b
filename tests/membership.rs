//! Tests of joining a cluster, and of gossip between its members.

mod allow_list;
mod connectivity;
mod crashes;
mod encryption;
mod joining;
mod labels;
mod lost_packets;
mod new_addresses;
#[cfg(feature = "slow")]
mod propagation;
mod restarts;
mod reused_addresses;
mod srv_seeds;
mod tls;
mod transport_mismatch;
