//! The settings of one process, after its flags have been applied to its file.

use std::collections::BTreeMap;

use ::config::Value;

use super::values::{boolean, items, plain};
use annulus::internal::config::Variables;

/// A process's settings and the components that it runs.
#[derive(Default)]
pub(super) struct Settings {
    /// Values by dotted key. Every scalar is a string.
    pub(super) values: BTreeMap<String, Value>,
    /// The items of `-target`, and the components that they include.
    pub(super) targets: Vec<String>,
}

impl Settings {
    /// Returns a scalar as it was written, unless it is missing or empty.
    pub(super) fn text(&self, key: &str) -> Option<String> {
        plain(self.values.get(key)?).filter(|text| !text.is_empty())
    }

    /// Like [`text`](Self::text), but replaces variables with their defaults. Returns `None` if one has no default.
    pub(super) fn resolved(&self, key: &str) -> Option<String> {
        Variables::default().expand(&self.text(key)?).ok()
    }

    pub(super) fn is(&self, key: &str, value: &str) -> bool {
        self.resolved(key).is_some_and(|text| text == value)
    }

    pub(super) fn switch(&self, key: &str) -> Option<bool> {
        boolean(&self.resolved(key)?)
    }

    pub(super) fn is_on(&self, key: &str) -> bool {
        self.switch(key) == Some(true)
    }

    /// Returns `true` if the key has a scalar or list that is not empty.
    pub(super) fn is_set(&self, key: &str) -> bool {
        self.values.get(key).and_then(items).is_some_and(|items| !items.is_empty())
    }

    /// Returns the full keys under a section.
    pub(super) fn keys_under(&self, section: &str) -> Vec<String> {
        let prefix = format!("{section}.");
        self.values.keys().filter(|key| key.starts_with(&prefix)).cloned().collect()
    }

    pub(super) fn has_section(&self, section: &str) -> bool {
        !self.keys_under(section).is_empty()
    }

    pub(super) fn runs(&self, component: &str) -> bool {
        self.targets.iter().any(|target| target == component)
    }

    /// Sets a key unless the input sets it.
    pub(super) fn set_default(&mut self, key: &str, value: impl Into<Value>) {
        self.values.entry(key.to_owned()).or_insert_with(|| value.into());
    }

    /// Copies the value of `from` to `key`, unless the input sets `key`.
    pub(super) fn inherit(&mut self, key: &str, from: &str) {
        if let Some(value) = self.values.get(from).cloned() {
            self.set_default(key, value);
        }
    }
}
