//! The ring page: drawing, summary, key lookup and instance table.

pub(super) mod diagram;
pub(super) mod forget;
pub(super) mod instances;
mod rows;

use std::collections::BTreeMap;

use annulus_core::clock::Now;
use annulus_core::ring::{Operation, Placement};
use maud::{Markup, html};
use serde::Serialize;

use self::diagram::{Diagram, Mark};
use super::display::{count, name, percent, visible};
use super::forms::{refusal, respond};
use super::layout;
use super::parts::{self, card, form_result};
use super::rings::lost_share;
use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::handlers::rings;
use crate::http::handlers::rings::{hash_of, operation, owners, ring};
use crate::http::handlers::rows::statuses;
use crate::http::response::{Response, json};
use crate::http::types::{InstanceStatus, Lookup, RingStatus};
use crate::node::{RingHandle, RingVerdict};

pub(in crate::http) async fn show(call: Call) -> Result<Response, ApiError> {
    if !call.wants_page() {
        return if accepts_json(&call) {
            Ok(json(&Shards::of(&ring(call.node(), call.name("name"))?, call.node().env().now())))
        } else {
            rings::show(call).await
        };
    }
    call.allow_only(&["key", "hash", "op", "sort", "q", "only", "forget", "forget_unhealthy", "done"])?;
    let ring = ring(call.node(), call.name("name"))?;
    let status = ring.status();
    let snapshot = ring.snapshot();
    let lookup = lookup(&call, &ring)?;
    let replicas = lookup.iter().filter_map(|found| found.owners.as_ref().ok()).flat_map(|found| &found.instances);
    let ids: Vec<String> = replicas.map(|one| one.id.clone()).collect();
    let mark = lookup.as_ref().and_then(|found| found.hash).map(|hash| Mark { hash, owners: &ids });
    let verdict = ring.verdict();
    let diagram = Diagram::of(&snapshot);
    let confirmation = forget::confirmation(&call, &ring, &status).await?;
    let agreement = agreement(&call, &status).await;
    let sets = statuses(call.node(), call.disclosure());
    let body = html! {
        (form_result(&call))
        (refusal(&call))
        (confirmation)
        (parts::verdict(verdict.health, verdict.starting, &verdict.summary, &impact(&verdict)))
        @for set in sets.iter().filter(|set| set.ring == status.name) { (rows::card(set)) }
        div.ring-layout {
            (card("ownership", "Key ownership", &diagram.draw(mark.as_ref())))
            div {
                (lookup_form(&call, lookup.as_ref()))
                (instances::table(&call, &status, &diagram)?)
                (card("details", "Details", &summary(&status, snapshot.placement(), &agreement)))
            }
        }
    };
    Ok(layout::page(&call, "ring", &format!("Ring {}", visible(&status.name)), &body))
}

/// Handles `POST forget=ID` from the page's form or a script.
pub(in crate::http) async fn submit(call: Call) -> Result<Response, ApiError> {
    let ring = ring(call.node(), call.name("name"))?;
    let outcome = forget::submit(&call.form()?, &ring).await;
    respond(call, outcome, show).await
}

/// Returns `true` if `Accept` explicitly lists JSON, as scripts written for dskit's ring page do.
fn accepts_json(call: &Call) -> bool {
    let accepted = call.headers().get_all(::http::header::ACCEPT);
    accepted.iter().any(|value| value.to_str().is_ok_and(|value| value.contains("application/json")))
}

/// The JSON of dskit's ring page.
#[derive(Serialize)]
struct Shards {
    shards: Vec<Shard>,
    now: String,
}

#[derive(Serialize)]
struct Shard {
    id: String,
    state: String,
    address: String,
    timestamp: String,
    registered_timestamp: String,
    read_only: bool,
    read_only_updated_timestamp: String,
    zone: String,
    tokens: Vec<u32>,
}

