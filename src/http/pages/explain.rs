//! The pages that explain problem codes and alerts. They show the same text as `annulus explain`.

use maud::{Markup, html};

use super::display::name;
use super::layout::page;
use super::parts::message;
use crate::http::call::{Call, encode};
use crate::http::error::ApiError;
use crate::http::handlers::explain;
use crate::http::response::Response;
use crate::http::types::Explanation;

pub(in crate::http) async fn list(call: Call) -> Result<Response, ApiError> {
    if !call.wants_page() {
        return explain::list(call).await;
    }
    let all = Explanation::all();
    let sections = [
        ("Problem codes", &all.problems),
        ("Notices", &all.notices),
        ("Alerts", &all.alerts),
        ("Migration gates", &all.gates),
    ];
    let body = html! {
        p.lead { "Each entry explains a fault and its remedy. " code { "annulus explain" } " prints the same texts." }
        @for (title, entries) in sections {
            section.card.prose {
                h2 { (title) }
                ul {
                    @for entry in entries {
                        li id=(entry.code.to_lowercase()) {
                            a href=(link(&call, &entry.code)) { code { (entry.code) } } ": "
                            (inline(&call, entry.summary()))
                        }
                    }
                }
            }
        }
    };
    Ok(page(&call, "explain", "Problem codes and alerts", &body))
}

pub(in crate::http) async fn show(call: Call) -> Result<Response, ApiError> {
    if !call.wants_page() {
        return explain::show(call).await;
    }
    let entry = explain::find(call.node(), call.name("code"))?;
    let problems = call.disclosure().problems(call.node().problems());
    let active: Vec<_> = problems.into_iter().filter(|problem| problem.code == entry.code).collect();
    let body = html! {
        p.lead.prose { (inline(&call, &entry.explanation)) }
        @if let Some(condition) = &entry.not_ready {
            p.prose { "Makes the node not ready: " (inline(&call, condition)) "." }
        }
        @if !active.is_empty() {
            section.card {
                h2 { "Active on this node" }
                @for problem in &active {
                    p.prose {
                        @if !problem.subject.is_empty() { strong { (name(&problem.subject)) } ": " }
                        (message(&problem.text))
                    }
                }
            }
        }
        section.card { h2 { "Remedy" } (blocks(&call, &entry.remedy)) }
        p {
            @if let Some(alert) = &entry.alert { a href=(link(&call, alert)) { "Runbook of " (alert) } " · " }
            a href={ (call.root()) "explain" } { "All problem codes and alerts" }
        }
    };
    Ok(page(&call, "explain", &entry.code, &body))
}

fn link(call: &Call, code: &str) -> String {
    format!("{}explain/{}", call.root(), encode(code))
}

/// Renders paragraphs and examples.
fn blocks(call: &Call, text: &str) -> Markup {
    html! {
        @for (index, part) in text.split("```").enumerate() {
            @if index % 2 == 1 {
                pre tabindex="0" { (part.trim_matches('\n')) }
            } @else {
                @for line in part.lines().filter(|line| !line.is_empty()) { p.prose { (inline(call, line)) } }
            }
        }
    }
}

/// Renders one paragraph. A reference to another explanation becomes a link.
fn inline(call: &Call, text: &str) -> Markup {
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 0 {
                (part)
            } @else if let Some(other) = part.strip_prefix("annulus explain ") {
                a href=(link(call, other)) { code { (part) } }
            } @else {
                code { (part) }
            }
        }
    }
}
