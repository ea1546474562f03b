//! Finds a program's configuration file among Kubernetes objects.

use std::collections::{BTreeMap, BTreeSet};

use super::{children, is_configuration, map_strings, parse};
use crate::convert::values::plain;
use annulus::internal::config::text::TopLevel;

/// Returns `true` if the document is a Kubernetes object.
pub(super) fn is_object(document: &TopLevel) -> bool {
    document.contains_key("apiVersion")
}

/// Returns the objects in a list that `kubectl get` printed or in an OpenShift Template, or else the document itself.
pub(super) fn objects(document: &TopLevel, notes: &mut Vec<String>) -> Vec<TopLevel> {
    let mut inner: Vec<TopLevel> = children(document, "items").into_iter().cloned().collect();
    inner.extend(template_objects(document, notes));
    if inner.is_empty() {
        return vec![document.clone()];
    }
    inner.iter().flat_map(|object| objects(object, notes)).collect()
}

/// Returns a Template's objects, with the default values of its parameters.
fn template_objects(template: &TopLevel, notes: &mut Vec<String>) -> Vec<TopLevel> {
    let mut objects: Vec<TopLevel> = children(template, "objects").into_iter().cloned().collect();
    let default = |parameter: &TopLevel| Some((plain(parameter.get("name")?)?, plain(parameter.get("value")?)?));
    let defaults: BTreeMap<String, String> = children(template, "parameters").into_iter().filter_map(default).collect();
    if !defaults.is_empty() {
        let note = "The Template's defaults apply. For other parameter values, convert the output of `oc process`.";
        notes.push(note.to_owned());
    }
    for value in objects.iter_mut().flat_map(TopLevel::values_mut) {
        map_strings(value, &|text| with_defaults(text, &defaults));
    }
    objects
}

/// Replaces each `${NAME}`, and each `${{NAME}}` of a number or boolean. A name without a default becomes a variable.
fn with_defaults(text: &str, defaults: &BTreeMap<String, String>) -> String {
    let mut parts = text.split("${");
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let reference = part.strip_prefix('{').map_or_else(|| part.split_once('}'), |inner| inner.split_once("}}"));
        let rewritten = match reference {
            Some((name, rest)) => defaults.get(name).cloned().unwrap_or_else(|| format!("${{{name}}}")) + rest,
            None => format!("${{{part}"),
        };
        result.push_str(&rewritten);
    }
    result
}

/// Returns the only configuration file in the ConfigMaps among these objects, or `None` if they have none.
///
/// # Errors
/// Returns the reason if a YAML file is malformed, or if there are several configurations.
pub(super) fn configuration(objects: &[TopLevel], notes: &mut Vec<String>) -> Result<Option<TopLevel>, String> {
    let files: BTreeSet<_> = objects.iter().flat_map(config_map_files).collect();
    let is_runtime_file = |table: &TopLevel| table.keys().all(|key| key == "overrides" || key == "multi_kv_config");
    let mut found = Vec::new();
    for (name, text) in files {
        match parse(&text) {
            Ok(documents) => {
                let tables = documents.into_iter().filter(|table| is_configuration(table) && !is_runtime_file(table));
                found.extend(tables.map(|table| (name.clone(), table)));
            }
            Err(reason) if name.ends_with(".yaml") || name.ends_with(".yml") => {
                return Err(format!("ConfigMap entry {name}: {reason}"));
            }
            Err(_) => {}
        }
    }
    if found.len() > 1 {
        let names: Vec<String> = found.into_iter().map(|(name, _)| name).collect();
        return Err(format!("found several configurations ({}) in ConfigMaps; pass one of them", names.join(", ")));
    }
    let Some((name, table)) = found.pop() else { return Ok(None) };
    if objects.len() > 1 {
        notes.push(format!("Only the ConfigMap entry {name} is read. Pass the container's args after `--`."));
    }
    Ok(Some(table))
}

/// Returns the name and text of each file in a ConfigMap.
fn config_map_files(object: &TopLevel) -> Vec<(String, String)> {
    let is_config_map = object.get("kind").and_then(plain).is_some_and(|kind| kind == "ConfigMap");
    let name = children(object, "metadata").into_iter().find_map(|metadata| plain(metadata.get("name")?));
    let prefix = name.map(|name| format!("{name}/")).unwrap_or_default();
    let data = children(object, "data").into_iter().filter(|_| is_config_map).flatten();
    data.map(|(file, text)| (format!("{prefix}{file}"), plain(text).unwrap_or_default())).collect()
}
