//! The overview page: the verdict, recent changes, the next command, and then the details.

mod changes;

use annulus_core::cold::ColdSort as _;
use annulus_core::ring::fleet::{ListedNode, NodeState};
use maud::{Markup, html};

use super::display::{count, name, rounded_duration, rounded_millis, visible};
use super::layout::page_with_verdict;
use super::parts::{self, Tone, badge, card, message, names, node_link, snippet, table};
#[cfg(feature = "sharding")]
use super::shards::summary as shard_tables;
use super::{migration, partitions, rings};
use crate::actors::diagnostics::disclosure::Disclosure;
use crate::http::call::{Call, encode};
use crate::http::error::ApiError;
use crate::http::handlers::fleet::node_list::queried;
use crate::http::response::Response;
use crate::http::types::{Fleet, FleetNode};
use crate::node::{ActorStatus, Node, Severity, Verdict};

/// Maximum rows in the table of nodes.
const MAX_ROWS: usize = 200;

pub(in crate::http) async fn show(call: Call) -> Result<Response, ApiError> {
    let node = call.node();
    let root = call.root();
    let query = call.shared.fleet.query_or_cached(node).await;
    let disclosure = call.disclosure();
    let fleet = call.shared.fleet.evaluate(node, &query, disclosure);
    let verdict = &fleet.verdict;
    let partitioned = node.partition_rings();
    let troubled = other_nodes_with_problems(node, &fleet);
    let findings = html! {
        @for wrong in &fleet.wrong { p.finding { span.warn { "▲ " } (visible(wrong)) } }
        @if !troubled.is_empty() {
            p.finding { span.warn { "▲ " } a href="#nodes" { "Other nodes with problems" } ": " (names(&troubled, 0)) }
        }
    };
    let body = html! {
        (parts::verdict(verdict.health, verdict.starting, &verdict.summary, &findings))
        div.split {
            (changes::card(node, disclosure))
            div {
                (next_command(verdict, troubled.is_empty() && fleet.wrong.is_empty()))
                (problems(node, root, disclosure))
                @for notice in &verdict.notices { p.notice { strong { "Notice: " } (message(&notice.text)) } }
            }
        }
        @if !node.rings().is_empty() { (card("rings", "Rings", &rings::table(&node.rings(), root))) }
        @if !partitioned.is_empty() { (partitions::rings(&partitioned, root)) }
        (shard_tables(node, root))
        div.split {
            (card("nodes", "Nodes", &nodes(node, &fleet)))
            (card("this-node", "This node", &facts(node, root)))
        }
    };
    Ok(page_with_verdict(&call, "", "Overview", verdict, &body))
}

fn has_problems(node: &FleetNode) -> bool {
    node.summary.as_ref().is_some_and(|summary| !summary.problems.is_empty())
}

/// Returns the nodes that report a problem which this node does not have.
fn other_nodes_with_problems<'a>(node: &Node, fleet: &'a Fleet) -> Vec<&'a str> {
    // Another node may have hidden the subjects of its problems.
    let mut own = node.problems();
    own.extend(Disclosure::WithoutValues.problems(own.clone()));
    let differs = |other: &&FleetNode| {
        let mut problems = other.summary.iter().flat_map(|summary| &summary.problems);
        other.name != node.id()
            && problems.any(|one| !own.iter().any(|own| own.code == one.code && own.subject == one.subject))
    };
    fleet.nodes.iter().filter(differs).map(|other| other.name.as_str()).collect()
}

fn next_command(verdict: &Verdict, fleet_is_fine: bool) -> Markup {
    let command = verdict.next_command.as_deref().or((!fleet_is_fine).then_some("annulus status"));
    let body = html! {
        @match command {
            Some(command) => {
                (snippet(command))
                p.quiet { "Add " code { "--node URL" } " unless this node listens at the default address." }
            },
            None => p.quiet { "No action is needed." },
        }
    };
    card("next", "Next command", &body)
}

/// Renders the current problems, most severe first, or nothing if there are none.
fn problems(node: &Node, root: &str, disclosure: Disclosure) -> Markup {
    let mut problems = disclosure.problems(node.problems());
    problems.cold_sort_by_key(|problem| problem.severity != Severity::NotReady);
    let reasons = disclosure.describe_not_ready(node.ready().err().unwrap_or_default());
    if problems.is_empty() && reasons.is_empty() {
        return html! {};
    }
    let list = html! {
        ul.rows {
            @for reason in &reasons { li { (badge(Tone::Bad, "not ready")) p { (message(reason)) } } }
            @for problem in &problems {
                li {
                    strong { a href={ (root) "explain/" (encode(&problem.code)) } { (visible(&problem.code)) } }
                    @if !problem.subject.is_empty() { " " (name(&problem.subject)) }
                    span.quiet { " · for " (rounded_millis(problem.for_ms)) }
                    p { (message(&problem.text)) }
                }
            }
        }
    };
    card("problems", "Problems on this node", &list)
}

