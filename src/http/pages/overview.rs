//! The overview page: the verdict, recent changes, the next command, and then the details.

mod changes;

use maud::{Markup, html};

use super::display::{count, name, rounded_duration, rounded_millis, visible};
use super::layout::page_with_verdict;
use super::parts::{self, Tone, badge, card, message, names, node_link, snippet, table};
use super::{migration, partitions, rings, shards};
use crate::http::call::{Call, encode};
use crate::http::error::ApiError;
use crate::http::handlers::members::membership;
use crate::http::response::Response;
use crate::http::types::{Fleet, FleetNode, MemberState};
use crate::node::{ActorStatus, Node, Severity, Verdict};

pub(in crate::http) async fn show(call: Call) -> Result<Response, ApiError> {
    let (node, root) = (call.node(), call.root.as_str());
    let fleet = call.fleet.query_or_cached(node).await;
    let (verdict, partitioned) = (call.fleet.verdict(node, &fleet), node.partition_rings());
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
            (changes::card(node))
            div {
                (next_command(&verdict, troubled.is_empty() && fleet.wrong.is_empty()))
                (problems(node, root))
                @for notice in &verdict.notices { p.notice { strong { "Notice: " } (message(&notice.text)) } }
            }
        }
        @if !node.rings().is_empty() { (card("rings", "Rings", &rings::table(&node.rings(), root))) }
        @if !partitioned.is_empty() { (partitions::rings(&partitioned, root)) }
        (shards::summary(node, root))
        div.split {
            (card("nodes", "Nodes", &nodes(node, &fleet)))
            (card("this-node", "This node", &facts(node, root)))
        }
    };
    Ok(page_with_verdict(&call, "", "Overview", &verdict, &body))
}

fn has_problems(node: &FleetNode) -> bool {
    node.summary.as_ref().is_some_and(|summary| !summary.problems.is_empty())
}

/// Returns the nodes that report a problem which this node does not have.
fn other_nodes_with_problems<'a>(node: &Node, fleet: &'a Fleet) -> Vec<&'a str> {
    let own = node.problems();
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
fn problems(node: &Node, root: &str) -> Markup {
    let mut problems = node.problems();
    problems.sort_by_key(|problem| problem.severity != Severity::NotReady);
    let reasons = node.ready().err().unwrap_or_default();
    if problems.is_empty() && reasons.is_empty() {
        return html! {};
    }
    let list = html! {
        ul.rows {
            @for reason in &reasons { li { (badge(Tone::Bad, "not ready")) p { (message(&reason.to_string())) } } }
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
    let mut nodes: Vec<_> = fleet.nodes.iter().collect();
    nodes.sort_by_key(|node| (node.error.is_none(), !has_problems(node)));
    // `fleet` contains only the members that may be alive, so take the dead ones from the member list.
    let members = membership(own).members;
    let is_listed = |name: &str| fleet.nodes.iter().any(|node| node.name == name);
    let dead = members.iter().filter(|member| member.state == MemberState::Dead && !is_listed(&member.name));
    let rows = html! {
        @for member in dead {
            tr {
                th scope="row" { (name(&member.name)) }
                td colspan="3" {
                    (badge(Tone::Bad, "dead")) span.quiet { " for " (rounded_millis(member.since_ms)) }
                }
            }
        }
        @for node in nodes {
            tr {
                th scope="row" {
                    @match &node.api { Some(api) => (node_link(&node.name, api)), None => (name(&node.name)) }
                    @if node.name == own.id() { span.quiet { " (this node)" } }
                }
                @match &node.summary {
                    None => td colspan="3" {
                        @if node.api.is_some() { (badge(Tone::Bad, "no response")) }
                        @else { span.quiet { "unknown: no API announced" } }
                    },
                    Some(summary) => {
                        @let tone = if summary.state == "ready" { Tone::Good } else { Tone::Warn };
                        td { (badge(tone, visible(&summary.state))) }
                        td { @if has_problems(node) { (badge(Tone::Warn, summary.problems.len())) } @else { "none" } }
                        td { (visible(&summary.version)) }
                    },
                }
            }
        }
    };
    html! {
        (table("Nodes", &["Node", "State", "Problems", "Version"], &rows))
        @if let Some(unseen) = &fleet.unseen { p.quiet { "Note: " (message(unseen)) "." } }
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
