//! The form for forgetting instances. It shows how many keys would move, and requires a typed confirmation.

use std::time::Duration;

use annulus_core::plural::counted;
use annulus_core::ring::{Plan, PlannedChange};
use annulus_core::wording::and_more;
use maud::{Markup, html};

use crate::http::call::{Call, Form, encode};
use crate::http::error::ApiError;
use crate::http::handlers::rings::tombstone_warning;
use crate::http::pages::display::{count, name, percent, visible};
use crate::http::pages::layout::{csrf_field, may_change, see_other};
use crate::http::response::Response;
use crate::http::types::RingStatus;
use crate::node::RingHandle;

/// Maximum number of instances listed in the confirmation.
const MAX_LISTED: usize = 20;

/// Renders the confirmation form, if the query selects instances to forget.
pub(crate) async fn confirmation(call: &Call, ring: &RingHandle, status: &RingStatus) -> Result<Markup, ApiError> {
    let unhealthy = call.flag("forget_unhealthy")?;
    let ids = match call.parameter("forget") {
        _ if !may_change(call) => return Ok(html! {}),
        Some(id) if status.instances.iter().any(|one| one.id == id) => vec![id.to_owned()],
        Some(id) => return Ok(html! { p.done role="status" { (name(id)) " is not in the ring." } }),
        None if unhealthy => self::unhealthy(status),
        None => return Ok(html! {}),
    };
    let living = status.instances.iter().any(|one| one.healthy && ids.contains(&one.id));
    let moved = plan(call, ring, &ids).await?;
    let number = ids.len().to_string();
    Ok(html! {
        section.question aria-labelledby="forget" {
            h2 id="forget" { "Forget " (count(ids.len(), "instance")) "?" }
            p {
                @for (number, id) in ids.iter().take(MAX_LISTED).enumerate() {
                    @if number > 0 { ", " } strong { (name(id)) }
                }
                (and_more(ids.len().saturating_sub(MAX_LISTED)))
            }
            p {
                strong { (percent(moved.share_of_primaries)) } " of all keys will get a new primary owner, and "
                strong { (percent(moved.share_to_copy)) } " of the replicas will move, in "
                (count(moved.ranges, "range")) "."
            }
            @if unhealthy && status.is_mostly_dead() {
                p { strong.bad { "▲ " } "Most instances look unhealthy, so this node itself may be cut off." }
            }
            @if living { p { strong.bad { "▲ " } "A live instance registers again with its next heartbeat." } }
            @if let Some(warning) = tombstone_warning(call.node()) { p { strong.bad { "▲ Warning: " } (warning) "." } }
            form method="post" action="?" {
                (csrf_field(call))
                @if unhealthy { input type="hidden" name="forget_unhealthy" value=(number); }
                @else { input type="hidden" name="forget" value=(ids.join("")); }
                input type="hidden" name="number" value=(number);
                label { "Type " strong { (number) } " to forget " (if ids.len() == 1 { "it" } else { "them" }) ": "
                    input name="typed" required pattern=(number) autocomplete="off" inputmode="numeric" size="4"
                    autofocus;
                } " "
                button.danger { "Forget" } " " a href="?" { "Cancel" }
            }
        }
    })
}

fn unhealthy(status: &RingStatus) -> Vec<String> {
    status.instances.iter().filter(|one| !one.healthy).map(|one| one.id.clone()).collect()
}

/// Computes the effect of removing the instances. Runs on a blocking thread, because it is slow for a large ring.
async fn plan(call: &Call, ring: &RingHandle, ids: &[String]) -> Result<Plan, ApiError> {
    let snapshot = ring.snapshot();
    let ids = ids.to_vec();
    let planned = call.node().env().spawn_blocking(move || {
        let changes: Vec<_> = ids.into_iter().map(|id| PlannedChange::Remove { id }).collect();
        Plan::of(snapshot.desc(), snapshot.options(), &changes)
    });
    let planned = planned.await.map_err(|error| ApiError::internal(error.to_string()))?;
    planned.map_err(|error| ApiError::conflict(error.to_string()))
}

/// Forgets the instances selected by the form. The page's form includes a typed confirmation, which scripts may omit.
pub(crate) async fn submit(form: &Form, ring: &RingHandle) -> Result<Response, ApiError> {
    if let Some(number) = form.field("number")
        && form.field("typed").map(str::trim) != Some(number)
    {
        return Err(ApiError::bad_request(format!("nothing was forgotten: type {number} to confirm")));
    }
    let ids = match (form.field("forget"), form.field("forget_unhealthy")) {
        (Some(id), None) => vec![id.to_owned()],
        (None, Some(number)) => {
            let ids = unhealthy(&ring.status());
            if ids.len().to_string() != number {
                let message = format!(
                    "nothing was forgotten: {} unhealthy now, not {number}; reload the page",
                    counted(ids.len(), "instance is", "instances are")
                );
                return Err(ApiError::conflict(message));
            }
            ids
        }
        _ => return Err(ApiError::bad_request("the form does not select an instance; send forget=ID")),
    };
    let mut forgotten = Vec::new();
    for id in &ids {
        // Forget them one at a time, because each is a write that must propagate.
        let done = tokio::time::timeout(Duration::from_secs(30), ring.forget(id)).await;
        if done.map_err(|_| ApiError::unavailable(format!("{id} could not be forgotten in time")))?? {
            forgotten.push(visible(id));
        }
    }
    let said = match forgotten.as_slice() {
        [] => "Nothing was forgotten: the selected instances were already gone.".to_owned(),
        [one] => format!("{one} was forgotten."),
        more => format!("{} instances were forgotten.", more.len()),
    };
    see_other(&format!("?done={}", encode(&said)))
}