/// Renders the table of nodes. Nodes that need attention come first.
fn nodes(own: &Node, fleet: &Fleet) -> Markup {
    let has_disks = fleet.has_disks();
    let mut columns = vec!["Node", "State", "Problems", "Version"];
    columns.extend(has_disks.then_some("Disk"));
    let result = |node: &ListedNode| queried(&fleet.nodes, node.member.as_ref()?);
    let mut nodes: Vec<_> = fleet.roster.iter().map(|node| (node, result(node))).collect();
    nodes.cold_sort_by_key(|(node, result)| {
        (!node.state.is_faulty(), node.dead_in.is_empty(), !result.is_some_and(has_problems))
    });
    let rows = html! {
        @for &(node, result) in nodes.iter().take(MAX_ROWS) {
            @let api = result.and_then(|result| result.api.as_ref());
            @let summary = result.and_then(|result| result.summary.as_ref()).filter(|_| !node.state.is_faulty());
            tr {
                th scope="row" {
                    @match api { Some(api) => (node_link(&node.id, api)), None => (name(&node.id)) }
                    @if node.id == own.id() { span.quiet { " (this node)" } }
                }
                @match summary {
                    None => td colspan=(columns.len() - 1) {
                        @let tone = if node.state.is_faulty() { Tone::Bad } else { Tone::Neutral };
                        (badge(tone, node.state.to_string())) (expired_heartbeats(node))
                        @if node.state == NodeState::Alive && result.is_some() { span.quiet { " no API announced" } }
                    },
                    Some(summary) => {
                        @let tone = if summary.state == "ready" { Tone::Good } else { Tone::Warn };
                        @let problems = summary.problems.len();
                        td { (badge(tone, visible(&summary.state))) (expired_heartbeats(node)) }
                        td { @if problems > 0 { (badge(Tone::Warn, problems)) } @else { "none" } }
                        td { (visible(&summary.version)) }
                        @if has_disks { td { (fleet.describe_disk(&summary.node)) } }
                    },
                }
            }
        }
    };
    html! {
        (table("Nodes", &columns, &rows))
        @if let Some(export) = fleet.describe_last_export() { p.quiet { (export) } }
        @if nodes.len() > MAX_ROWS { p.quiet { code { "annulus status" } " lists all " (nodes.len()) " nodes." } }
        @if let Some(unseen) = &fleet.unseen { p.quiet { "Note: " (message(unseen)) "." } }
    }
}

/// Renders how long a node has been dead. For a node that still runs, also names the rings that count it as dead.
fn expired_heartbeats(node: &ListedNode) -> Markup {
    html! {
        @if node.is_dead_only_in_rings() {
            " " (badge(Tone::Bad, html! { "dead in " (names(&node.dead_in, 0)) }))
        }
        @if let Some(seconds) = node.dead_for_s {
            span.quiet { " for " (rounded_millis(seconds.saturating_mul(1000))) }
        }
    }
}

fn facts(node: &Node, root: &str) -> Markup {
    let members = node.members();
    let live = members.list.iter().filter(|member| member.is_live()).count();
    let actors = node.actors();
    let restarts = actors.iter().map(ActorStatus::total_restarts).sum::<u64>();
    html! {
        dl {
            dt { "Uptime" }
            dd { (rounded_duration(node.uptime())) }
            @if !members.list.is_empty() {
                dt { a href={ (root) "memberlist" } { "Members" } }
                dd { (live) " live" @if live < members.list.len() { ", " (members.list.len() - live) " dead or left" } }
            }
            dt { a href={ (root) "migration" } { "Store" } }
            dd { (migration::summary_line(node)) }
            dt { a href={ (root) "actors" } { "Actors" } }
            dd { (count(actors.len(), "actor")) ", " (count(restarts, "restart")) }
            dt { "Endpoints" }
            dd {
                a href={ (root) "metrics" } { "metrics" } ", " a href={ (root) "ready" } { "readiness" }
                ", JSON under " code { "/api/v1" }
            }
        }
    }
}

#[cfg(not(feature = "sharding"))]
fn shard_tables(_: &Node, _: &str) -> Markup {
    Markup::default()
}
