//! The store pages: the key list, and a key's value with an edit form.

pub(in crate::http) mod form;

use std::collections::BTreeMap;
use std::io;

use ::http::StatusCode;
use annulus_core::kv::Mergeable as _;
use annulus_core::kv::types::lww_map::LWW_MAP_CODEC;
use maud::{Markup, html};

use super::display::{self, bytes, count, name, visible};
use super::layout::{may_change, page};
use super::parts::{card, form_result, link_to};
use crate::http::call::{Call, encode, encode_path};
use crate::http::error::ApiError;
use crate::http::handlers::json_form::JsonForm;
use crate::http::handlers::kv;
use crate::http::response::Response;

/// Maximum keys on a page. To see the others, the user must choose a longer prefix.
const MAX_KEYS: usize = 500;

/// Maximum characters of a value on a page. The download has the full value.
const MAX_VALUE_CHARS: usize = 100_000;

pub(in crate::http) async fn list(call: Call) -> Result<Response, ApiError> {
    if !call.wants_page() {
        return kv::list(call).await;
    }
    call.allow_only(&["prefix", "done"])?;
    let prefix = call.parameter("prefix").unwrap_or_default();
    let keys = call.node().store().list(prefix).await?;
    let (folders, here) = children(&keys, prefix);
    let root = call.root();
    let body = html! {
        (form_result(&call))
        section.card {
            form method="get" {
                label { "Key prefix " input type="search" name="prefix" value=(prefix); } " " button { "Show" } " "
                span.quiet { (count(keys.len(), "key")) }
            }
            ul.rows {
                @if let Some(up) = parent_prefix(prefix) {
                    li { a href={ "?prefix=" (encode(up)) } { "↑ Parent folder" } }
                }
                @for (folder, keys) in folders.iter().take(MAX_KEYS) {
                    li {
                        a href={ "?prefix=" (encode(folder)) } { (name(folder)) } " " span.quiet { (count(keys, "key")) }
                    }
                }
                @for key in here.iter().take(MAX_KEYS) {
                    li { (link_to(root, "store", encode_path(key), name(key))) }
                }
            }
            @if folders.len().max(here.len()) > MAX_KEYS {
                p { "Only the first " (MAX_KEYS) " are shown. Enter a longer prefix to see others." }
            }
        }
    };
    Ok(page(&call, "store", "Store", &body))
}

/// Returns the folders directly under a prefix with their key counts, and the keys that are not in a folder.
fn children<'a>(keys: &'a [String], prefix: &str) -> (BTreeMap<&'a str, usize>, Vec<&'a str>) {
    let mut folders = BTreeMap::new();
    let mut here = Vec::new();
    for key in keys {
        match key.get(prefix.len()..).and_then(|rest| rest.find('/')) {
            Some(slash) => *folders.entry(&key[..=prefix.len() + slash]).or_default() += 1,
            None => here.push(key.as_str()),
        }
    }
    (folders, here)
}

/// Returns the prefix of the parent folder.
fn parent_prefix(prefix: &str) -> Option<&str> {
    let inside = prefix.strip_suffix('/').unwrap_or(prefix);
    (!prefix.is_empty()).then(|| inside.rfind('/').map_or("", |slash| &inside[..=slash]))
}

pub(in crate::http) async fn show(call: Call) -> Result<Response, ApiError> {
    if !call.wants_page() {
        return kv::get(call).await;
    }
    let key = call.name("key");
    let root = call.root();
    let entry = match kv::read(call.node(), key).await {
        Err(error) if error.status == StatusCode::NOT_FOUND && call.node().codecs().for_key(key).is_some() => {
            return Ok(absent(&call, key));
        }
        entry => entry?,
    };
    let mut excerpt = Excerpt::default();
    serde_json::to_writer_pretty(&mut excerpt, &entry.value).map_err(|error| ApiError::internal(error.to_string()))?;
    let text = String::from_utf8_lossy(&excerpt.start);
    let stored = call.node().store().get(key).await?;
    let stored = stored.and_then(|stored| call.node().store().size_of(key, &stored.value));
    let cut = text.char_indices().nth(MAX_VALUE_CHARS).map(|(end, _)| end);
    let value = html! {
        dl {
            dt { "Version" } dd { (entry.version) }
            dt { "Codec" } dd { (name(&entry.codec)) }
            dt { "Size" } dd {
                (bytes(excerpt.size)) " as JSON"
                @if let Some(stored) = stored {
                    "; " (bytes(stored.size)) " in the store, where the limit is " (bytes(stored.limit))
                }
            }
            @if entry.codec == LWW_MAP_CODEC { dt { "Entries" } dd { (entries(&entry.value)) } }
            @if let Some(path) = encode_path(key) {
                dt { "Download" } dd { a href={ (root) "api/v1/kv/" (path) } download { "JSON" } }
            }
        }
        pre tabindex="0" {
            (display::json(text.get(..cut.unwrap_or(text.len())).unwrap_or_default())) @if cut.is_some() { "…" }
        }
    };
    let body = html! {
        (folder_link(root, key))
        (form_result(&call))
        (card("value", "Value", &value))
        @if may_change(&call) && entry.codec == LWW_MAP_CODEC { (form::edit(&call, entry.version)) }
    };
    Ok(page(&call, "store", &visible(key), &body))
}

/// Renders the page of a key that does not exist. Unlike an error page, it stays live and shows the key once it exists.
fn absent(call: &Call, key: &str) -> Response {
    let body = html! {
        (folder_link(call.root(), key))
        (form_result(call))
        p.notice id="absent" role="status" { "This key was deleted, or has never been written." }
    };
    let mut response = page(call, "store", &visible(key), &body);
    *response.status_mut() = StatusCode::NOT_FOUND;
    response
}

fn folder_link(root: &str, key: &str) -> Markup {
    let folder = encode(parent_prefix(key).unwrap_or_default());
    html! { p.lead { a href={ (root) "store?prefix=" (folder) } { "All keys in this folder" } } }
}

/// A writer that counts all bytes but keeps only the first ones. It keeps enough for one character more than a page
/// shows.
#[derive(Default)]
struct Excerpt {
    start: Vec<u8>,
    size: usize,
}

impl io::Write for Excerpt {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.start.extend(bytes.iter().take(4 * (MAX_VALUE_CHARS + 1) - self.start.len()));
        self.size += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Describes the number of entries in a map. Removed entries remain as tombstones, so that peers cannot restore them.
fn entries(map: &JsonForm) -> String {
    let (all, present) = match map {
        JsonForm::Map(map) => (map.content().len(), map.len()),
        JsonForm::Tree(map) => map
            .as_object()
            .map_or((0, 0), |map| (map.len(), map.values().filter(|slot| slot.get("value").is_some()).count())),
    };
    let removed = all - present;
    match removed {
        0 => all.to_string(),
        _ => format!("{}, plus {removed} removed (kept temporarily as tombstones)", all - removed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_shown_folder_by_folder() {
        let keys = ["a", "b/c", "b/d/e", "b/f"].map(str::to_owned);
        assert_eq!(children(&keys, ""), (BTreeMap::from([("b/", 3)]), vec!["a"]));
        assert_eq!(children(&keys[1..], "b/"), (BTreeMap::from([("b/d/", 1)]), vec!["b/c", "b/f"]));
        assert_eq!(
            [parent_prefix(""), parent_prefix("b/"), parent_prefix("b/d/"), parent_prefix("b/c")],
            [None, Some(""), Some("b/"), Some("b/")]
        );
    }
}
