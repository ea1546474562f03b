//! The actors page: the supervision tree with each actor's state and last failure.

use maud::{Markup, html};

use super::display::{count, name, span, visible};
use super::layout::{csrf_field, may_change, page, see_other};
use crate::http::call::{Call, encode};
use crate::http::error::ApiError;
use crate::http::handlers::actors;
use crate::http::response::Response;
use crate::http::types::ActorStatus;
use crate::node::{ActorState, Death};

pub(in crate::http) async fn list(call: Call) -> Result<Response, ApiError> {
    if !call.wants_page() {
        return actors::list(call).await;
    }
    let all = call.node().actors();
    let drills = call.node().config().http.drills_enabled && may_change(&call);
    let body = html! {
        @if let Some(done) = call.parameter("done") { p.done role="status" { (visible(done)) } }
        p {
            "A node consists of supervised actors. A failed actor restarts with its state while others keep running. "
            "This node has been running for " (span(u64::try_from(call.node().uptime().as_millis()).unwrap_or(u64::MAX))) "."
        }
        div.wide {
            table {
                thead {
                    tr {
                        th scope="col" { "Actor" } th scope="col" { "State" } th scope="col" { "Restarted" }
                        th scope="col" { "Last failure" }
                        @if drills { th scope="col" { "Inject fault" } }
                    }
                }
                tbody { @for actor in &all { (row(&call, actor, drills)) } }
            }
        }
    };
    Ok(page(&call, "actors", "Actors", &body))
}

/// Handles the fault injection form.
pub(in crate::http) async fn drill(call: Call) -> Result<Response, ApiError> {
    let form = call.form()?;
    let (actor, fault) = (form.field("actor").unwrap_or_default(), form.field("fault").unwrap_or_default());
    actors::fail(call.node(), actor, fault)?;
    see_other(&format!("?done={}", encode(&format!("A fault was injected into {actor}."))))
}

fn row(call: &Call, actor: &ActorStatus, drills: bool) -> Markup {
    html! {
        tr {
            th scope="row" { (name(&actor.name)) }
            td {
                @match actor.state {
                    ActorState::Running => "running",
                    ActorState::Stopped => "stopped",
                    ActorState::Restarting => strong.bad { "▲ waiting to restart" },
                    ActorState::Escalated => strong.bad { "▲ failed too often; escalated to its parent" },
                    ActorState::Failed => strong.bad { "▲ failed permanently" },
                }
            }
            td {
                @match usize::try_from(actor.total_restarts()).unwrap_or(usize::MAX) {
                    0 => "never",
                    restarts => { (count(restarts, "time")) },
                }
            }
            td {
                @if let (Some(death), Some(ago)) = (&actor.last_death, actor.last_death_ms_ago) {
                    (span(ago)) " ago: "
                    @match death {
                        Death::Panic(message) => code { (visible(message)) },
                        Death::Stop => "it stopped itself",
                        Death::Sibling => "restarted with a failed sibling",
                    }
                }
            }
            @if drills {
                td {
                    form.inline method="post" {
                        (csrf_field(call))
                        input type="hidden" name="actor" value=(actor.name);
                        button name="fault" value="panic" { "panic" } " " button name="fault" value="stop" { "stop" }
                    }
                }
            }
        }
    }
}
