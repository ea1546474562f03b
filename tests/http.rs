//! Tests of the HTTP API and the web pages.

mod api;
mod browser;
mod conditions;
mod example_servers;
mod malformed_requests;
mod origins;
mod pages;
mod protected_values;
mod rows;
mod shards;
