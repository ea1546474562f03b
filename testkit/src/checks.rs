//! Workloads, monitors and assertions that several tests share.

pub mod data_set;
pub mod entries;
pub mod json_map;
pub mod log;
pub mod notes;
pub mod problems;
pub mod releases;
pub mod ring_in_consul;
pub mod ring_monitor;
pub mod runbook;
pub mod seeding;
pub mod store_scenarios;
pub mod store_suite;
pub mod workload;
