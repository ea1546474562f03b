//! Reads the converter's input: a YAML file, a ConfigMap that contains one, or command-line arguments.

use std::collections::BTreeMap;

use ::config::{Value, ValueKind};

use super::values::{items, plain};
use super::{SECTIONS, arguments};
use crate::config::text::{TopLevel, parse_verbatim};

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

/// Detects the form of the input and parses it.
///
/// # Errors
/// Returns the reason if the text is malformed, or is not a configuration of one of the programs.
pub(super) fn read(text: &str) -> Result<Input, String> {
    // Tempo starts its status pages with the request line.
    let text = text.strip_prefix("GET /status/config\n").unwrap_or(text);
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let Some(first) = lines.find(|line| *line != "---") else { return Ok(Input::Settings(BTreeMap::new())) };
    if arguments::is_flag(first.trim_start_matches(['"', '\''])) {
        return Ok(Input::Arguments(arguments::commands(text)?.concat()));
    }
    let table = if first.starts_with("- ") || first.starts_with('[') {
        let list: Vec<&str> = text.lines().filter(|line| *line != "---").collect();
        parse(&format!("args:\n {}", list.join("\n ")))?
    } else {
        match parse(text) {
            Ok(table) => table,
            Err(reason) if first.contains(": ") || first.ends_with(':') => return Err(reason),
            Err(reason) => {
                let arguments = arguments::in_script(text).unwrap_or_default();
                return if arguments.is_empty() { Err(reason) } else { Ok(Input::Arguments(arguments)) };
            }
        }
    };
    if let Some(list) = table.get("args").filter(|_| table.len() == 1) {
        let arguments = items(&unmask(list)).filter(|items| items.iter().any(|item| arguments::is_flag(item)));
        let arguments = arguments.ok_or("the list does not consist of command-line arguments")?;
        return Ok(Input::Arguments(arguments.into_iter().skip_while(|word| !arguments::is_flag(word)).collect()));
    }
    let table = if table.contains_key("apiVersion") { unwrap_manifest(&table)? } else { table };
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
fn parse(text: &str) -> Result<TopLevel, String> {
    let mut masked = String::with_capacity(text.len());
    let (mut previous, mut inside) = (' ', false);
    for c in text.chars() {
        inside = (inside || (previous, c) == ('$', '{')) && c != '\n';
        masked.push(MASKS.iter().find(|(plain, _)| inside && *plain == c).map_or(c, |(_, mask)| *mask));
        inside &= c != '}';
        previous = c;
    }
    parse_verbatim(&masked)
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

fn is_helm_values(table: &TopLevel) -> bool {
    table.iter().any(|(name, value)| {
        HELM_SECTIONS.contains(&name.as_str())
            || matches!(&value.kind, ValueKind::Table(inner) if HELM_KEYS.iter().any(|key| inner.contains_key(*key)))
    })
}

/// Returns the only configuration file in a ConfigMap.
fn unwrap_manifest(manifest: &TopLevel) -> Result<TopLevel, String> {
    let is_config_map = manifest.get("kind").and_then(plain).is_some_and(|kind| kind == "ConfigMap");
    let Some(ValueKind::Table(data)) = manifest.get("data").filter(|_| is_config_map).map(|data| &data.kind) else {
        return Err(format!(
            "this Kubernetes manifest is not a ConfigMap with data; pass the ConfigMap or the container's args, {USE_URL}"
        ));
    };
    let is_runtime_file = |table: &TopLevel| table.keys().all(|key| key == "overrides" || key == "multi_kv_config");
    let mut files = BTreeMap::new();
    for (name, value) in data {
        match parse(&plain(value).unwrap_or_default()) {
            Ok(table) if is_configuration(&table) && !is_runtime_file(&table) => {
                drop(files.insert(name.as_str(), table));
            }
            Err(reason) if name.ends_with(".yaml") || name.ends_with(".yml") => {
                return Err(format!("{name} in the ConfigMap: {reason}"));
            }
            _ => {}
        }
    }
    if files.len() > 1 {
        let names: Vec<&str> = files.into_keys().collect();
        return Err(format!("the ConfigMap has several configurations ({}); pass one of them", names.join(", ")));
    }
    files.into_values().next().ok_or_else(|| format!("the ConfigMap has no configuration; pass another, {USE_URL}"))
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
