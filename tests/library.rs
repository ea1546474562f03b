//! Tests of the library through its public interface. Each module is a suite.
//!
//! They share one program because each program takes five seconds to link. To run one suite:
//! `cargo test --test library memory_store::`.

#![allow(clippy::unwrap_used)]

mod balance;
mod browser;
mod certificates;
mod chaos;
mod compatibility;
mod config;
mod config_input;
mod confirm;
mod consul_outage;
mod consul_tls;
mod embedded;
mod encrypted_gossip;
mod etcd_store;
mod faults_membership;
mod faults_move;
mod faults_move_keys;
mod faults_own_instance;
mod faults_size;
mod faults_user_code;
mod fuzz_corpus;
mod gossip_store;
mod grafana;
mod guided_gates;
mod guided_migration;
mod hand_over;
mod hazards;
mod http_api;
mod imports;
mod interop_alertmanager;
mod interop_batch;
mod interop_churn;
mod interop_dskit;
mod interop_dskit_fleet;
mod interop_matrix;
mod interop_memberlist;
mod interop_node;
mod interop_partitions;
mod interop_scenarios;
mod interop_serf;
mod interop_tls;
mod interop_zones;
mod joining;
mod json_values;
mod labels;
mod limits;
mod memory_store;
mod metrics_parity;
mod migration;
mod migration_faults;
mod mixed_migration;
mod mixed_removals;
mod node;
mod odd_answers;
mod odd_requests;
mod pages;
mod parity;
mod partition_vectors;
mod propagation;
mod propagation_tracker;
mod ring_operations;
mod ring_ranges;
mod ring_vectors;
mod routing;
mod runtime_config;
mod srv_seeds;
mod store_quorum;
mod store_settings;
mod tls_gossip;
mod virtual_time;
mod wire_inspect;
mod wire_vectors;
