//! The partition ring page: partition states and owners, with forms to change states and forget owners.

use std::collections::BTreeMap;

use annulus_core::ring::partition::{OwnerHealth, PartitionState};
use maud::{Markup, html};

use super::display::{count, name, percent, rounded_millis, visible};
use super::forms::{refusal, respond};
use super::layout::{csrf_field, may_change, page};
use super::parts::{self, Tone, badge, card, form_result};
use crate::http::call::{Call, Form, encode_segment};
use crate::http::error::ApiError;
use crate::http::handlers::partitions::{self, check_state, ring, wait_until_visible};
use crate::http::response::Response;
use crate::http::types::{ChangePartition, PartitionRingStatus, PartitionStatus};
use crate::node::PartitionRingHandle;

pub(in crate::http) async fn show(call: Call) -> Result<Response, ApiError> {
    if !call.wants_page() {
        return partitions::show(call).await;
    }
    call.allow_only(&["done"])?;
    let ring = ring(call.node(), call.name("name"))?;
    let status = ring.status();
    let health = ring.owner_health();
    let body = html! {
        p.lead {
            "Each key belongs to a partition, and each partition is owned by instances. Writes go to ACTIVE "
            "partitions. Reads also use INACTIVE partitions."
        }
        (form_result(&call))
        (refusal(&call))
        @for (owner, partition) in &status.owners_of_missing {
            div.alert {
                "▲ " (name(owner)) " owns partition " (partition) ", which does not exist. "
                (forget_form(&call, owner, health.get(owner) != Some(&OwnerHealth::Healthy)))
            }
        }
        @if !status.partitions.iter().any(|one| one.state == PartitionState::Active) {
            p.alert { strong { "▲ No partition is ACTIVE, so no key can be written." } }
        }
        @if status.partitions.is_empty() { p.notice { "There are no partitions yet." } }
        @else { (card("partitions", "Partitions", &table(&call, &status, &health))) }
    };
    Ok(page(&call, "ring", &format!("Partition ring {}", visible(&status.name)), &body))
}

/// Handles the page's forms. The forms that change a partition use the same field names as dskit's page.
pub(in crate::http) async fn submit(call: Call) -> Result<Response, ApiError> {
    let outcome = change(&call).await;
    respond(call, outcome, show).await
}

async fn change(call: &Call) -> Result<String, ApiError> {
    let form = call.form()?;
    let ring = ring(call.node(), call.name("name"))?;
    if let Some(id) = form.field("forget") {
        if form.field("if_unhealthy") == Some("true") {
            partitions::check_unhealthy(&ring, id)?;
        }
        let was_found = partitions::forget_owner(&ring, id).await?;
        return Ok(format!("{} {}.", visible(id), if was_found { "was forgotten" } else { "is no longer an owner" }));
    }
    let number = form.field("partition_id").unwrap_or_default();
    let partition: i32 = number
        .parse()
        .map_err(|_| ApiError::bad_request(format!("partition_id={number:?} is not a partition number")))?;
    let done = match form.field("action") {
        Some("change_state") => change_state(&ring, partition, &form).await?,
        Some("change_state_and_lock") => {
            let done = change_state(&ring, partition, &form).await?;
            ring.lock_state(partition, true).await?;
            format!("{done} Its state is locked.")
        }
        Some("state_change_lock") => {
            let locked = form.field("locked") == Some("true");
            check_state(&ring, partition, form.field("if_state"), None)?;
            ring.lock_state(partition, locked).await?;
            let change = ChangePartition { state_change_locked: Some(locked), ..ChangePartition::default() };
            wait_until_visible(&ring, partition, &change).await;
            format!("The state of partition {partition} is {}.", if locked { "locked" } else { "not locked" })
        }
        _ => {
            let actions = "action must be change_state, change_state_and_lock or state_change_lock";
            return Err(ApiError::bad_request(actions));
        }
    };
    Ok(done)
}

/// Changes a partition's state. The form may also use dskit's naming, such as `PartitionActive`.
async fn change_state(ring: &PartitionRingHandle, partition: i32, form: &Form) -> Result<String, ApiError> {
    let state = form.field("partition_state").unwrap_or_default();
    let state: PartitionState = state
        .strip_prefix("Partition")
        .unwrap_or(state)
        .parse()
        .map_err(|error| ApiError::bad_request(format!("partition_state: {error}")))?;
    check_state(ring, partition, form.field("if_state"), Some(state))?;
    ring.change_state(partition, state).await?;
    wait_until_visible(ring, partition, &ChangePartition { state: Some(state), ..ChangePartition::default() }).await;
    Ok(format!("Partition {partition} is {state}."))
}

