//! The form that changes one entry of a map.

use annulus_core::kv::{CasOutcome, StoreKind, json};
use maud::{Markup, html};

use crate::http::call::{Call, encode};
use crate::http::error::ApiError;
use crate::http::handlers::kv;
use crate::http::handlers::kv::condition::Condition;
use crate::http::pages::layout::{csrf_field, see_other};
use crate::http::response::Response;

pub(super) fn edit(call: &Call, version: u64) -> Markup {
    let is_local = call.node().written_store() == StoreKind::Memberlist;
    html! {
        section.card aria-labelledby="edit" {
            h2 id="edit" { "Change an entry" }
            form method="post" {
                (csrf_field(call))
                input type="hidden" name="version" value=(version);
                @if is_local { input type="hidden" name="condition" value="local"; }
                label { "Entry " input name="entry" required; } " "
                label { "JSON " input name="value" placeholder="null removes it" size="40"; } " "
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
    let form = call.form()?;
    let entry = form.field("entry").filter(|entry| !entry.is_empty());
    let entry = entry.ok_or_else(|| ApiError::bad_request("the form has no entry name"))?;
    let text = form.field("value").map(str::trim).filter(|text| !text.is_empty()).unwrap_or("null");
    json::check(text).map_err(|error| ApiError::bad_request(format!("the value {error}")))?;
    let version = form.field("version").and_then(|version| version.parse().ok());
    let version = version.ok_or_else(|| ApiError::bad_request("the form has no version"))?;
    let change = format!("{{{}:{text}}}", serde_json::Value::from(entry));
    let condition = Condition { version, is_local: form.field("condition") == Some("local") };
    let written = kv::write(call.node(), call.name("key"), &change, condition).await?;
    let said = if matches!(written, CasOutcome::Written { .. }) {
        "The entry was written."
    } else {
        "There was nothing to change."
    };
    see_other(&format!("?done={}", encode(said)))
}
