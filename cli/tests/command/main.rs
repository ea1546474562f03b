//! Tests that run the `annulus` command. Each module is a suite, except for the fixture `dev_cluster`. They share one
//! test program for the reason given in `library.rs`.

#![allow(clippy::unwrap_used)]

mod agent_settings;
mod alerts;
mod cli;
mod consul_environment;
mod demonstration;
mod dev;
mod dev_cluster;
mod dskit_files;
mod faults_clock;
mod faults_config;
mod faults_process;
mod fleet_status;
mod guides;
mod help;
mod input;
mod json_fields;
mod names;
mod readme;
mod reused_address;
