//! Requests the gossip state from the seeds that are not members, to find the other side of a split, or another
//! cluster that a restart would join.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use annulus::config::TransportKind;
use annulus_core::wire::Label;
use annulus_dskit::inspect::{Seed, SeedResponse};
use annulus_dskit::readers::{GossipError, resolve_seed};
use tokio::time::timeout;

use super::contacts::may_follow;
use super::context::Context;
use super::found_processes::FoundProcesses;
use super::gossip::{Route, label_of};
use super::http::concurrently;
use super::process::Process;
use super::view::View;

/// Maximum number of names that are resolved.
const MAX_NAMES: usize = 1024;

/// Maximum number of seeds that are contacted.
const MAX_CONTACTS: usize = 1024;

/// The number of seeds that are contacted at once. Each may send the cluster's whole state, so no further batch starts
/// once that many have.
const BATCH: usize = 64;

/// Returns each seed that `view` does not list, by its address or else by its name. There is no view before the first
/// process gossips.
pub(super) async fn check(
    context: &Context<'_>,
    found: &FoundProcesses,
    view: Option<&View>,
) -> BTreeMap<String, Seed> {
    // A process without rings never dials its seeds.
    let dialling: Vec<_> = found.fleet.iter().filter(|process| !process.config.process.rings.is_empty()).collect();
    let members = view.map(|view| view.addresses.clone()).unwrap_or_default();
    let mut seeds = BTreeMap::new();
    let contacts = unlisted(context, &dialling, &members, &mut seeds).await;
    let Some(first) = dialling.first().filter(|_| !contacts.is_empty()) else { return seeds };

    let reader = context.access.gossip_reader(dialling.iter().any(|process| process.config.gossip.tls));
    let transport = context.access.transport.unwrap_or(TransportKind::Tcp);
    let label = view.and_then(|view| Label::new(&view.label).ok()).unwrap_or_else(|| label_of(context, first));
    let request = async |address: &SocketAddr| {
        let route = Route { address: *address, transport, label: label.clone() };
        match route.pull(context, &reader).await {
            Ok(view) => SeedResponse::Members(view.members),
            Err(GossipError::Rejected(_)) => SeedResponse::Rejected,
            Err(_) => SeedResponse::Unreachable,
        }
    };

    let mut processes = by_gossip_address(context, found).await;
    let mut contacted = 0;
    let mut states = 0;
    for batch in contacts.chunks(BATCH) {
        let responses = if contacted < MAX_CONTACTS && states < BATCH {
            context.contacts.announce("gossip", batch.iter().map(ToString::to_string));
            concurrently(batch.iter().map(&request)).await
        } else {
            vec![SeedResponse::OverLimit; batch.len()]
        };
        contacted += batch.len();
        states += responses.iter().filter(|response| matches!(response, SeedResponse::Members(_))).count();
        for (address, response) in batch.iter().zip(responses) {
            let processes = processes.remove(address).unwrap_or_default();
            seeds.insert(address.to_string(), Seed { response, processes });
        }
    }
    seeds
}

/// Returns the addresses of the seeds that are not among `members`. Adds those that cannot be contacted to `left_out`.
async fn unlisted(
    context: &Context<'_>,
    processes: &[&Process],
    members: &BTreeSet<SocketAddr>,
    left_out: &mut BTreeMap<String, Seed>,
) -> Vec<SocketAddr> {
    // Each name, and whether all processes that have it are local.
    let mut names = BTreeMap::<&str, bool>::new();
    for process in processes {
        for name in &process.config.process.gossip.seeds {
            *names.entry(name).or_insert(true) &= process.is_local;
        }
    }
    let mut resolved = concurrently(names.keys().take(MAX_NAMES).map(|name| resolve(context, name))).await.into_iter();

    let mut leave_out = |name: String, response: SeedResponse| {
        left_out.insert(name, Seed { response, processes: Vec::new() });
    };
    let mut contacts = BTreeSet::new();
    for (name, is_local) in names {
        let Some(addresses) = resolved.next() else {
            leave_out(name.to_owned(), SeedResponse::OverLimit);
            continue;
        };
        if addresses.is_empty() {
            leave_out(name.to_owned(), SeedResponse::Skipped);
        }
        for address in of_members_ip_version(addresses, members).filter(|address| !members.contains(address)) {
            if may_follow(address.ip(), is_local) {
                contacts.insert(address);
            } else {
                leave_out(address.to_string(), SeedResponse::Skipped);
            }
        }
    }
    contacts.into_iter().collect()
}

/// Iterates over one address of each host. In a dual-stack network, a name has both of every member's addresses.
fn of_members_ip_version(
    addresses: Vec<SocketAddr>,
    members: &BTreeSet<SocketAddr>,
) -> impl Iterator<Item = SocketAddr> {
    let is_used = |address: &SocketAddr| members.iter().any(|member| member.is_ipv4() == address.is_ipv4());
    let has_used = addresses.iter().any(is_used);
    addresses.into_iter().filter(move |address| !has_used || is_used(address))
}

/// Returns the URLs of the queried processes by the address at which they would accept gossip.
async fn by_gossip_address(context: &Context<'_>, found: &FoundProcesses) -> BTreeMap<SocketAddr, Vec<String>> {
    let processes = || found.fleet.iter().chain(&found.outsiders);
    let lookups = processes().map(|process| async move {
        match process.gossip_address() {
            Some(address) => resolve(context, &address).await,
            None => Vec::new(),
        }
    });
    let mut urls = BTreeMap::<SocketAddr, Vec<String>>::new();
    for (process, addresses) in processes().zip(concurrently(lookups).await) {
        for address in addresses {
            urls.entry(address).or_default().push(process.target.url.clone());
        }
    }
    urls
}

/// Returns the addresses of a name, or none if the lookup fails.
async fn resolve(context: &Context<'_>, name: &str) -> Vec<SocketAddr> {
    timeout(context.options.timeout, resolve_seed(name)).await.ok().and_then(Result::ok).unwrap_or_default()
}
