//! Chooses the gossip members to read, and reads their state.
//!
//! A member's view can be partial, for example just after it has started. Several members are therefore read, and the
//! view with the most live members is used. Views are never merged, because that would hide a split cluster. An item
//! of `join_members` may lead to another cluster, whose members may even have the same names. Its view therefore counts
//! only if it lists a queried process, and only as a last resort if it lacks that process's address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use annulus::config::TransportKind;
use annulus::internal::format_duration;
use annulus_core::cold::ColdSort as _;
use annulus_core::ring::fleet::without_random_suffix;
use annulus_core::wire::Label;
use annulus_dskit::readers::{GossipError, GossipReader, GossipState, resolve_seed};
use futures_util::future::join_all;
use tokio::time::timeout;

use super::contacts::may_follow;
use super::context::Context;
use super::gossip_page::Pages;
use super::process::Process;
use super::view::{BATCH, MAX_MEMBERS, View};

/// Maximum number of labels that are tried at one address.
const MAX_LABELS: usize = 3;

/// A name that resolves to members.
struct Seed {
    name: String,
    /// The labels to try.
    labels: Vec<Label>,
    /// Whether the process that named the seed is local. `None` for a seed from the command line.
    source_is_local: Option<bool>,
    /// Whether the name is an item of `join_members`, rather than a process's own address or an option.
    may_be_stale: bool,
}

/// An address of a seed.
struct Candidate<'s> {
    address: SocketAddr,
    seed: &'s Seed,
}

/// A member's response.
struct Reading {
    route: Route,
    view: View,
    /// Whether more than a member's name shows that the view is of the fleet's cluster.
    is_certain: bool,
}

/// The settings with which a member is read.
pub(super) struct Route {
    pub(super) address: SocketAddr,
    pub(super) transport: TransportKind,
    pub(super) label: Label,
}

/// The gossip cluster of a fleet.
pub(super) enum Gossip {
    Ports(Box<Ports>),
    Pages(Pages),
}

/// Members that are read at their gossip ports.
pub(super) struct Ports {
    reader: Result<GossipReader, String>,
    seeds: Vec<Seed>,
    transports: Vec<TransportKind>,
    /// The member names of the queried processes, without a random suffix.
    names: BTreeSet<String>,
    /// The gossip addresses of the queried processes.
    addresses: BTreeSet<SocketAddr>,
    /// The member with the best view. Later samples read only this member, so that they are comparable.
    preferred: Option<Route>,
}

impl Gossip {
    /// Returns `None` if no process gossips and `--gossip` is not given.
    pub(super) fn new(context: &Context<'_>, processes: &[Process]) -> Option<Self> {
        let pages = Pages::new(context, processes).filter(|_| context.access.gossip.is_empty());
        pages.map(Self::Pages).or_else(|| Ports::new(context, processes).map(Box::new).map(Self::Ports))
    }

    /// Returns the best available view.
    pub(super) async fn read(&mut self, context: &Context<'_>) -> Result<View, String> {
        match self {
            Self::Ports(ports) => ports.read(context).await,
            Self::Pages(pages) => pages.read().await,
        }
    }
}

impl Ports {
    fn new(context: &Context<'_>, processes: &[Process]) -> Option<Self> {
        let access = &context.access;
        let gossiping = || processes.iter().filter(|process| process.gossips());
        let label_of = |process: &Process| label_of(context, process);
        let mut counts: BTreeMap<Vec<u8>, (usize, Label)> = BTreeMap::new();
        for label in gossiping().map(label_of) {
            counts.entry(label.as_bytes().to_vec()).or_insert((0, label)).0 += 1;
        }
        let mut counts = Vec::from_iter(counts.into_values());
        counts.cold_sort_by_key(|(count, _)| std::cmp::Reverse(*count));
        let mut labels: Vec<Label> = counts.into_iter().take(MAX_LABELS).map(|(_, label)| label).collect();
        if labels.is_empty() {
            labels.push(access.label.clone().unwrap_or(Label::NONE));
        }

        let given = |name: &String| Seed {
            name: name.clone(),
            labels: labels.clone(),
            source_is_local: None,
            may_be_stale: false,
        };
        let mut seeds: Vec<Seed> = access.gossip.iter().map(given).collect();
        if seeds.is_empty() {
            // Processes with the most common label come first, then their seeds.
            let mut ordered: Vec<_> = gossiping().collect();
            ordered.cold_sort_by_key(|process| label_of(process) != labels[0]);
            let seed = |process: &Process, name: String| Seed {
                name,
                labels: vec![label_of(process)],
                source_is_local: Some(process.is_local),
                may_be_stale: false,
            };
            for process in ordered.iter().take(MAX_MEMBERS - BATCH) {
                seeds.extend(process.gossip_address().map(|address| seed(process, address)));
            }
            if let Some(process) = ordered.first() {
                let names = process.config.process.gossip.seeds.iter().take(MAX_MEMBERS);
                seeds.extend(names.map(|name| Seed { may_be_stale: true, ..seed(process, name.clone()) }));
            }
        }
        let transports = match access.transport {
            Some(transport) => vec![transport],
            None if processes.is_empty() => vec![TransportKind::Tcp, TransportKind::Udp],
            None => vec![TransportKind::Tcp],
        };
        let reader = access.gossip_reader(gossiping().any(|process| process.config.gossip.tls));
        let names = gossiping().map(|process| process.config.process.gossip.node_name.clone()).collect();
        let addresses = gossiping().filter_map(|process| process.gossip_address()?.parse().ok()).collect();
        (!seeds.is_empty()).then_some(Self { reader, seeds, transports, names, addresses, preferred: None })
    }

