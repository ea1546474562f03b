//! Tests of the key-value stores: gossip, Consul, etcd and memory.

mod backend_servers;
mod backends;
mod bulk_reads;
mod changing_types;
mod consul_acls;
mod consul_load;
mod consul_malformed_responses;
mod consul_names;
mod consul_outage;
mod consul_tls;
mod contract;
mod durable;
mod etcd;
mod failover;
mod json_values;
mod local_copies;
mod memory;
mod order;
mod quorum_loss;
mod refused_writes;
mod removals;
mod restores;
mod root;
mod settings;
mod shared_watches;
mod write_confirmation;
