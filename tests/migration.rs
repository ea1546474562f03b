//! Tests of live migration between stores.

#[cfg(feature = "slow")]
mod backend_servers;
mod consul_to_gossip;
mod custom_stores;
mod dead_server;
mod empty_keys;
mod flip_time;
mod foreign_keys;
#[cfg(feature = "slow")]
mod going_back;
mod guided_crashes;
mod guided_gates;
mod guided_observer;
#[cfg(feature = "slow")]
mod hazards;
mod keys;
mod load;
mod long_work;
#[cfg(feature = "slow")]
mod network_faults;
#[cfg(feature = "slow")]
mod observer;
mod order;
pub(crate) mod overrides;
mod own_writes;
mod parity;
#[cfg(feature = "slow")]
mod problems;
mod retirement;
mod runtime_file;
mod single_store_peers;
#[cfg(feature = "slow")]
mod slow_restore;
mod stale_mirror;
mod tombstones;
#[cfg(feature = "slow")]
mod with_dskit;
