//! The page that lists this node's rings.

use maud::{Markup, html};

use super::display::{name, percent, visible};
use super::layout;
use super::parts::{self, Tone, badge, card};
use crate::http::call::{Call, encode_segment};
use crate::http::error::ApiError;
use crate::http::handlers::rings;
use crate::http::response::Response;
use crate::node::RingHandle;

pub(in crate::http) async fn list(call: Call) -> Result<Response, ApiError> {
    if !call.wants_page() {
        return rings::list(call).await;
    }
    let handles = call.node().rings();
    let partitions = call.node().partition_rings();
    let body = html! {
        @if handles.is_empty() {
            p.notice { "This node has no rings. Add them under " code { "rings" } " in its configuration." }
        } @else { (card("rings", "Instance rings", &table(&handles, call.root()))) }
        @if !partitions.is_empty() { (super::partitions::rings(&partitions, call.root())) }
    };
    Ok(layout::page(&call, "ring", "Rings", &body))
}

/// Renders a table with one row per ring.
pub(super) fn table(handles: &[RingHandle], root: &str) -> Markup {
    let rows = html! {
        @for ring in handles {
            @let verdict = ring.verdict();
            @let (tone, label) = Tone::of_verdict(verdict.health, verdict.starting);
            tr {
                th scope="row" { (parts::link_to(root, "ring", encode_segment(ring.name()), name(ring.name()))) }
                td { (badge(tone, label)) }
                td {
                    (verdict.instances - verdict.dead_instances) " live"
                    @if verdict.dead_instances > 0 { ", " strong.bad { (verdict.dead_instances) " dead" } }
                }
                td { (lost_share(verdict.unwritable)) }
                td { (lost_share(verdict.unreadable)) }
                @match (ring.own(), ring.not_ready()) {
                    (None, _) => td { "not joined" },
                    (Some(_), Some(reason)) => td.text { strong.bad { "▲ " (visible(&reason.to_string())) } },
                    (Some(own), None) => td { (own.state) ", ready" },
                }
            }
        }
    };
    parts::table("Rings", &["Ring", "Health", "Instances", "Unwritable keys", "Unreadable keys", "This node"], &rows)
}

/// Renders a share of the key space that is unavailable.
pub(super) fn lost_share(share: f64) -> Markup {
    html! { @if share > 0.0 { strong.bad { (percent(share)) } } @else { (percent(share)) } }
}
