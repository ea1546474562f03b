//! Detects a misspelled or misplaced section, such as `Multi_kv_config`, or `multi_kv_config` under `overrides`.
//!
//! Other programs share the file, so unknown sections are ignored and cannot be errors. A flip written under a mistyped
//! name would then silently do nothing, so the node reports such keys.

use yaml_rust2::parser::{Event, Parser};

use super::document::SECTION;
use crate::config::layer::edit_distance;

/// Maximum number of keys reported per file.
const NAMED: usize = 8;

/// Prefix of suspicious names, ignoring case and separators.
const STEM: &str = "multikv";

/// Returns the dotted keys that look like a misspelled or misplaced section. Returns none for unparsable text.
pub(super) fn places(text: &str) -> Vec<String> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    if text.trim_start().starts_with('{')
        && let Ok(json) = serde_json::from_str(text)
    {
        let mut found = Vec::new();
        in_json(&json, &mut Vec::new(), &mut found);
        return found;
    }
    // A parser panic must not kill the caller.
    std::panic::catch_unwind(|| in_yaml(text)).unwrap_or_default()
}

/// Returns `true` if the key `name` under the path `above` looks like a failed attempt to write the section.
fn is_misnamed(above: &[String], name: &str) -> bool {
    if above.is_empty() && name == SECTION {
        return false;
    }
    // Keys inside the real section are already checked strictly.
    if above.first().is_some_and(|top| top == SECTION) || name.len() > 4 * SECTION.len() {
        return false;
    }
    let plain = |name: &str| name.chars().filter(|c| c.is_alphanumeric()).collect::<String>().to_lowercase();
    let name = plain(name);
    name.starts_with(STEM) || edit_distance(&name, &plain(SECTION)) <= 2
}

fn note(above: &[String], name: &str, found: &mut Vec<String>) {
    if found.len() < NAMED && is_misnamed(above, name) {
        found.push(above.iter().map(String::as_str).chain([name]).collect::<Vec<_>>().join("."));
    }
}

fn in_json(value: &serde_json::Value, above: &mut Vec<String>, found: &mut Vec<String>) {
    match value {
        serde_json::Value::Object(entries) => {
            for (name, value) in entries {
                note(above, name, found);
                above.push(name.clone());
                in_json(value, above, found);
                above.pop();
            }
        }
        serde_json::Value::Array(items) => items.iter().for_each(|item| in_json(item, above, found)),
        _ => {}
    }
}

/// An open list or map of a YAML file.
struct Open {
    map: bool,
    /// Whether the next node is a value. If so, its key is the last element of the path.
    has_key: bool,
}

fn in_yaml(text: &str) -> Vec<String> {
    let (mut path, mut open, mut found) = (Vec::new(), Vec::<Open>::new(), Vec::new());
    let mut parser = Parser::new_from_str(text);
    while let Ok((event, _)) = parser.next_token() {
        match event {
            Event::StreamEnd => return found,
            Event::MappingStart(..) | Event::SequenceStart(..) => {
                let map = matches!(event, Event::MappingStart(..));
                open.push(Open { map, has_key: false });
                continue;
            }
            Event::MappingEnd | Event::SequenceEnd => drop(open.pop()),
            Event::Scalar(..) | Event::Alias(_) => {}
            _ => continue,
        }
        // A node is complete. It is either a key or a key's value.
        let Some(parent) = open.last_mut().filter(|parent| parent.map) else { continue };
        if std::mem::replace(&mut parent.has_key, false) {
            path.pop();
            continue;
        }
        parent.has_key = true;
        let name = if let Event::Scalar(name, ..) = event { name } else { "?".to_owned() };
        note(&path, &name, &mut found);
        path.push(name);
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_section_is_found_under_other_names_and_in_other_places() {
        for (text, expected) in [
            ("Multi_kv_config: {primary: memberlist}", "Multi_kv_config"),
            ("multi-kv-config: {primary: memberlist}", "multi-kv-config"),
            ("multi_kv_conf:\n  primary: memberlist", "multi_kv_conf"),
            ("multiKvConfig: {}", "multiKvConfig"),
            ("mulit_kv_config: {}", "mulit_kv_config"),
            ("multi_kv: {}", "multi_kv"),
            ("overrides:\n  a: {b: [1, {c: 2}]}\n  multi_kv_config: {}", "overrides.multi_kv_config"),
            ("[a, b]: 1\n---\nx: [{y: {multi_kv_config: 1}}]", "x.y.multi_kv_config"),
            ("{\n\t\"a\": {\"multi_kv_config\": {}}\n}", "a.multi_kv_config"),
        ] {
            assert_eq!(places(text), [expected], "{text}");
        }
    }

    #[test]
    fn our_section_in_its_place_and_what_others_have_are_none_of_them() {
        for text in [
            "",
            "multi_kv_config: {primary: memberlist}\noverrides: {tenant: {max: 1, multi: 2, kv_config: 3}}",
            "multi_kv_config: {multi_kv_config: 1}",
            "ingester_limits: {a: multi_kv_config}\nlist: [multi_kv_config]",
            "{\"multi_kv_config\": {\"mirror_enabled\": true}}",
            "a: [\nmulti_kv: 1",
        ] {
            assert_eq!(places(text), [""; 0], "{text}");
        }
        let many = (0..100).map(|number| format!("multi_kv_{number}: 1\n")).collect::<String>();
        assert_eq!(places(&many).len(), NAMED);
    }
}
