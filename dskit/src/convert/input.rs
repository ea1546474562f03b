//! Reads the converter's input: a YAML file, Kubernetes manifests that contain one, or command-line arguments.

mod containers;
mod manifests;

use std::collections::BTreeMap;

use ::config::{Value, ValueKind};

use super::arguments;
use annulus::internal::config::SECTIONS;
use annulus::internal::config::text::{TopLevel, only_document, parse_documents};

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
    let text = without_fence(text);
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let Some(first) = lines.find(|line| *line != "---") else { return Ok(Input::Settings(BTreeMap::new())) };
    if arguments::is_flag(first.trim_start_matches(['"', '\''])) {
        return Ok(Input::Arguments(arguments::commands(text)?.concat()));
    }
    let is_list = first == "-" || first.starts_with("- ") || first.starts_with('[');
    let documents = if is_list {
        parse_list(text)?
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
    if documents.iter().any(manifests::is_object) {
        return read_manifests(&documents, notes);
    }
    if !documents.iter().any(is_configuration)
        && let Some(arguments) = containers::arguments(&documents)?
    {
        return Ok(Input::Arguments(arguments));
    }
    if is_list || documents.iter().any(|document| document.contains_key("args")) {
        return Err("the list does not consist of command-line arguments of the program".to_owned());
    }
    let table = only_document(documents)?;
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
    Ok(settings(&table))
}

/// Removes a Markdown code fence around the text, with which YAML would pass for a shell script.
fn without_fence(text: &str) -> &str {
    let fenced = text.trim().strip_prefix("```").and_then(|rest| rest.strip_suffix("```"));
    fenced.and_then(|inner| inner.split_once('\n')).map_or(text, |(_language, code)| code)
}

/// Reads the configuration file in a ConfigMap, or else the arguments of a workload's container.
fn read_manifests(documents: &[TopLevel], notes: &mut Vec<String>) -> Result<Input, String> {
    let objects: Vec<TopLevel> = documents.iter().flat_map(|document| manifests::objects(document, notes)).collect();
    if let Some(table) = manifests::configuration(&objects, notes)? {
        return Ok(settings(&table));
    }
    containers::arguments(&objects)?.map(Input::Arguments).ok_or_else(|| {
        format!(
            "this Kubernetes manifest is not a ConfigMap with a configuration, and contains neither one nor a \
             container with -target or -config.file; pass the ConfigMap or the container's args, {USE_URL}"
        )
    })
}

fn settings(table: &TopLevel) -> Input {
    let mut settings = BTreeMap::new();
    flatten("", table, &mut settings);
    Input::Settings(settings)
}

/// Parses a YAML list. Returns its items if they are containers or objects, and otherwise a container with the list as
/// its `args`.
fn parse_list(text: &str) -> Result<Vec<TopLevel>, String> {
    let lines: Vec<&str> = text.lines().filter(|line| *line != "---").collect();
    let container = only_document(parse(&format!("args:\n {}", lines.join("\n ")))?)?;
    let tables: Vec<TopLevel> = children(&container, "args").into_iter().cloned().collect();
    Ok(if tables.is_empty() { vec![container] } else { tables })
}

/// Parses YAML that may contain unexpanded variables.
fn parse(text: &str) -> Result<Vec<TopLevel>, String> {
    let mut masked = String::with_capacity(text.len());
    let mut previous = ' ';
    let mut inside = false;
    for c in text.chars() {
        inside = (inside || (previous, c) == ('$', '{')) && c != '\n';
        masked.push(MASKS.iter().find(|(plain, _)| inside && *plain == c).map_or(c, |(_, mask)| *mask));
        inside &= c != '}';
        previous = c;
    }
    let mut documents = parse_documents(&masked)?;
    let original = |c: char| MASKS.iter().find(|(_, mask)| *mask == c).map_or(c, |(plain, _)| *plain);
    for value in documents.iter_mut().flat_map(TopLevel::values_mut) {
        map_strings(value, &|text| text.chars().map(original).collect());
    }
    Ok(documents)
}

/// Replaces every string in a value.
fn map_strings(value: &mut Value, map: &dyn Fn(&str) -> String) {
    match &mut value.kind {
        ValueKind::String(text) => *text = map(text),
        ValueKind::Array(items) => items.iter_mut().for_each(|item| map_strings(item, map)),
        ValueKind::Table(table) => table.values_mut().for_each(|item| map_strings(item, map)),
        _ => {}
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

/// Returns the table under a key, or the tables in the list under it.
fn children<'a>(table: &'a TopLevel, key: &str) -> Vec<&'a TopLevel> {
    match table.get(key).map(|value| &value.kind) {
        Some(ValueKind::Table(child)) => vec![child],
        Some(ValueKind::Array(items)) => items.iter().filter_map(as_table).collect(),
        _ => Vec::new(),
    }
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
            _ => drop(into.insert(path, value.clone())),
        }
    }
}