fn table(call: &Call, status: &PartitionRingStatus, health: &BTreeMap<String, OwnerHealth>) -> Markup {
    let changes = may_change(call);
    let now = call.node().env().now().unix_secs();
    let mut columns = vec!["Partition", "State", "Owners", "Time in state", "Tokens", "Keys"];
    columns.extend(changes.then_some("Change"));
    let rows = html! {
        @for one in &status.partitions {
            tr {
                th scope="row" {
                    (one.partition) @if status.own.contains(&one.partition) { span.quiet { " (this node)" } }
                }
                @let tone = if one.state == PartitionState::Active { Tone::Good } else { Tone::Neutral };
                td { (badge(tone, one.state.to_string())) @if one.state_change_locked { " locked" } }
                td {
                    @if one.owners.is_empty() { (badge(Tone::Bad, "no owners")) }
                    @for id in &one.owners { (owner(call, id, health.get(id).copied())) }
                }
                @let age = u64::try_from(now.saturating_sub(one.state_timestamp)).unwrap_or(0);
                td { (rounded_millis(age.saturating_mul(1000))) }
                td { (one.tokens) }
                td { (percent(one.ownership)) }
                @if changes { td { (forms(call, one)) } }
            }
        }
    };
    parts::table("Partitions", &columns, &rows)
}

fn owner(call: &Call, id: &str, health: Option<OwnerHealth>) -> Markup {
    html! {
        div {
            (name(id))
            @match health.unwrap_or(OwnerHealth::Unknown) {
                OwnerHealth::Healthy => { ", healthy" }
                down if down.is_down() => { " " (badge(Tone::Bad, down.to_string())) " " (forget_form(call, id, true)) }
                _ => { ", health unknown " (forget_form(call, id, true)) }
            }
        }
    }
}

fn forget_form(call: &Call, id: &str, is_unhealthy: bool) -> Markup {
    html! {
        @if may_change(call) {
            form.inline method="post" {
                (csrf_field(call))
                input type="hidden" name="if_unhealthy" value=(is_unhealthy);
                button name="forget" value=(id) { "forget " (name(id)) }
            }
        }
    }
}

fn forms(call: &Call, one: &PartitionStatus) -> Markup {
    let next = match one.state {
        PartitionState::Active => Some(PartitionState::Inactive),
        PartitionState::Pending | PartitionState::Inactive => Some(PartitionState::Active),
        _ => None,
    };
    html! {
        form.inline method="post" {
            (csrf_field(call))
            input type="hidden" name="partition_id" value=(one.partition);
            input type="hidden" name="if_state" value=(one.state);
            @if let Some(next) = next.filter(|_| !one.state_change_locked) {
                input type="hidden" name="partition_state" value=(next);
                button name="action" value="change_state" { "make " (next) } " "
            }
            input type="hidden" name="locked" value=(!one.state_change_locked);
            button name="action" value="state_change_lock" { @if one.state_change_locked { "unlock" } @else { "lock" } }
        }
    }
}

/// Returns the number of partitions that have no running owner.
fn unserved(status: &PartitionRingStatus, health: &BTreeMap<String, OwnerHealth>) -> usize {
    let is_down = |id: &String| health.get(id).is_some_and(|health| health.is_down());
    status.partitions.iter().filter(|one| one.owners.iter().all(is_down)).count()
}

/// Renders a table with one row per partition ring.
pub(super) fn rings(handles: &[PartitionRingHandle], root: &str) -> Markup {
    let rows = html! {
        @for ring in handles {
            @let status = ring.status();
            @let alone = unserved(&status, &ring.owner_health());
            tr {
                th scope="row" {
                    (parts::link_to(root, "partition-ring", encode_segment(ring.name()), name(ring.name())))
                }
                td { (count(status.partitions.len(), "partition")) }
                td { @if alone > 0 { (badge(Tone::Bad, alone)) } @else { "none" } }
                td.text {
                    @if status.own.is_empty() { "not an owner" } @else {
                        "owns " @for (place, own) in status.own.iter().enumerate() { @if place > 0 { ", " } (own) }
                    }
                }
            }
        }
    };
    let columns = ["Partition ring", "Partitions", "Without a live owner", "This node"];
    card("partition-rings", "Partition rings", &parts::table("Partition rings", &columns, &rows))
}
