//! Tests of the HTTP API and the web pages.

mod api;
#[cfg(feature = "slow")]
mod browser;
mod conditions;
#[cfg(feature = "slow")]
mod example_servers;
mod forms;
mod malformed_requests;
mod migration_page;
mod origins;
mod pages;
mod protected_values;
mod rows;
mod shards;
