//! The entries of the manual's generated reference pages.
//!
//! Each setting, metric, problem and log event has an entry of its own instead of a row in a table. Its heading gives
//! it an anchor, and its text wraps at any width. `annulus_testkit::checks::entries` parses this format.

#[cfg(test)]
pub(crate) mod page;

use std::fmt;

/// One entry, which `Display` writes as Markdown.
pub(crate) struct Entry {
    name: String,
    facts: Vec<String>,
    description: String,
    notes: Vec<String>,
}

impl Entry {
    /// Returns an entry with a description of whole sentences.
    pub(crate) fn new(name: impl Into<String>, description: impl Into<String>) -> Self {
        Self { name: name.into(), facts: Vec::new(), description: description.into(), notes: Vec::new() }
    }

    /// Adds a short value to the line above the description, unless the value is empty.
    pub(crate) fn fact(mut self, label: &str, value: &str) -> Self {
        if !value.is_empty() {
            self.facts.push(format!("**{label}:** {value}."));
        }
        self
    }

    /// Adds a paragraph below the description, unless the text is empty.
    pub(crate) fn note(mut self, label: &str, text: &str) -> Self {
        if !text.is_empty() {
            self.notes.push(format!("**{label}:** {text}"));
        }
        self
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\n### `{}`", self.name)?;
        if !self.facts.is_empty() {
            writeln!(f, "\n{}", self.facts.join(" "))?;
        }
        writeln!(f, "\n{}", self.description)?;
        self.notes.iter().try_for_each(|note| writeln!(f, "\n{note}"))
    }
}

/// Returns the names as code, separated by commas.
pub(crate) fn code_list(names: &[impl AsRef<str>]) -> String {
    names.iter().map(|name| format!("`{}`", name.as_ref())).collect::<Vec<_>>().join(", ")
}
