//! Requests the gossip state from the seeds that are not members, to find the other side of a split.

use std::collections::{BTreeMap, BTreeSet};

use annulus::readers::{GossipError, resolve_seed};
use annulus_core::inspect::SeedResponse;
use tokio::time::timeout;

use super::contacts::may_follow;
use super::context::Context;
use super::gossip::Ports;
use super::http::concurrently;
use super::process::Process;
use super::view::View;

/// Maximum number of names that are resolved.
const MAX_NAMES: usize = 256;

/// Maximum number of seeds that are contacted. Each may send the cluster's whole state.
const MAX_CONTACTS: usize = 16;

/// Returns the response of each seed that `view` does not list, by its address or else by its name.
pub(super) async fn check(
    context: &Context<'_>,
    processes: &[Process],
    ports: &Ports,
    view: &View,
) -> BTreeMap<String, SeedResponse> {
    // Each name, and whether all processes that have it are local.
    let mut names = BTreeMap::<&str, bool>::new();
    for process in processes.iter().filter(|process| process.config.gossip.is_some()) {
        for name in &process.config.process.gossip.seeds {
            *names.entry(name).or_insert(true) &= process.is_local;
        }
    }
    let limit = context.options.timeout;
    let lookups = names.keys().take(MAX_NAMES).map(|name| async move { timeout(limit, resolve_seed(name)).await });
    let mut resolved = concurrently(lookups).await.into_iter();

    let mut responses = BTreeMap::new();
    let mut contacts = BTreeSet::new();
    for (name, is_local) in names {
        let Some(Ok(Ok(addresses))) = resolved.next() else {
            responses.insert(name.to_owned(), SeedResponse::Skipped);
            continue;
        };
        for address in addresses.into_iter().filter(|address| !view.addresses.contains(address)) {
            if contacts.len() < MAX_CONTACTS && may_follow(address.ip(), is_local) {
                contacts.insert(address);
            } else {
                responses.insert(address.to_string(), SeedResponse::Skipped);
            }
        }
    }
    context.contacts.announce("gossip", contacts.iter().map(ToString::to_string));
    let results = concurrently(contacts.iter().map(|address| ports.read_at(context, *address))).await;
    for (address, result) in contacts.iter().zip(results) {
        let response = match result {
            Some(Ok(view)) => SeedResponse::Members(view.members),
            Some(Err(GossipError::Rejected(_))) => SeedResponse::Rejected,
            Some(Err(_)) => SeedResponse::Unreachable,
            None => SeedResponse::Skipped,
        };
        responses.insert(address.to_string(), response);
    }
    responses
}
