//! Tests that run the `annulus` command. Each module is a suite, except for the fixture `dev_cluster`. They share one
//! test program for the reason given in `library.rs`.

#![allow(clippy::unwrap_used)]

mod agent;
mod alerts;
mod backup;
mod crashes;
mod custom_stores;
mod demonstration;
mod dev;
mod dev_cluster;
mod dskit_files;
mod escaping;
mod explain;
mod fleet_status;
mod guided;
mod help;
mod http_client;
mod input_files;
mod inspect_fleet;
mod inspect_sources;
mod json_fields;
mod migration_guide;
mod observer;
mod override_gates;
mod readme;
mod resolve;
mod reused_address;
mod rows;
mod shards;
mod subcommands;
