//! Reads the converter's input: a YAML file, Kubernetes manifests that contain one, or command-line arguments.

use std::collections::{BTreeMap, BTreeSet};

use ::config::{Value, ValueKind};

use super::values::{items, plain};
use super::{SECTIONS, arguments};
use crate::config::text::{TopLevel, only_document, parse_documents};

/// The content of the input.
pub(super) enum Input {
    /// Values by dotted key.
    Settings(BTreeMap<String, Value>),
    Arguments(Vec<String>),
}

/// Sections that identify a configuration, besides [`SECTIONS`].
const MORE_SECTIONS: &[&str] = &[
    "index_gateway",
    "ingest",
    "ingest_limits",
    "ingest_limits_frontend",
    "ingest_storage",
    "memberlist",
    "multi_kv_config",
    "overrides_exporter",
    "parquet_converter",
    "pattern_ingester",
    "ruler_storage",
    "runtime_config",
];

/// Keys of Helm values files, at the top level and under a component.
const HELM_SECTIONS: &[&str] = &["config", "cortex", "deploymentMode", "global", "image", "loki", "mimir", "tempo"];
const HELM_KEYS: &[&str] = &["extraArgs", "persistence", "persistentVolume", "replicas", "structuredConfig"];

const USE_URL: &str = "or pass the URL of a running process's /config page";

/// Characters of `${…}` that YAML treats as syntax inside `[…]`, and the private-use characters that replace them while
/// the text is parsed.
const MASKS: [(char, char); 3] = [('{', '\u{f0000}'), ('}', '\u{f0001}'), (',', '\u{f0002}')];

/// Detects the form of the input and parses it. Appends any assumptions to `notes`.
///
/// # Errors
/// Returns the reason if the text is malformed, or is not a configuration of one of the programs.
pub(super) fn read(text: &str, notes: &mut Vec<String>) -> Result<Input, String> {
    // Tempo starts its status pages with the request line.
    let text = text.strip_prefix("GET /status/config\n").unwrap_or(text);
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let Some(first) = lines.find(|line| *line != "---") else { return Ok(Input::Settings(BTreeMap::new())) };
    if arguments::is_flag(first.trim_start_matches(['"', '\''])) {
        return Ok(Input::Arguments(arguments::commands(text)?.concat()));
    }
    let documents = if first.starts_with("- ") || first.starts_with('[') {
        let list: Vec<&str> = text.lines().filter(|line| *line != "---").collect();
        parse(&format!("args:\n {}", list.join("\n ")))?
    } else {
        match parse(text) {
            Ok(documents) => documents,
            Err(reason) if first.contains(": ") || first.ends_with(':') => return Err(reason),
            Err(reason) => {
                let arguments = arguments::in_script(text).unwrap_or_default();
                return if arguments.is_empty() { Err(reason) } else { Ok(Input::Arguments(arguments)) };
            }
        }
    };
    let is_manifest = documents.iter().any(|document| document.contains_key("apiVersion"));
    let table = if is_manifest { unwrap_manifests(&documents, notes)? } else { only_document(documents)? };
    if let Some(list) = table.get("args").filter(|_| table.len() == 1) {
        let arguments = items(&unmask(list)).filter(|items| items.iter().any(|item| arguments::is_flag(item)));
        let arguments = arguments.ok_or("the list does not consist of command-line arguments")?;
        return Ok(Input::Arguments(arguments.into_iter().skip_while(|word| !arguments::is_flag(word)).collect()));
    }
    if is_helm_values(&table) {
        return Err(format!(
            "this is a Helm values file, which lacks the settings that the chart adds; convert the ConfigMap that \
             `helm template` prints, {USE_URL}"
        ));
    }
    if !table.is_empty() && !is_configuration(&table) {
        return Err(format!(
            "found no section of Cortex, Mimir, Loki or Tempo; pass the program's own file, {USE_URL}"
        ));
    }
    let mut settings = BTreeMap::new();
    flatten("", &table, &mut settings);
    Ok(Input::Settings(settings))
}