impl Shards {
    fn of(ring: &RingHandle, now: Now) -> Self {
        let snapshot = ring.snapshot();
        let shards = snapshot.heartbeats().map(|(instance, heartbeat)| Shard {
            id: instance.id.to_string(),
            state: if heartbeat.fresh { instance.state.to_string() } else { "UNHEALTHY".to_owned() },
            address: instance.addr.to_string(),
            timestamp: time(heartbeat.timestamp),
            registered_timestamp: time(instance.registered_timestamp),
            read_only: instance.read_only,
            read_only_updated_timestamp: time(instance.read_only_updated_timestamp),
            zone: instance.zone.to_string(),
            tokens: instance.tokens.to_vec(),
        });
        Self { shards: shards.collect(), now: time(now.unix_secs()) }
    }
}

/// Formats a timestamp as RFC 3339. An unknown time becomes Go's zero time, in year 1.
fn time(unix: i64) -> String {
    const LAST: u64 = 253_402_300_799;
    match u64::try_from(unix) {
        Ok(seconds @ 1..=LAST) => {
            humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds))
                .to_string()
        }
        _ => "0001-01-01T00:00:00Z".to_owned(),
    }
}

/// Describes whether other nodes have the same ring digest.
async fn agreement(call: &Call, status: &RingStatus) -> String {
    let fleet = call.shared.fleet.query_or_cached(call.node()).await;
    let views = fleet.nodes.iter().filter_map(|node| node.summary.as_ref()).flat_map(|node| &node.rings);
    let (same, other): (Vec<_>, Vec<_>) =
        views.filter(|ring| ring.name == status.name).partition(|ring| ring.digest == status.digest);
    match (same.len(), other.len()) {
        (0 | 1, 0) => String::new(),
        (same, 0) => format!(": the same on {}", count(same, "node")),
        (_, other) => format!(": ▲ different on {}", count(other, "node")),
    }
}

/// Renders the figures that the ring's verdict is based on: live instances and the affected shares of the key space.
fn impact(verdict: &RingVerdict) -> Markup {
    html! {
        dl.figures {
            div {
                dt { "Live instances" } dd { (verdict.instances - verdict.dead_instances) " of " (verdict.instances) }
            }
            div { dt { "Unwritable keys" } dd { (lost_share(verdict.unwritable)) } }
            div { dt { "Unreadable keys" } dd { (lost_share(verdict.unreadable)) } }
            div { dt { "At risk from one more failure" } dd { (percent(verdict.at_risk)) } }
        }
    }
}

#[derive(Default)]
struct ZoneCount {
    instances: usize,
    healthy: usize,
}

/// Renders instance counts by state and zone, and the balance of ownership.
fn summary(status: &RingStatus, placement: Placement, agreement: &str) -> Markup {
    let all = &status.instances;
    let unhealthy = all.iter().filter(|one| !one.healthy).count();
    let mut states = BTreeMap::<String, usize>::new();
    let mut zones = BTreeMap::<&str, ZoneCount>::new();
    for one in all {
        *states.entry(one.state.to_string()).or_default() += 1;
        let zone = zones.entry(&one.zone).or_default();
        zone.instances += 1;
        zone.healthy += usize::from(one.healthy);
    }
    html! {
        dl {
            dt { "Instances" }
            dd {
                @if all.is_empty() { "none" }
                @for (number, (state, count)) in states.iter().enumerate() {
                    @if number > 0 { ", " } (count) " " (state)
                }
                @if unhealthy > 0 { ", of which " strong.bad { (unhealthy) " unhealthy" } }
            }
            dt { "Zones" }
            dd {
                @for (zone, ZoneCount { instances, healthy }) in &zones {
                    div {
                        @if zone.is_empty() { "no zone" } @else { (name(zone)) }
                        ": " span.bad[healthy < instances] { (healthy) " of " (instances) " healthy" }
                    }
                }
            }
            dt { "Replication factor" }
            dd {
                (status.replication_factor)
                @if placement == Placement::Cortex {
                    ", placed as in Cortex" @if status.zone_awareness { " and spread over the zones" }
                } @else if status.zone_awareness { ", each replica in a different zone" }
            }
            dt { "Balance" }
            dd { (balance(all)) }
            dt { "Digest" }
            dd {
                code title="Identical on all nodes that see the same owners" {
                    (status.digest.get(..12).unwrap_or_default())
                }
                (agreement)
            }
            @if let Some(own) = &status.own {
                dt { "This node" }
                dd {
                    (own.state.to_string()) ", " (count(own.tokens, "token"))
                    @match &own.not_ready {
                        None => ", ready",
                        Some(reason) => { ": " strong.bad { "▲ " (visible(reason)) } },
                    }
                    @if let Some(error) = &own.last_error { "; last store error: " (visible(error)) }
                }
            }
        }
    }
}

