//! Tests of the key-value stores: gossip, Consul, etcd and memory.

mod backend_servers;
mod backends;
mod bulk_reads;
mod bursts;
mod changing_types;
mod consul_acls;
mod consul_load;
mod consul_malformed_responses;
mod consul_names;
#[cfg(feature = "slow")]
mod consul_outage;
mod consul_tls;
mod contract;
mod disk_store;
mod durable;
mod etcd;
mod failover;
mod json_values;
#[cfg(feature = "slow")]
mod large_maps;
mod large_writes;
mod local_copies;
mod long_queues;
#[cfg(feature = "slow")]
mod map_removals;
mod memory;
mod order;
mod quorum_loss;
mod refused_writes;
mod removals;
mod restores;
mod root;
mod row_stores;
mod settings;
mod shared_watches;
mod slow_merges;
mod write_confirmation;