/// Parses YAML that may contain unexpanded variables. The result's values must be passed to [`unmask`].
fn parse(text: &str) -> Result<Vec<TopLevel>, String> {
    let mut masked = String::with_capacity(text.len());
    let (mut previous, mut inside) = (' ', false);
    for c in text.chars() {
        inside = (inside || (previous, c) == ('$', '{')) && c != '\n';
        masked.push(MASKS.iter().find(|(plain, _)| inside && *plain == c).map_or(c, |(_, mask)| *mask));
        inside &= c != '}';
        previous = c;
    }
    parse_documents(&masked)
}

fn unmask(value: &Value) -> Value {
    let original = |c: char| MASKS.iter().find(|(_, mask)| *mask == c).map_or(c, |(plain, _)| *plain);
    match &value.kind {
        ValueKind::String(text) => Value::from(text.chars().map(original).collect::<String>()),
        ValueKind::Array(items) => Value::new(None, ValueKind::Array(items.iter().map(unmask).collect())),
        _ => value.clone(),
    }
}

fn is_configuration(table: &TopLevel) -> bool {
    table.keys().any(|name| SECTIONS.contains(&name.as_str()) || MORE_SECTIONS.contains(&name.as_str()))
}

/// Returns `true` if a document is evidently not a runtime file, such as a manifest or a main configuration.
pub(super) fn is_other_than_runtime_file(mut table: TopLevel) -> bool {
    const RUNTIME_SECTIONS: [&str; 6] = [
        "configs",
        "distributor_limits",
        "ingester_limits",
        "ingester_stream_chunks_when_using_blocks",
        "multi_kv_config",
        "overrides",
    ];
    let sections = table.len();
    table.retain(|name, _| !RUNTIME_SECTIONS.contains(&name.as_str()));
    is_configuration(&table) || (sections > 0 && table.len() == sections)
}

fn is_helm_values(table: &TopLevel) -> bool {
    table.iter().any(|(name, value)| {
        HELM_SECTIONS.contains(&name.as_str())
            || matches!(&value.kind, ValueKind::Table(inner) if HELM_KEYS.iter().any(|key| inner.contains_key(*key)))
    })
}

/// Returns the only configuration file in the ConfigMaps among these Kubernetes objects.
fn unwrap_manifests(objects: &[TopLevel], notes: &mut Vec<String>) -> Result<TopLevel, String> {
    let files: BTreeSet<_> = objects.iter().flat_map(config_map_files).collect();
    if files.is_empty() {
        return Err(format!(
            "this Kubernetes manifest is not a ConfigMap with data, and contains none; pass the ConfigMap or the \
             container's args, {USE_URL}"
        ));
    }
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
    let (name, table) =
        found.pop().ok_or_else(|| format!("no ConfigMap has a configuration; pass another, {USE_URL}"))?;
    if objects.len() > 1 || objects.iter().any(|object| object.contains_key("items")) {
        notes.push(format!("Only the ConfigMap entry {name} is read. Pass the container's args after `--`."));
    }
    Ok(table)
}

/// Returns the name and text of each file in a ConfigMap, or in the ConfigMaps of a list that `kubectl get` printed.
fn config_map_files(object: &TopLevel) -> Vec<(String, String)> {
    if let Some(ValueKind::Array(items)) = object.get("items").map(|items| &items.kind) {
        return items.iter().filter_map(as_table).flat_map(config_map_files).collect();
    }
    let is_config_map = object.get("kind").and_then(plain).is_some_and(|kind| kind == "ConfigMap");
    let name = object.get("metadata").and_then(|metadata| plain(as_table(metadata)?.get("name")?));
    let prefix = name.map(|name| format!("{name}/")).unwrap_or_default();
    let data = object.get("data").filter(|_| is_config_map).and_then(as_table).into_iter().flatten();
    data.map(|(file, text)| (format!("{prefix}{file}"), plain(text).unwrap_or_default())).collect()
}

fn as_table(value: &Value) -> Option<&TopLevel> {
    if let ValueKind::Table(table) = &value.kind { Some(table) } else { None }
}

/// Collects all values under their full dotted keys.
pub(super) fn flatten(path: &str, table: &TopLevel, into: &mut BTreeMap<String, Value>) {
    for (name, value) in table {
        let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
        match &value.kind {
            ValueKind::Nil => {}
            ValueKind::Table(table) => flatten(&path, table, into),
            _ => drop(into.insert(path, unmask(value))),
        }
    }
}