/// Describes how far the instances' shares of the key space are from an even split. The even share is computed per
/// zone, because zones may differ in size.
fn balance(instances: &[InstanceStatus]) -> String {
    let owners = || instances.iter().filter(|one| one.tokens > 0);
    let mut zone_sizes = BTreeMap::<&str, f64>::new();
    for one in owners() {
        *zone_sizes.entry(&one.zone).or_default() += 1.0;
    }
    let percentages = || owners().map(|one| 100.0 * one.ownership * zone_sizes[one.zone.as_str()]);
    match (percentages().reduce(f64::min), percentages().reduce(f64::max)) {
        (Some(least), Some(most)) => {
            format!("instances own {least:.0} % to {most:.0} % of an even share of their zone")
        }
        _ => "no instance owns any keys".to_owned(),
    }
}

/// The outcome of the lookup form.
struct Found {
    /// `None` if the form's input is invalid.
    hash: Option<u32>,
    /// The owners, or an error message.
    owners: Result<Lookup, String>,
}

/// Looks up the key or the hash in the query, if any.
fn lookup(call: &Call, ring: &RingHandle) -> Result<Option<Found>, ApiError> {
    // The form sends both fields, even if they are empty.
    let [key, hash] = ["key", "hash"].map(|name| call.parameter(name).filter(|text| !text.is_empty()));
    if key.is_none() && hash.is_none() {
        return Ok(None);
    }
    let operation = call.parameter("op").map_or(Ok(Operation::Write), operation)?;
    let hash = hash_of(key, hash.map(str::trim));
    Ok(Some(Found {
        hash: hash.as_ref().ok().copied(),
        owners: hash.and_then(|hash| owners(ring, key, hash, operation)).map_err(|error| error.message),
    }))
}

fn lookup_form(call: &Call, found: Option<&Found>) -> Markup {
    let wanted = call.parameter("op").unwrap_or("write");
    html! {
        section.card aria-labelledby="lookup" {
            h2 id="lookup" { "Key lookup" }
            form method="get" action="#lookup" {
                label { "Key " input name="key" size="14" value=[call.parameter("key")]; } " "
                label { "or hash " input name="hash" size="10" value=[call.parameter("hash")]; } " "
                label {
                    "for "
                    select name="op" {
                        @for (op, about) in [("write", "writing"), ("read", "reading")] {
                            option value=(op) selected[op == wanted] { (about) }
                        }
                    }
                } " "
                button { "Look up" }
            }
            @if let Some(found) = found {
                p role="status" {
                    @match &found.owners {
                        Err(error) => strong.bad { "▲ " (visible(error)) },
                        Ok(lookup) => {
                            @match &lookup.key {
                                Some(key) => { (name(key)) " (" (lookup.hash) ")" },
                                None => { "Hash " (lookup.hash) },
                            }
                            " belongs to "
                            @for (number, one) in lookup.instances.iter().enumerate() {
                                @if number > 0 { ", " }
                                strong { (name(&one.id)) } @if !one.zone.is_empty() { " in " (name(&one.zone)) }
                            }
                            ". "
                            @match lookup.max_errors {
                                0 => "All of them must respond.",
                                some => { (some) " of them may fail without failing the request." }
                            }
                        }
                    }
                }
            }
        }
    }
}
