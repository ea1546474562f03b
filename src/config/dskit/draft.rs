//! The converter's output while it is being built: Annulus keys with values, and comments on the other settings.

use std::collections::BTreeMap;

use crate::config::schema;
use crate::config::yaml_writer::{self, Line};

/// Keys with their values as YAML, and comments.
#[derive(Debug, Default)]
pub(super) struct Draft {
    /// Values by dotted key, including ring indexes.
    values: BTreeMap<String, String>,
    /// Pairs of section and comment.
    comments: Vec<(String, String)>,
}

impl Draft {
    /// Sets a key unless it is already set. Returns the existing value if it differs.
    pub(super) fn set(&mut self, key: &str, value: String) -> Option<&str> {
        let known = self.values.entry(key.to_owned()).or_insert_with(|| value.clone());
        (*known != value).then_some(known.as_str())
    }

    /// Sets a key, replacing any existing value.
    pub(super) fn put(&mut self, key: &str, value: impl Into<String>) {
        self.values.insert(key.to_owned(), value.into());
    }

    /// Removes a key. Returns `true` if it was set.
    pub(super) fn drop(&mut self, key: &str) -> bool {
        self.values.remove(key).is_some()
    }

    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    /// Adds a comment to a section such as `memberlist` or `rings[0]`. An empty section means the top of the file.
    pub(super) fn add_comment(&mut self, section: &str, text: String) {
        if !self.comments.iter().any(|(_, said)| *said == text) {
            self.comments.push((section.to_owned(), text));
        }
    }

    /// Renders the file, with keys in the order of the reference.
    pub(super) fn yaml(&self) -> String {
        let mut lines: Vec<Line<'_>> = Vec::new();
        self.push_comments("", &mut lines);
        for section in schema::children("") {
            if !schema::LISTS.contains(&section) {
                for key in schema::KEYS.iter().filter(|key| below(&key.path, section)) {
                    lines.extend(self.values.get_key_value(&key.path).map(|(key, value)| Line::Key(key, value, "")));
                }
                self.push_comments(section, &mut lines);
                continue;
            }
            for index in 0.. {
                let item = format!("{section}[{index}]");
                let keys = schema::KEYS.iter().filter_map(|key| {
                    let name = key.path.strip_prefix(section)?.strip_prefix("[].")?;
                    self.values.get_key_value(&format!("{item}.{name}"))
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

fn below(path: &str, section: &str) -> bool {
    path.strip_prefix(section).is_some_and(|rest| rest.starts_with('.'))
}
