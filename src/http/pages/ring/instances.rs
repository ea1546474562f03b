//! The table of a ring's instances. Sorting and filters are in the URL, so that a view can be bookmarked or shared.

use std::cmp::Ordering;

use annulus_core::cold::ColdSort as _;
use annulus_core::ring::InstanceState;
use maud::{Markup, html};

use super::diagram::Diagram;
use crate::http::call::{Call, encode};
use crate::http::error::ApiError;
use crate::http::pages::display::{ago, count, name, visible};
use crate::http::pages::layout::may_change;
use crate::http::pages::parts::{Tone, badge, share_bar, table_with_head};
use crate::http::types::{InstanceStatus, RingStatus};

/// A sortable column.
struct Column {
    /// The column's name in the URL.
    id: &'static str,
    title: &'static str,
    compare: fn(&InstanceStatus, &InstanceStatus) -> Ordering,
}

const COLUMNS: [Column; 6] = [
    Column { id: "id", title: "Instance", compare: |a, b| a.id.cmp(&b.id) },
    Column {
        id: "state",
        title: "State",
        compare: |a, b| (a.healthy, a.state.to_string()).cmp(&(b.healthy, b.state.to_string())),
    },
    Column { id: "age", title: "Last heartbeat", compare: |a, b| b.heartbeat_age_s.cmp(&a.heartbeat_age_s) },
    Column { id: "zone", title: "Zone", compare: |a, b| a.zone.cmp(&b.zone) },
    Column { id: "tokens", title: "Tokens", compare: |a, b| b.tokens.cmp(&a.tokens) },
    Column { id: "share", title: "Keys", compare: |a, b| b.ownership.total_cmp(&a.ownership) },
];

pub(super) fn table(call: &Call, status: &RingStatus, diagram: &Diagram<'_>) -> Result<Markup, ApiError> {
    let wanted = call.parameter("q").unwrap_or_default();
    let unhealthy = match call.parameter("only") {
        None | Some("") => false,
        Some("unhealthy") => true,
        Some(other) => return Err(ApiError::bad_request(format!("only={other:?} is invalid; use only=unhealthy"))),
    };
    // Unhealthy instances come first by default.
    let sort = call.parameter("sort").unwrap_or("state");
    let order = COLUMNS.iter().find(|column| column.id == sort);
    let order = order.ok_or_else(|| ApiError::bad_request(format!("sort={sort:?}: there is no such column")))?;
    let fits = |one: &&InstanceStatus| {
        !(unhealthy && one.healthy) && [&one.id, &one.zone, &one.address].iter().any(|text| text.contains(wanted))
    };
    let mut shown: Vec<_> = status.instances.iter().filter(fits).collect();
    // The sort is stable, so ties stay in ID order.
    shown.cold_sort_by(|a, b| (order.compare)(a, b));
    let mine = call.node().id();
    let may = may_change(call);
    let dead = status.instances.iter().filter(|one| !one.healthy).count();
    let has_zones = status.instances.iter().any(|one| !one.zone.is_empty());
    let only = if unhealthy { "&only=unhealthy" } else { "" };
    let head = html! {
        @for column in COLUMNS {
            th scope="col" aria-sort=[(column.id == sort).then_some("ascending")] {
                a href={ "?sort=" (column.id) "&q=" (encode(wanted)) (only) "#instances" } {
                    (column.title) @if column.id == "share" && has_zones { " in zone" }
                }
            }
        }
        @if may { th { span.unseen { "Actions" } } }
    };
    let largest = status.instances.iter().map(|one| one.ownership).fold(f64::MIN_POSITIVE, f64::max);
    let rows = html! {
        @for one in &shown {
            tr data-instance=(visible(&one.id)) {
                th scope="row" {
                    (diagram.swatch(&one.id)) (name(&one.id)) @if one.id == mine { span.quiet { " (this node)" } }
                    small { " " (name(&one.address)) }
                }
                td { (state(one)) }
                td { (ago(one.heartbeat_age_s)) }
                td { (name(&one.zone)) }
                td { (one.tokens) }
                td { (share_bar(one.ownership, largest)) }
                @if may { td { a href={ "?forget=" (encode(&one.id)) } { "forget…" } } }
            }
        }
    };
    Ok(html! {
        section.card id="instances" {
            h2 { "Instances" }
            form method="get" action="#instances" {
                input type="search" name="q" value=(wanted) placeholder="Name, zone or address"
                    aria-label="Name, zone or address";
                label { input type="checkbox" name="only" value="unhealthy" checked[unhealthy]; " only unhealthy" }
                input type="hidden" name="sort" value=(sort);
                button { "Filter" }
                span.quiet { (shown.len()) " of " (count(status.instances.len(), "instance")) }
                @if may && dead > 0 { a href="?forget_unhealthy" { "forget " (count(dead, "unhealthy instance")) "…" } }
            }
            (table_with_head("Instances", &head, &rows))
        }
    })
}

fn state(one: &InstanceStatus) -> Markup {
    let tone = if one.state == InstanceState::Active { Tone::Good } else { Tone::Neutral };
    html! {
        @if one.dated_ahead { (badge(Tone::Bad, "heartbeat in the future")) }
        @else if one.healthy { (badge(tone, one.state.to_string())) }
        @else { (badge(Tone::Bad, "unhealthy")) small { "was " (one.state) } }
        @if one.read_only { small { "read-only" } }
    }
}
