//! Tests of the HTTP API and the web pages.

mod api;
mod browser;
mod conditions;
mod example_servers;
mod forms;
mod malformed_requests;
mod migration_page;
mod origins;
mod pages;
mod protected_values;
mod rows;
mod shards;
