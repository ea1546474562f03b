//! Warnings for input that looks like a setting but sets nothing: keys without a value, and misnamed variables.

use std::collections::BTreeMap;

use ::config::{Value, ValueKind};

use super::layer::join;
use super::{Loaded, PREFIX, Row};
use crate::config::error::{ConfigProblem, Origin};
use crate::config::schema;
use crate::config::text::TopLevel;

/// Returns the dotted keys under `section` that have no value.
pub(super) fn empty_keys(section: &str, table: &TopLevel) -> Vec<String> {
    fn under(key: String, value: &Value) -> Vec<String> {
        match &value.kind {
            ValueKind::Nil => vec![key],
            ValueKind::Table(table) => empty_keys(&key, table),
            ValueKind::Array(items) => {
                items.iter().enumerate().flat_map(|(index, item)| under(format!("{key}[{index}]"), item)).collect()
            }
            _ => Vec::new(),
        }
    }
    let settings = table.iter().filter(|(name, _)| !name.starts_with("x-"));
    settings.flat_map(|(name, value)| under(join(section, name), value)).collect()
}

/// Warns about each empty key that no other source sets, unless its default is empty too.
pub(super) fn empty_values(loaded: &Loaded, empty: &BTreeMap<String, Origin>) -> Vec<ConfigProblem> {
    let warning = |Row { key, value, origin }: Row| {
        let source = empty.get(&key).filter(|_| origin == Origin::Default)?;
        let is_empty = value.is_null() || value == "" || value.as_array().is_some_and(Vec::is_empty);
        let reason = format!("has no value in {source}, so the default, {value}, applies; set it, or remove the key");
        (!is_empty).then_some(ConfigProblem { key, reason })
    };
    loaded.rows().into_iter().filter_map(warning).collect()
}

/// Warns if a variable has the name of a setting, apart from its underscores or case. The variable is not applied,
/// because it may belong to the host application.
pub(super) fn misnamed_variable(loaded: &Loaded, name: &str) -> Option<ConfigProblem> {
    let lowercase = name.to_ascii_lowercase();
    let rest = lowercase.strip_prefix("annulus_").filter(|_| !name.starts_with(PREFIX))?.trim_start_matches('_');
    let letters = |text: &str| text.replace(['_', '.', '[', ']'], "");
    let key = match loaded.origins.iter().find(|(key, _)| letters(key) == letters(rest)) {
        // The variable may have been passed on, as in `--set node.id=$ANNULUS_NODE_ID`.
        Some((_, Origin::Set | Origin::Environment(_))) => return None,
        Some((key, _)) => key.clone(),
        None if schema::children("").contains(&rest.split_once("__")?.0) => rest.replace("__", "."),
        None => return None,
    };
    let correct = key.replace(']', "").replace(['.', '['], "__").to_ascii_uppercase();
    let reason = format!("the environment variable {name} is ignored; rename it to {PREFIX}{correct}");
    Some(ConfigProblem { key, reason })
}
