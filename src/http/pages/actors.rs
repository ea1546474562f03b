//! The actors page: the supervision tree with each actor's state and last failure.

use maud::{Markup, html};

use super::display::{count, name, rounded_duration, rounded_millis, visible};
use super::forms::{refusal, respond};
use super::layout::{csrf_field, is_admin, page};
use super::parts::{Tone, badge, form_result, table};
use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::handlers::actors;
use crate::http::response::Response;
use crate::http::types::ActorStatus;
use crate::node::{ActorState, Death};

pub(in crate::http) async fn list(call: Call) -> Result<Response, ApiError> {
    if !call.wants_page() {
        return actors::list(call).await;
    }
    let all = actors::statuses(&call);
    let drills = call.node().config().http.drills_enabled && is_admin(&call);
    let mut columns = vec!["Actor", "State", "Restarted", "Last failure"];
    columns.extend(drills.then_some("Inject fault"));
    let rows = html! { @for actor in &all { (row(&call, actor, drills)) } };
    let body = html! {
        (form_result(&call))
        (refusal(&call))
        p.lead {
            "A node consists of supervised actors. A failed actor restarts with its state while others keep running. "
            "This node has been running for "
            (rounded_duration(call.node().uptime())) "."
        }
        section.card { (table("Actors", &columns, &rows)) }
    };
    Ok(page(&call, "actors", "Actors", &body))
}

/// Handles the fault injection form.
pub(in crate::http) async fn drill(call: Call) -> Result<Response, ApiError> {
    let form = call.form()?;
    let actor = form.field("actor").unwrap_or_default();
    let fault = form.field("fault").unwrap_or_default();
    let outcome = actors::fail(call.node(), actor, fault).map(|_| format!("A fault was injected into {actor}."));
    respond(call, outcome, list).await
}

fn row(call: &Call, actor: &ActorStatus, drills: bool) -> Markup {
    html! {
        tr {
            th scope="row" { (name(&actor.name)) }
            td {
                @match actor.state {
                    ActorState::Running => { (badge(Tone::Good, "running")) },
                    ActorState::Stopped => { (badge(Tone::Neutral, "stopped")) },
                    ActorState::Restarting => { (badge(Tone::Warn, "waiting to restart")) },
                    ActorState::Escalated => {
                        (badge(Tone::Bad, "failed too often")) small { "escalated to its parent" }
                    },
                    ActorState::Failed => { (badge(Tone::Bad, "failed permanently")) },
                }
            }
            td {
                @match actor.total_restarts() {
                    0 => "never",
                    restarts => { (count(restarts, "time")) },
                }
            }
            td.text[actor.last_death.is_some()] {
                @if let (Some(death), Some(ago)) = (&actor.last_death, actor.last_death_ms_ago) {
                    (rounded_millis(ago)) " ago: "
                    @match death {
                        Death::Panic(message) => code { (visible(message)) },
                        Death::Stop => "it stopped itself",
                        Death::Sibling => "restarted with a failed sibling",
                    }
                } @else { span.quiet { "none" } }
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
