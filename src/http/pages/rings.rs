//! The page that lists this node's rings.

use maud::{Markup, html};

use super::display::{count, name, visible};
use super::layout;
use crate::http::call::{Call, encode};
use crate::http::error::ApiError;
use crate::http::handlers::rings;
use crate::http::response::Response;
use crate::node::RingHandle;

pub(in crate::http) async fn list(call: Call) -> Result<Response, ApiError> {
    if !call.wants_page() {
        return rings::list(call).await;
    }
    let (handles, partitions) = (call.node().rings(), call.node().partition_rings());
    let body = html! {
        @if handles.is_empty() { p { "This node has no rings. Add them under " code { "rings" } " in its configuration." } }
        @else { (table(&handles, &call.root)) }
        @if !partitions.is_empty() { (super::partitions::rings(&partitions, &call.root)) }
    };
    Ok(layout::page(&call, "ring", "Rings", &body))
}

/// Renders a table with one row per ring.
pub(super) fn table(handles: &[RingHandle], root: &str) -> Markup {
    html! {
        table {
            thead {
                tr {
                    @for title in ["Ring", "Instances", "Unhealthy", "This node"] { th scope="col" { (title) } }
                }
            }
            tbody {
                @for ring in handles {
                    @let snapshot = ring.snapshot();
                    @let all = snapshot.instances().len();
                    @let unhealthy = all - snapshot.heartbeats().filter(|(_, heartbeat)| heartbeat.fresh).count();
                    tr {
                        th scope="row" { a href={ (root) "ring/" (encode(ring.name())) } { (name(ring.name())) } }
                        td { (count(all, "instance")) }
                        td { @if unhealthy > 0 { strong.bad { "▲ " (unhealthy) } } @else { "none" } }
                        td {
                            @match (ring.own(), ring.not_ready()) {
                                (None, _) => "not joined",
                                (Some(_), Some(reason)) => strong.bad { "▲ " (visible(&reason.to_string())) },
                                (Some(own), None) => { (own.state) ", ready" }
                            }
                        }
                    }
                }
            }
        }
    }
}
