//! Tests of live migration between stores.

mod backend_servers;
mod consul_to_gossip;
mod custom_stores;
mod empty_keys;
mod foreign_keys;
mod going_back;
mod guided_crashes;
mod guided_gates;
mod guided_observer;
mod hazards;
mod keys;
mod load;
mod long_work;
mod network_faults;
mod observer;
mod order;
mod own_writes;
mod parity;
mod problems;
mod retirement;
mod runtime_file;
mod single_store_peers;
mod slow_restore;
mod stale_mirror;
mod tombstones;
mod with_dskit;
