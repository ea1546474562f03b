//! The overview page, with problems at the top.

use maud::{Markup, html};

use super::display::{count, name, span, visible};
use super::layout::page;
use super::{migration, partitions, rings};
use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::Response;
use crate::http::types::Fleet;
use crate::node::{Node, Severity};

pub(in crate::http) async fn show(call: Call) -> Result<Response, ApiError> {
    let (node, root) = (call.node(), call.root.as_str());
    let (handles, partitioned) = (node.rings(), node.partition_rings());
    let body = html! {
        (problems(node))
        @if !handles.is_empty() { h2 { "Rings" } (rings::table(&handles, root)) }
        @if !partitioned.is_empty() { (partitions::rings(&partitioned, root)) }
        h2 { "Fleet" }
        (nodes(&*call.fleet.query_or_cached(node).await))
        dl {
            @let members = node.members();
            @let live = members.list.iter().filter(|member| member.is_live()).count();
            @if !members.list.is_empty() {
                dt { a href={ (root) "memberlist" } { "Members" } }
                dd { (count(live, "live member")) @if live < members.list.len() { ", " (members.list.len() - live) " gone" } }
            }
            dt { a href={ (root) "migration" } { "Store" } }
            dd { (migration::summary_line(node)) }
            dt { a href={ (root) "actors" } { "Actors" } }
            @let actors = node.actors();
            @let restarts = actors.iter().map(crate::node::ActorStatus::total_restarts).sum::<u64>();
            dd { (actors.len()) ", restarted " (count(usize::try_from(restarts).unwrap_or(usize::MAX), "time")) }
            dt { "Endpoints" }
            dd {
                a href={ (root) "metrics" } { "metrics" } ", " a href={ (root) "ready" } { "readiness" }
                ", JSON under " code { "/api/v1" }
            }
        }
    };
    Ok(page(&call, "", "Overview", &body))
}

/// Renders the table of nodes, with a link to each.
fn nodes(fleet: &Fleet) -> Markup {
    html! {
        @for wrong in &fleet.wrong { p { strong.bad { "▲ " } (visible(wrong)) } }
        @if let Some(unseen) = &fleet.unseen { p { (visible(unseen)) "." } }
        @if fleet.nodes.len() > 1 {
            table {
                thead { tr { @for title in ["Node", "State", "Problems", "Version"] { th scope="col" { (title) } } } }
                tbody {
                    @for node in &fleet.nodes {
                        tr {
                            th scope="row" {
                                @match &node.api {
                                    Some(api) => a href={ (api.trim_end_matches('/')) "/" } rel="noreferrer" { (name(&node.name)) },
                                    None => { (name(&node.name)) },
                                }
                            }
                            @match &node.summary {
                                None => td colspan="3" {
                                    @if node.api.is_some() { "no response" } @else { "no API announced" }
                                },
                                Some(said) => {
                                    td { @if said.state == "ready" { "ready" } @else { strong.bad { "▲ " (said.state) } } }
                                    td { @if said.problems.is_empty() { "none" } @else { strong.bad { "▲ " (said.problems.len()) } } }
                                    td { (said.version) }
                                },
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Renders the current problems, most severe first.
fn problems(node: &Node) -> Markup {
    let mut problems = node.problems();
    problems.sort_by_key(|problem| problem.severity != Severity::NotReady);
    let reasons = node.ready().err().unwrap_or_default();
    html! {
        @if problems.is_empty() && reasons.is_empty() { p.fine { "✓ This node reports no problems." } }
        @else {
            section.problems aria-labelledby="problems" {
                h2 id="problems" { "▲ Problems" }
                ul {
                    @for reason in &reasons { li { strong { "Not ready: " } (visible(&reason.to_string())) } }
                    @for problem in &problems {
                        li {
                            strong { a href=(problem.url()) rel="noreferrer" { (problem.code.replace('_', " ")) } }
                            @if !problem.subject.is_empty() { " (" (name(&problem.subject)) ")" }
                            ", for " (span(problem.for_ms)) ": " (visible(&problem.text))
                        }
                    }
                }
            }
        }
    }
}
