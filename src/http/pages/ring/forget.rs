//! The form for forgetting instances. It shows how many keys would move, and requires a typed confirmation.

use std::collections::BTreeSet;
use std::time::Duration;

use annulus_core::ring::{Plan, PlannedChange};
use annulus_core::wording::{and_more, list};
use maud::{Markup, html};

use crate::http::call::{Call, Form, decode, encode};
use crate::http::error::ApiError;
use crate::http::handlers::rings::{check_unhealthy, tombstone_warning};
use crate::http::pages::display::{count, name, percent, visible};
use crate::http::pages::layout::{csrf_field, may_change};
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
    if ids.is_empty() {
        return Ok(html! { p.done role="status" { "No instance is unhealthy." } });
    }
    let unhealthy = unhealthy && call.parameter("forget").is_none();
    // A refusal shows this question again, so the form is sent to the address that selects it.
    let action = if unhealthy { "?forget_unhealthy".to_owned() } else { format!("?forget={}", encode(&ids.join(""))) };
    let shown = status.instances.iter().filter(|one| !one.healthy && ids.contains(&one.id));
    let shown = shown.map(|one| encode(&one.id)).collect::<Vec<_>>().join(",");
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
            form id="forget-form" method="post" action=(action) data-refused[call.refusal().is_some()] {
                (csrf_field(call))
                @if unhealthy { input type="hidden" name="forget_unhealthy" value=(number); }
                @else { input type="hidden" name="forget" value=(ids.join("")); }
                input type="hidden" name="unhealthy" value=(shown);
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
///
/// The field `unhealthy` lists the selected instances that the page showed as unhealthy.
pub(crate) async fn submit(form: &Form, ring: &RingHandle) -> Result<String, ApiError> {
    if let Some(number) = form.field("number")
        && form.field("typed").map(str::trim) != Some(number)
    {
        return Err(ApiError::bad_request(format!("nothing was forgotten: type {number} to confirm")));
    }
    let shown = form.field("unhealthy").unwrap_or_default().split(',').filter(|id| !id.is_empty());
    let mut unhealthy = BTreeSet::new();
    for id in shown {
        unhealthy.insert(decode(id)?);
    }
    let ids = match (form.field("forget"), form.field("forget_unhealthy")) {
        (Some(id), None) => vec![id.to_owned()],
        (None, Some(_)) if !unhealthy.is_empty() => {
            check_unchanged(&ring.status(), &unhealthy)?;
            unhealthy.iter().cloned().collect()
        }
        _ => return Err(ApiError::bad_request("the form does not select an instance; send forget=ID")),
    };

    let mut forgotten = Vec::new();
    for id in &ids {
        // Forget them one at a time, because each is a write that must propagate.
        match forget(ring, id, unhealthy.contains(id)).await {
            Ok(was_found) => forgotten.extend(was_found.then(|| visible(id))),
            Err(error) if forgotten.is_empty() => return Err(error),
            Err(error) => {
                let message = format!("{}. Already forgotten: {}", error.message, list(&forgotten, MAX_LISTED));
                return Err(ApiError::new(error.status, message));
            }
        }
    }
    Ok(match (forgotten.as_slice(), ids.as_slice()) {
        ([], [one]) => format!("{} is no longer in the ring.", visible(one)),
        ([], _) => "The instances are no longer in the ring.".to_owned(),
        ([one], _) => format!("{one} was forgotten."),
        (more, _) => format!("{} instances were forgotten.", more.len()),
    })
}

/// Fails if an instance has recovered or has become unhealthy since the page listed the unhealthy ones.
fn check_unchanged(status: &RingStatus, unhealthy: &BTreeSet<String>) -> Result<(), ApiError> {
    let changed = status.instances.iter().filter(|one| one.healthy == unhealthy.contains(&one.id));
    let changes: Vec<String> =
        changed.map(|one| format!("{} is {} now", one.id, if one.healthy { "healthy" } else { "unhealthy" })).collect();
    if changes.is_empty() {
        return Ok(());
    }
    let changes = list(&changes, MAX_LISTED);
    Err(ApiError::conflict(format!("nothing was forgotten: {changes}. Check the instances, then confirm again")))
}

async fn forget(ring: &RingHandle, id: &str, if_unhealthy: bool) -> Result<bool, ApiError> {
    if if_unhealthy {
        check_unhealthy(ring, id)?;
    }
    let done = tokio::time::timeout(Duration::from_secs(30), ring.forget(id)).await;
    Ok(done.map_err(|_| ApiError::unavailable(format!("the instance {id} could not be forgotten in time")))??)
}
