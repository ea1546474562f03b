//! The table of a ring's instances. Sorting and filters are in the URL, so that a view can be bookmarked or shared.

use std::cmp::Ordering;

use maud::{Markup, html};

use crate::http::call::{Call, encode};
use crate::http::error::ApiError;
use crate::http::pages::display::{ago, count, name, percent};
use crate::http::pages::layout::may_change;
use crate::http::types::{InstanceStatus, RingStatus};

/// A sortable column: its name in the URL, its title and its comparison function.
type Column = (&'static str, &'static str, fn(&InstanceStatus, &InstanceStatus) -> Ordering);

const COLUMNS: [Column; 6] = [
    ("id", "Instance", |a, b| a.id.cmp(&b.id)),
    ("zone", "Zone", |a, b| a.zone.cmp(&b.zone)),
    ("state", "State", |a, b| (a.healthy, a.state.to_string()).cmp(&(b.healthy, b.state.to_string()))),
    ("age", "Last heartbeat", |a, b| b.heartbeat_age_s.cmp(&a.heartbeat_age_s)),
    ("tokens", "Tokens", |a, b| b.tokens.cmp(&a.tokens)),
    ("share", "Keys", |a, b| b.ownership.total_cmp(&a.ownership)),
];

pub(crate) fn table(call: &Call, status: &RingStatus) -> Result<Markup, ApiError> {
    let wanted = call.parameter("q").unwrap_or_default();
    let unhealthy = match call.parameter("only") {
        None | Some("") => false,
        Some("unhealthy") => true,
        Some(other) => return Err(ApiError::bad_request(format!("only={other:?} is invalid; use only=unhealthy"))),
    };
    let sort = call.parameter("sort").unwrap_or("id");
    let order = COLUMNS.iter().find(|(column, ..)| *column == sort);
    let (.., order) = order.ok_or_else(|| ApiError::bad_request(format!("sort={sort:?}: there is no such column")))?;
    let fits = |one: &&InstanceStatus| {
        !(unhealthy && one.healthy) && [&one.id, &one.zone, &one.address].iter().any(|text| text.contains(wanted))
    };
    let mut shown: Vec<_> = status.instances.iter().filter(fits).collect();
    // The sort is stable, so ties stay in ID order.
    shown.sort_by(|a, b| order(a, b));
    let (mine, may) = (call.node().id(), may_change(call));
    let dead = status.instances.iter().filter(|one| !one.healthy).count();
    Ok(html! {
        section aria-labelledby="instances" {
            h2 id="instances" { "Instances" }
            form method="get" {
                label { "Name, zone or address " input type="search" name="q" value=(wanted); } " "
                label {
                    input type="checkbox" name="only" value="unhealthy" checked[unhealthy]; " only unhealthy ones"
                } " "
                input type="hidden" name="sort" value=(sort);
                button { "Filter" } " "
                span role="status" { (shown.len()) " of " (count(status.instances.len(), "instance")) }
                @if may && dead > 0 { " " a href="?forget_unhealthy" { "forget " (count(dead, "unhealthy instance")) "…" } }
            }
            div.wide {
                table {
                    thead {
                        tr {
                            @for (column, title, _) in COLUMNS {
                                th scope="col" aria-sort=[(column == sort).then_some("ascending")] {
                                    a href={
                                        "?sort=" (column) "&q=" (encode(wanted)) @if unhealthy { "&only=unhealthy" }
                                    } { (title) }
                                }
                            }
                            @if may { th { span.unseen { "Actions" } } }
                        }
                    }
                    tbody { @for one in shown { (row(one, one.id == mine, may)) } }
                }
            }
        }
    })
}

fn row(one: &InstanceStatus, mine: bool, may: bool) -> Markup {
    html! {
        tr {
            th scope="row" { (name(&one.id)) @if mine { " (this node)" } small { " " (name(&one.address)) } }
            td { (name(&one.zone)) }
            td {
                @if one.dated_ahead { strong.bad { "▲ heartbeat in the future" } }
                @else if one.healthy { (one.state) }
                @else { strong.bad { "▲ unhealthy" } " (" (one.state) ")" }
                @if one.read_only { ", read only" }
            }
            td { (ago(one.heartbeat_age_s)) }
            td { (one.tokens) }
            td { (percent(one.ownership)) }
            @if may { td { a href={ "?forget=" (encode(&one.id)) } { "forget…" } } }
        }
    }
}
