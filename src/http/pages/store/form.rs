//! The form that changes one entry of a map.

use ::http::StatusCode;
use annulus_core::kv::{CasOutcome, StoreKind, json};
use maud::{Markup, html};
use serde_json::Value as Json;

use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::handlers::json_form::JsonForm;
use crate::http::handlers::kv;
use crate::http::handlers::kv::condition::Condition;
use crate::http::pages::display::visible;
use crate::http::pages::forms::{input, refusal, respond};
use crate::http::pages::layout::{csrf_field, page};
use crate::http::response::Response;

/// Renders the form for a page that shows this version of the key.
pub(super) fn edit(call: &Call, version: u64) -> Markup {
    let store = call.node().written_store();
    fields(call, version, store.as_str(), store == StoreKind::Memberlist)
}

fn fields(call: &Call, version: u64, store: &str, is_local: bool) -> Markup {
    let is_refused = call.refusal().is_some();
    html! {
        section.card aria-labelledby="edit" {
            h2 id="edit" { "Change an entry" }
            // The value above can be long, so the cause stands beside the field that has the focus.
            (refusal(call))
            form id="entry-form" method="post" data-refused[is_refused] {
                (csrf_field(call))
                input type="hidden" name="version" value=(version);
                input type="hidden" name="store" value=(store);
                @if is_local { input type="hidden" name="condition" value="local"; }
                label { "Entry " input name="entry" required value=[input(call, "entry")]; } " "
                label {
                    "JSON "
                    input name="value" required placeholder="null removes the entry" size="40"
                        value=[input(call, "value")] autofocus[is_refused];
                } " "
                button { "Write" }
            }
            p.quiet {
                @if is_local {
                    "The write fails if this node has seen a change of the key since the page was loaded. If another \
                     node writes the same entry at the same time, both writes succeed and the later one wins."
                } @else {
                    "The write succeeds only if the key has not changed since this page was loaded."
                }
            }
        }
    }
}

/// Writes one map entry, if the key still has the version that the page showed.
pub(in crate::http) async fn write(call: Call) -> Result<Response, ApiError> {
    let outcome = write_entry(&call).await.map(str::to_owned);
    respond(call, outcome, show_again).await
}

async fn write_entry(call: &Call) -> Result<&'static str, ApiError> {
    let form = call.form()?;
    let entry = form.field("entry").filter(|entry| !entry.is_empty());
    let entry = entry.ok_or_else(|| ApiError::bad_request("enter the name of an entry"))?;
    let text = form.field("value").map(str::trim).filter(|text| !text.is_empty());
    let text = text.ok_or_else(|| ApiError::bad_request("enter a value in JSON, or null to remove the entry"))?;
    json::check(text).map_err(|error| ApiError::bad_request(format!("the value {error}")))?;
    let version = form.field("version").and_then(|version| version.parse().ok());
    let version = version.ok_or_else(|| ApiError::bad_request("the form has no version"))?;

    // Each store numbers its versions by itself.
    let store = call.node().written_store();
    if form.field("store").is_some_and(|shown| shown != store.as_str()) {
        return Err(ApiError::conflict(format!(
            "nothing was written: this node has switched to {store} since the page was loaded. Check the value, then \
             submit the form again"
        )));
    }

    let change = format!("{{{}:{text}}}", Json::from(entry));
    let condition = Condition { version, is_local: form.field("condition") == Some("local") };
    let removes = text == "null";
    let unchanged = if removes { "The entry no longer exists." } else { "The entry has this value now." };
    match kv::write(call.node(), call.name("key"), &change, condition).await {
        Ok(CasOutcome::Written { .. }) if removes => Ok("The entry was removed."),
        Ok(CasOutcome::Written { .. }) => Ok("The entry was written."),
        Ok(CasOutcome::Unchanged) => Ok("There was nothing to change."),
        Err(error) if error.status != StatusCode::CONFLICT => Err(error),
        Err(_) if has_entry(call, entry, text).await => Ok(unchanged),
        Err(error) => Err(ApiError::conflict(format!(
            "nothing was written: the key has changed since the page was loaded ({}). Check its value, then submit \
             the form again",
            error.message
        ))),
    }
}

/// Returns whether the key's entry has the value in `text`. A missing entry has the value `null`.
async fn has_entry(call: &Call, entry: &str, text: &str) -> bool {
    let Ok(wanted) = serde_json::from_str::<Json>(text) else { return false };
    let Ok(current) = kv::read(call.node(), call.name("key")).await else { return false };
    let found = match &current.value {
        JsonForm::Map(map) => map.get(entry),
        JsonForm::Tree(map) => map.get(entry),
    };
    *found.unwrap_or(&Json::Null) == wanted
}

/// Renders the key's page after a refusal. If the key cannot be read, renders only the form, so that the input is kept.
async fn show_again(call: Call) -> Result<Response, ApiError> {
    let Err(error) = kv::read(call.node(), call.name("key")).await else { return super::show(call).await };
    if error.status == StatusCode::NOT_FOUND {
        let body = html! {
            p.notice { "This key was deleted. Submit the form again to create it." }
            (edit(&call, 0))
        };
        return Ok(page(&call, "store", &visible(call.name("key")), &body));
    }

    // The page shows no newer value, so the form keeps its condition.
    let version = input(&call, "version").and_then(|version| version.parse().ok()).ok_or_else(|| error.clone())?;
    let store = call.node().written_store();
    let store = input(&call, "store").unwrap_or(store.as_str());
    let body = html! {
        p.notice { "The value cannot be shown: " (visible(&error.message)) "." }
        (fields(&call, version, store, input(&call, "condition") == Some("local")))
    };
    Ok(page(&call, "store", &visible(call.name("key")), &body))
}
