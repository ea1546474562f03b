//! The examples and snippets of commit 7eafa05f, copied by `scripts/freeze-programs`.
//!
//! Change them only by applying an upgrade step of the changelog.

#![cfg(test)]

mod backend_postgres;
mod backend_redis;
mod consul_tls;
mod docs_embedding_md;
mod docs_messages_md;
mod docs_sharding_md;
mod docs_tutorial_md;
mod docs_values_md;
mod embed_actix_web;
mod embed_axum;
mod embed_axum_jobs;
mod embed_counter;
mod embed_hyper;
mod events;
mod host_metrics;
mod ingester;
mod ingester_main;
mod ingester_store;
mod kubernetes_readme_md;
mod migrate;
mod multi_node;
mod own_value;
mod plain_thread;
mod quorum_write;
mod readme_md;
mod sharded_actors;
mod skewed_load;
mod src_config_rs;
mod src_http_rs;
mod src_instances_rs;
mod src_lib_rs;
mod src_node_rs;
mod src_routing_rs;
mod src_rows_rs;
mod src_testing_actix_web_md;
mod src_testing_rs;
mod traces;
mod wordcount;
mod wordcount_main;
mod wordcount_restart;
