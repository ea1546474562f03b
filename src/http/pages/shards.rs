//! The shards page: each table's instances and shards, with a form to drain this node.

use std::time::Duration;

use annulus_core::sharding::LoadShares;
use maud::{Markup, html};

use super::display::{count, name, visible};
use super::forms::{refusal, respond};
use super::layout::{csrf_field, may_change, page};
use super::parts::{self, Tone, badge, card, form_result, message, share_bar};
use crate::http::call::{Call, encode};
use crate::http::error::ApiError;
use crate::http::handlers::shards::{self, drain_tables, resume_tables, select, select_joined, takes_part};
use crate::http::response::Response;
use crate::node::Node;
use crate::sharding::{InstanceShards, ShardRouter, ShardState, ShardStatus, ShardingStatus};

/// The maximum number of shards that a page lists for one table.
const PAGE_SIZE: usize = 512;

/// The number of shards that are listed as the hottest.
const HOTTEST: usize = 5;

/// How long the form waits for a drain. The page then shows its progress.
const DRAIN_WAIT: Duration = Duration::from_secs(2);

pub(in crate::http) async fn show(call: Call) -> Result<Response, ApiError> {
    if !call.wants_page() {
        return shards::list(call).await;
    }
    call.allow_only(&["table", "ring", "from", "done"])?;
    let from = call.number::<usize>("from")?.unwrap_or(0);
    let tables = select(call.node(), call.parameter("table"), call.parameter("ring"))?;
    let body = html! {
        p.lead { "Each key belongs to a shard, and each shard runs on one instance at a time." }
        (form_result(&call))
        (refusal(&call))
        @if tables.is_empty() {
            p.notice { "This node has no shard tables. An application starts them with " code { "Sharding::builder" } "." }
        }
        @for (place, table) in tables.iter().enumerate() {
            @let table = shards::disclosed(&call, table);
            @let title = visible(&format!("{} on ring {}", table.name, table.ring));
            (card(&format!("table-{place}"), &title, &html! { (facts(&call, &table)) (instances(call.node(), &table)) }))
            (card(&format!("shards-{place}"), &format!("Shards of {title}"), &shard_list(&call, &table, from)))
        }
    };
    Ok(page(&call, "shards", "Shards", &body))
}

pub(in crate::http) async fn submit(call: Call) -> Result<Response, ApiError> {
    let outcome = drain_or_resume(&call).await;
    respond(call, outcome, show).await
}

async fn drain_or_resume(call: &Call) -> Result<String, ApiError> {
    let form = call.form()?;
    let tables = select_joined(call.node(), form.field("table"), form.field("ring"))?;
    let done = match form.field("action") {
        Some("drain") => match drain_tables(&tables, DRAIN_WAIT).await? {
            true => "Other instances run this node's shards.",
            false => "This node's shards are moving to other instances.",
        },
        Some("resume") => {
            resume_tables(call.node(), &tables).await?;
            "This node accepts shards again."
        }
        _ => return Err(ApiError::bad_request("action must be drain or resume")),
    };
    Ok(done.to_owned())
}

/// Renders a panel with one row per table, or nothing if the node has no tables.
pub(super) fn summary(node: &Node, root: &str) -> Markup {
    let tables: Vec<_> = node.shard_tables().iter().map(ShardRouter::status).collect();
    let rows = html! {
        @for table in &tables {
            tr {
                th scope="row" { a href=(link(root, table)) { (name(&table.name)) } }
                td { (name(&table.ring)) }
                td { (table.shards.len()) }
                td { (condition(table)) }
                td.text { (own_part(node, table)) }
            }
        }
    };
    let columns = ["Table", "Ring", "Shards", "State", "This node"];
    html! {
        @if !tables.is_empty() { (card("shard-tables", "Shard tables", &parts::table("Shard tables", &columns, &rows))) }
    }
}

fn link(root: &str, table: &ShardingStatus) -> String {
    format!("{root}shards?table={}&ring={}", encode(&table.name), encode(&table.ring))
}

/// Renders a badge for each condition that applies to the table: a problem, unowned shards, or moving shards.
fn condition(table: &ShardingStatus) -> Markup {
    let moving = table.count(ShardState::Moving);
    let unowned = table.count(ShardState::Unowned);
    html! {
        @if table.problem.is_some() { (badge(Tone::Bad, "problem")) " " }
        @if unowned > 0 { (badge(Tone::Bad, format!("{unowned} unowned"))) " " }
        @if moving > 0 { (badge(Tone::Warn, format!("{moving} moving"))) }
        @if table.problem.is_none() && moving + unowned == 0 { (badge(Tone::Good, "all running")) }
    }
}

fn own_part(node: &Node, table: &ShardingStatus) -> String {
    match table.instances.iter().find(|instance| instance.id == node.id()) {
        None => "routes only".to_owned(),
        Some(own) if table.draining && own.shards == 0 => "drained".to_owned(),
        Some(own) if table.draining => format!("draining, {} left", count(own.shards, "shard")),
        Some(own) => format!("runs {}", count(own.shards, "shard")),
    }
}

