//! The pages for the static and the runtime configuration.

use maud::{Markup, html};
use serde_json::Value;

use super::display::{count, visible};
use super::layout::page;
use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::handlers::settings;
use crate::http::response::Response;

pub(in crate::http) async fn config(call: Call) -> Result<Response, ApiError> {
    if !call.wants_page() {
        return settings::config(call).await;
    }
    // Serialisation masks secrets.
    let config = serde_json::to_value(call.node().config()).map_err(|error| ApiError::internal(error.to_string()))?;
    let body = html! {
        p {
            "The effective configuration, including defaults. Secrets are hidden. " code { "annulus config print" }
            " shows the source of each value."
        }
        (sections(&config))
    };
    Ok(page(&call, "config", "Configuration", &body))
}

/// Renders each top-level section as a collapsible block.
fn sections(config: &Value) -> Markup {
    let sections: Vec<_> = config.as_object().into_iter().flatten().collect();
    html! {
        @for (key, value) in sections {
            details id={ "section-" (key) } open { summary { code { (key) } } (tree(value)) }
        }
    }
}

fn tree(value: &Value) -> Markup {
    html! {
        @match value {
            Value::Object(fields) if !fields.is_empty() => dl.tree {
                @for (key, value) in fields { dt { code { (visible(key)) } } dd { (tree(value)) } }
            },
            Value::Array(items) if !items.is_empty() => ol { @for item in items { li { (tree(item)) } } },
            Value::String(text) if text.is_empty() => span.quiet { "empty" },
            Value::String(text) => { (visible(text)) },
            Value::Null => span.quiet { "default" },
            other => { (other) },
        }
    }
}

pub(in crate::http) async fn runtime_config(call: Call) -> Result<Response, ApiError> {
    if !call.wants_page() {
        return settings::runtime_config(call).await;
    }
    let view = call.node().runtime_config();
    let body = html! {
        @match view {
            None => p { "No runtime file is configured. Set " code { "runtime_config.file" } " to use one." },
            Some(view) => {
                @if let Some(error) = &view.last_error {
                    p { strong.bad { "▲ The file cannot be loaded, so its changes are not applied: " } (visible(error)) }
                }
                @if let Some(warning) = &view.warning { p { strong.bad { "▲ " } (visible(warning)) } }
                @if view.hash.is_empty() { p { "No runtime file has been loaded yet." } }
                @else {
                    p {
                        "Changed " (count(usize::try_from(view.reloads).unwrap_or(usize::MAX), "time"))
                        " since startup. Nodes that loaded the same files have the same fingerprint: "
                        code { (view.hash) }
                    }
                    pre tabindex="0" { (view.config.to_yaml()) }
                }
            }
        }
    };
    Ok(page(&call, "runtime_config", "Runtime file", &body))
}
