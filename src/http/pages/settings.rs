//! The pages for the static and the runtime configuration.

use maud::{Markup, html};
use serde_json::Value;

use super::display::{count, visible};
use super::layout::page;
use super::parts::{card, message, snippet};
use crate::config::{Config, PartitionRingConfig, RingConfig};
use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::handlers::settings;
use crate::http::response::Response;

/// A configuration key with its effective and its default value.
struct Setting<'a> {
    key: String,
    value: &'a Value,
    default: &'a Value,
}

impl Setting<'_> {
    fn is_changed(&self) -> bool {
        self.value != self.default
    }

    fn section(&self) -> &str {
        self.key.split(['.', '[']).next().unwrap_or_default()
    }
}

pub(in crate::http) async fn config(call: Call) -> Result<Response, ApiError> {
    if !call.wants_page() {
        return settings::config(call).await;
    }
    let internal = |error: serde_json::Error| ApiError::internal(error.to_string());
    // Serialisation masks secrets.
    let config = serde_json::to_value(call.node().config()).map_err(internal)?;
    let defaults = serde_json::to_value(defaults_for(call.node().config())).map_err(internal)?;
    let mut all = Vec::new();
    flatten(String::new(), &config, &defaults, &mut all);
    let changed: Vec<_> = all.iter().filter(|setting| setting.is_changed()).collect();
    let sections = html! {
        @for section in all.chunk_by(|a, b| a.section() == b.section()) {
            @let title = section[0].section();
            @let changed = section.iter().filter(|setting| setting.is_changed()).count();
            details id={ "section-" (title) } {
                summary {
                    code { (title) }
                    span.quiet { " " (count(section.len(), "setting")) @if changed > 0 { ", " (changed) " changed" } }
                }
                (list(section))
            }
        }
    };
    let body = html! {
        p.lead {
            "The effective configuration. Secrets are hidden. " code { "annulus config print" }
            " shows the source of each value. Gossip settings that are not set come from "
            code { "memberlist.profile" } "."
        }
        (card("changed", &format!("Different from the defaults ({})", changed.len()), &list(changed)))
        (card("all", "All settings", &sections))
    };
    Ok(page(&call, "config", "Configuration", &body))
}

/// Returns the default configuration, with a default entry for each ring of `config`.
fn defaults_for(config: &Config) -> Config {
    Config::default().with(|defaults| {
        defaults.rings = vec![RingConfig::default(); config.rings.len()];
        defaults.partition_rings = vec![PartitionRingConfig::default(); config.partition_rings.len()];
    })
}

/// Appends the settings under `key`. A list of plain values is one setting.
fn flatten<'a>(key: String, value: &'a Value, default: &'a Value, settings: &mut Vec<Setting<'a>>) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (field, value) in fields {
                let key = if key.is_empty() { field.clone() } else { format!("{key}.{field}") };
                flatten(key, value, &default[field], settings);
            }
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            for (index, item) in items.iter().enumerate() {
                flatten(format!("{key}[{index}]"), item, &default[index], settings);
            }
        }
        _ => settings.push(Setting { key, value, default }),
    }
}

fn list<'a>(settings: impl IntoIterator<Item = &'a Setting<'a>>) -> Markup {
    html! {
        dl.settings {
            @for setting in settings {
                div.changed[setting.is_changed()] {
                    // Let the browser wrap a long key after each `.` or `_`.
                    dt { code { @for word in setting.key.split_inclusive(['.', '_']) { (visible(word)) wbr; } } }
                    dd { (value(setting.value)) }
                    @if setting.is_changed() { dd.default { "default: " (value(setting.default)) } }
                }
            }
        }
    }
}

fn value(shown: &Value) -> Markup {
    html! {
        @match shown {
            Value::Null => span.quiet { "not set" },
            Value::String(text) if text.is_empty() => span.quiet { "empty" },
            Value::Array(items) if items.is_empty() => span.quiet { "empty" },
            Value::Array(items) => {
                @for (place, item) in items.iter().enumerate() { @if place > 0 { ", " } (value(item)) }
            },
            Value::String(text) => code { (visible(text)) },
            other => code { (other) },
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
            None => p.notice { "No runtime file is configured. Set " code { "runtime_config.file" } " to use one." },
            Some(view) => {
                @if let Some(error) = &view.last_error {
                    p.alert {
                        strong { "▲ The file cannot be loaded, so its changes are not applied: " } (message(error))
                    }
                }
                @if view.hash.is_empty() { p.notice { "No runtime file has been loaded yet." } }
                @else {
                    section.card {
                        h2 { "In effect" }
                        (snippet(&view.config.to_yaml()))
                        p.quiet {
                            "Changed " (count(view.reloads, "time"))
                            " since startup. Nodes that loaded the same files have the same hash: "
                            code { (view.hash) }
                        }
                    }
                }
            }
        }
    };
    Ok(page(&call, "runtime_config", "Runtime file", &body))
}