fn facts(call: &Call, table: &ShardingStatus) -> Markup {
    let counters = table.counters;
    let with_rate = |shard: &ShardStatus| Some(format!("{} ({}/min)", shard.shard, shard.requests_per_minute?));
    let hottest: Vec<_> = table.hottest(HOTTEST).into_iter().filter_map(with_rate).collect();
    html! {
        @if let Some(problem) = &table.problem { p.alert { "▲ " (message(problem)) } }
        dl {
            dt { "Shards" } dd { (table.shards.len()) " " (condition(table)) }
            dt { "Leases" } dd { @if table.leases { "yes" } @else { "no" } }
            @if let Some(leases) = &table.lease_stores {
                @if let Some(store) = &leases.store { dt { "Lease store" } dd { (store) } }
                @if let Some(to) = &leases.moving_to { dt { "Moving to" } dd { (to) ": " (leases.progress(to)) } }
            }
            dt { "This node" } dd { (own_part(call.node(), table)) " " (drain_form(call, table)) }
            @if !hottest.is_empty() { dt { "Hottest shards" } dd { (hottest.join(", ")) } }
            @if let Some(shares) = LoadShares::of(table) {
                dt { "Busiest instance" } dd { (format!("{:.2}", shares.imbalance())) " times its share of the load" }
            }
            @if let Some(balancing) = &table.balancing { dt { "Balancing" } dd { (message(&balancing.to_string())) } }
            dt { "Waiting requests" } dd { (table.waiting) }
            dt { "Runs on this node" }
            dd {
                (counters.started) " started, " (counters.takeovers) " taken over without a release, "
                (counters.cancelled) " cancelled"
            }
            @if table.leases { dt { "Leases lost" } dd { (counters.leases_lost) } }
        }
    }
}

fn drain_form(call: &Call, table: &ShardingStatus) -> Markup {
    let action = if table.draining { "resume" } else { "drain" };
    html! {
        @if may_change(call) && takes_part(call.node(), table) {
            form.inline method="post" action="#main" {
                (csrf_field(call))
                input type="hidden" name="table" value=(table.name);
                input type="hidden" name="ring" value=(table.ring);
                button name="action" value=(action) { (action) }
            }
        }
    }
}

fn instances(node: &Node, table: &ShardingStatus) -> Markup {
    let state = |instance: &InstanceShards| match (instance.live, instance.weight) {
        (false, _) => badge(Tone::Bad, "not live"),
        (true, 0) => badge(Tone::Neutral, "accepts no shards"),
        (true, _) => badge(Tone::Good, "live"),
    };
    let shares = LoadShares::of(table);
    let known = table.instances.iter().filter_map(|instance| Some(shares?.share(instance)));
    let highest = known.fold(0.0, f64::max);
    let rows = html! {
        @for instance in &table.instances {
            tr {
                th scope="row" { (name(&instance.id)) @if instance.id == node.id() { span.quiet { " (this node)" } } }
                td { (state(instance)) }
                td { (name(&instance.addr)) }
                td { (instance.weight) }
                td { (instance.shards) }
                td {
                    @if let Some(shares) = shares { (share_bar(shares.share(instance), highest)) }
                    @else { span.quiet { @if instance.load == Some(0) { "none" } @else { "unknown" } } }
                }
            }
        }
    };
    let label = visible(&format!("Instances of {} on ring {}", table.name, table.ring));
    parts::table(&label, &["Instance", "State", "Address", "Weight", "Shards", "Load"], &rows)
}

fn shard_list(call: &Call, table: &ShardingStatus, from: usize) -> Markup {
    let total = table.shards.len();
    let from = from.min(total.saturating_sub(1)) / PAGE_SIZE * PAGE_SIZE;
    let rate = |rate: Option<u64>| html! { @if let Some(rate) = rate { (rate) } @else { span.quiet { "unknown" } } };
    let mut columns = vec!["Shard", "Owner", "State", "Epoch", "Moves", "Requests per minute"];
    columns.extend(table.balancing.is_some().then_some("Load per minute"));
    let rows = html! {
        @for shard in table.shards.iter().skip(from).take(PAGE_SIZE) {
            tr {
                th scope="row" { (shard.shard) }
                td { @if let Some(owner) = &shard.owner { (name(owner)) } @else { span.quiet { "none" } } }
                td { (shard_state(shard)) @if shard.moved_for_load { " " (badge(Tone::Neutral, "moved for load")) } }
                td { @if table.leases { (shard.epoch) } @else { span.quiet { "none" } } }
                td { (shard.moves) }
                td { (rate(shard.requests_per_minute)) }
                @if table.balancing.is_some() { td { (rate(shard.load)) } }
            }
        }
    };
    let label = visible(&format!("Shards of {} on ring {}", table.name, table.ring));
    html! {
        @if total > PAGE_SIZE {
            p {
                @for first in (0..total).step_by(PAGE_SIZE) {
                    @let range = format!("{first}–{}", (first + PAGE_SIZE).min(total) - 1);
                    @if first == from { strong { (range) } }
                    @else { a href={ (link(call.root(), table)) "&from=" (first) "#shards-0" } { (range) } }
                    " "
                }
            }
        }
        (parts::table(&label, &columns, &rows))
    }
}

fn shard_state(shard: &ShardStatus) -> Markup {
    let state = shard.state();
    html! {
        @if state == ShardState::Running { (state.as_str()) } @else {
            (badge(if state == ShardState::Moving { Tone::Warn } else { Tone::Bad }, state.as_str()))
            @if let Some(target) = &shard.target { " next: " (name(target)) }
        }
    }
}
