//! The tests that start the command `annulus`: each file named below is a suite. They are one program for the reason
//! that `library.rs` gives.

#![allow(clippy::unwrap_used)]

mod alerts;
mod cli;
mod demonstration;
mod dskit_files;
mod faults_clock;
mod faults_config;
mod faults_process;
mod fleet_status;
mod guides;
mod json_fields;
mod reused_address;
