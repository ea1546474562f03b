//! The converter's output while it is being built: Annulus keys with values, and comments on the other settings.

use std::collections::BTreeMap;

use annulus_core::cold::CollectMap as _;
use annulus_core::escape::is_hidden;
use yaml_rust2::{Yaml, YamlEmitter};

use annulus::internal::config::schema;
use annulus::internal::config::yaml_writer::{self, Line};

/// Keys with their values, and comments.
#[derive(Debug, Default)]
pub(super) struct Draft {
    /// Values by dotted key, including ring indexes.
    values: BTreeMap<String, Yaml>,
    /// Pairs of section and comment.
    comments: Vec<(String, String)>,
}

impl Draft {
    /// Sets a key unless it is already set. Returns the existing value if it differs.
    pub(super) fn set(&mut self, key: &str, value: Yaml) -> Option<&Yaml> {
        let known = self.values.entry(key.to_owned()).or_insert_with(|| value.clone());
        (*known != value).then_some(&*known)
    }

    /// Sets a key, replacing any existing value.
    pub(super) fn put(&mut self, key: &str, value: Yaml) {
        self.values.insert(key.to_owned(), value);
    }

    pub(super) fn values(&self) -> impl Iterator<Item = (&str, &Yaml)> {
        self.values.iter().map(|(key, value)| (key.as_str(), value))
    }

    /// Removes a key. Returns `true` if it was set.
    pub(super) fn drop(&mut self, key: &str) -> bool {
        self.values.remove(key).is_some()
    }

    /// Returns the value of `key` if it is a string or an unquoted `${…}` variable. The latter is stored as
    /// `Yaml::Real`.
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        match self.values.get(key)? {
            Yaml::String(text) | Yaml::Real(text) => Some(text),
            _ => None,
        }
    }

    /// Adds a comment to a section such as `memberlist` or `rings[0]`. An empty section means the top of the file.
    pub(super) fn add_comment(&mut self, section: &str, text: String) {
        if !self.comments.iter().any(|(_, said)| *said == text) {
            self.comments.push((section.to_owned(), text));
        }
    }

    /// Renders the file, with keys in the order of the reference.
    pub(super) fn yaml(&self) -> String {
        let values: BTreeMap<String, String> =
            self.values().map(|(key, value)| (key.to_owned(), render(value))).collect_map();
        let mut lines: Vec<Line<'_>> = Vec::new();
        self.push_comments("", &mut lines);
        for section in schema::children("") {
            if !schema::LISTS.contains(&section) {
                for key in schema::KEYS.iter().filter(|key| below(&key.path, section)) {
                    lines.extend(values.get_key_value(&key.path).map(|(key, value)| Line::Key(key, value, "")));
                }
                self.push_comments(section, &mut lines);
                continue;
            }
            for index in 0.. {
                let item = format!("{section}[{index}]");
                let keys = schema::KEYS.iter().filter_map(|key| {
                    let name = key.path.strip_prefix(section)?.strip_prefix("[].")?;
                    values.get_key_value(&format!("{item}.{name}"))
                });
                let before = lines.len();
                lines.extend(keys.map(|(key, value)| Line::Key(key, value, "")));
                if lines.len() == before {
                    break;
                }
                self.push_comments(&item, &mut lines);
            }
        }
        yaml_writer::yaml(lines)
    }

    fn push_comments<'a>(&'a self, section: &str, lines: &mut Vec<Line<'a>>) {
        let of_section = self.comments.iter().filter(|(of, _)| of == section);
        lines.extend(of_section.map(|(section, text)| Line::Comment(section, text)));
    }
}

/// Serialises a value on one line.
pub(super) fn render(value: &Yaml) -> String {
    match value {
        Yaml::Array(items) => format!("[{}]", items.iter().map(render).collect::<Vec<_>>().join(", ")),
        // The emitter does not quote some strings that need it, such as `0o17`. A JSON string is valid YAML.
        Yaml::String(text) if text.contains(is_hidden) || Yaml::from_str(text) != *value => {
            serde_json::Value::from(text.as_str()).to_string()
        }
        _ => {
            let mut document = String::new();
            // Writing to a string cannot fail.
            let _ = YamlEmitter::new(&mut document).dump(value);
            document.trim_start_matches("---\n").to_owned()
        }
    }
}

fn below(path: &str, section: &str) -> bool {
    path.strip_prefix(section).is_some_and(|rest| rest.starts_with('.'))
}