    async fn read(&mut self, context: &Context<'_>) -> Result<View, String> {
        if let Some(route) = &self.preferred
            && let Ok(view) = route.pull(context, &self.reader).await
        {
            return Ok(view);
        }
        let (members, mut errors) = self.resolve(context).await;
        for batch in members.chunks(BATCH) {
            context.contacts.announce("gossip", batch.iter().map(|member| member.address.to_string()));
            let results = join_all(batch.iter().map(|member| self.try_member(context, member)));
            let rank = |reading: &Reading| (reading.is_certain, reading.view.members.len());
            let mut best: Option<Reading> = None;
            for result in results.await {
                match result {
                    Ok(found) if best.as_ref().is_none_or(|best| rank(&found) > rank(best)) => best = Some(found),
                    Ok(_) => {}
                    Err(reason) => errors.push(reason),
                }
            }
            if let Some(Reading { route, view, .. }) = best {
                self.preferred = Some(route);
                return Ok(view);
            }
        }
        errors.truncate(BATCH);
        let advice = if context.access.gossip.is_empty() { "; to use another address, pass --gossip" } else { "" };
        Err(format!("no gossip member could be read ({}){advice}", errors.join("; ")))
    }

    /// Returns the addresses that may be contacted, and the reasons for seeds without any.
    async fn resolve(&self, context: &Context<'_>) -> (Vec<Candidate<'_>>, Vec<String>) {
        let lookups = self.seeds.iter().map(|seed| timeout(context.options.timeout, resolve_seed(&seed.name)));
        let mut members = Vec::new();
        let mut errors = Vec::new();
        let mut seen = BTreeSet::new();
        for (seed, result) in self.seeds.iter().zip(join_all(lookups).await) {
            match result {
                Err(_) => errors.push(format!("{:.100}: the DNS lookup timed out", seed.name)),
                Ok(Err(reason)) => errors.push(format!("{reason:.300}")),
                Ok(Ok(addresses)) => {
                    for address in addresses.into_iter().filter(|address| seen.insert(*address)) {
                        if seed.source_is_local.is_none_or(|is_local| may_follow(address.ip(), is_local)) {
                            members.push(Candidate { address, seed });
                        } else {
                            errors
                                .push(format!("{address} in /config is valid only on the process's own host or link"));
                        }
                    }
                }
            }
        }
        members.truncate(MAX_MEMBERS);
        (members, errors)
    }

    /// Tries each transport and label at one address, within one timeout.
    async fn try_member(&self, context: &Context<'_>, member: &Candidate<'_>) -> Result<Reading, String> {
        let Candidate { address, seed } = *member;
        let deadline = tokio::time::Instant::now() + context.options.timeout;
        let mut first_error = None;
        for &transport in &self.transports {
            for label in seed.labels.iter().take_while(|_| tokio::time::Instant::now() < deadline) {
                let route = Route { address, transport, label: label.clone() };
                match route.pull(context, &self.reader).await {
                    Ok(view) => {
                        let is_certain = !seed.may_be_stale || !self.addresses.is_disjoint(&view.addresses);
                        if !is_certain && !self.has_known_name(&view) {
                            return Err(format!("{address}: the member lists none of the queried processes"));
                        }
                        return Ok(Reading { route, view, is_certain });
                    }
                    Err(error) => first_error = first_error.or_else(|| Some(error.to_string())),
                }
            }
        }
        Err(format!("{address}: {}", first_error.unwrap_or_default()))
    }

    fn has_known_name(&self, view: &View) -> bool {
        let mut names =
            view.members.iter().flat_map(|member| [Some(&*member.name), without_random_suffix(&member.name)]);
        names.any(|name| name.is_some_and(|name| self.names.contains(name)))
    }
}

impl Route {
    /// Requests the member's state, within the timeout.
    pub(super) async fn pull(
        &self,
        context: &Context<'_>,
        reader: &Result<GossipReader, String>,
    ) -> Result<View, GossipError> {
        let reader = reader.as_ref().map_err(|reason| GossipError::Unreachable(reason.clone()))?;
        let limit = context.options.timeout;
        let state = timeout(limit, reader.read(self.address, self.transport, &self.label)).await;
        let GossipState { members, pairs, .. } = state.map_err(|_| {
            GossipError::Unreachable(format!("no complete response within {} (--timeout)", format_duration(limit)))
        })??;
        Ok(View::new(String::from_utf8_lossy(self.label.as_bytes()).into_owned(), members, pairs))
    }
}

/// Returns the label with which a process's cluster is read.
pub(super) fn label_of(context: &Context<'_>, process: &Process) -> Label {
    let configured = process.config.process.gossip.label.as_ref().and_then(|label| Label::new(label).ok());
    context.access.label.clone().or(configured).unwrap_or(Label::NONE)
}
