//! Converts a dskit file or command line to an Annulus file, with comments for the settings that were not carried over.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use ::config::{FileFormat, Value, ValueKind};

use super::converted::Converted;
use super::flags;
use super::mapping::RUNTIME_CONFIG;
use super::rings::Program;
use super::translate::Translator;
use super::values::items;
use crate::config::error::ConfigError;
use crate::config::load::expand_env::Variables;
use crate::config::load::{parse_text, read_file};
use crate::config::text::{self, TopLevel};
use crate::config::units::split_list;

/// Converts a Mimir, Loki or Tempo configuration to an Annulus configuration.
#[derive(Clone)]
#[must_use = "a converter does nothing until `convert` is called"]
pub struct Converter {
    program: Program,
    text: Option<String>,
    file: PathBuf,
    flags: Vec<String>,
    expand: Option<Variables>,
}

/// Omits the input, which may contain secrets.
impl fmt::Debug for Converter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { program, file, .. } = self;
        f.debug_struct("Converter").field("program", program).field("file", file).finish_non_exhaustive()
    }
}

impl Converter {
    /// Creates a converter for the given program's configuration.
    pub fn new(program: Program) -> Self {
        Self { program, text: None, file: "theirs.yaml".into(), flags: Vec::new(), expand: None }
    }

    /// Reads the input from a file that contains either YAML or command-line arguments, one per line.
    ///
    /// # Errors
    /// Returns an error if the file cannot be read or is not text.
    pub fn file(self, path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        let (path, bytes) = (path.as_ref(), read_file(path.as_ref())?);
        let text = text::decode(&bytes).map_err(|reason| ConfigError::Syntax { file: path.to_owned(), reason })?;
        Ok(Self { file: path.to_owned(), ..self.text(text) })
    }

    /// Uses a string as the input instead of a file.
    pub fn text(self, text: impl Into<String>) -> Self {
        Self { text: Some(text.into()), ..self }
    }

    /// Adds command-line arguments. As in dskit, they override the file.
    pub fn flags<I: IntoIterator<Item: Into<String>>>(mut self, arguments: I) -> Self {
        self.flags.extend(arguments.into_iter().map(Into::into));
        self
    }

    /// Expands `${NAME}` from this process's environment during the conversion. By default, placeholders are kept for
    /// [`Loader::expand_env`](crate::config::Loader::expand_env).
    pub fn expand_env(self) -> Self {
        Self { expand: Some(Variables::from_process()), ..self }
    }

    /// Runs the conversion.
    ///
    /// # Errors
    /// Returns [`ConfigError::Syntax`] if the input cannot be parsed.
    pub fn convert(self) -> Result<Converted, ConfigError> {
        let text = text::with_line_feeds(self.text.as_deref().unwrap_or_default());
        let (mut table, mut arguments) = (TopLevel::new(), self.flags);
        match flags::in_file(&text) {
            Some(in_file) => arguments.splice(..0, in_file).for_each(drop),
            None => {
                table =
                    parse_text(text.as_bytes(), FileFormat::Yaml, &self.file, self.expand.as_ref(), &mut Vec::new())?;
            }
        }
        let mut work = Translator::new(self.program);
        flatten("", &table, &mut work.given);
        let flags = flags::read(self.program, &arguments);
        for (key, values) in flags.values {
            // As in dskit, a repeatable flag appends to the file's list. For other flags, the last value wins.
            let value = if is_repeatable(&key) {
                let in_file = work.given.get(&key).and_then(items).unwrap_or_default();
                let given = values.iter().flat_map(|value| split_list(value)).map(str::to_owned);
                Value::from(in_file.into_iter().chain(given).collect::<Vec<String>>())
            } else {
                values.last().cloned().unwrap_or_default().into()
            };
            work.given.insert(key, value);
        }
        work.add_header(&self.file, &flags.others);
        work.gossip();
        work.rings();
        work.node();
        work.apply(RUNTIME_CONFIG, "runtime_config", "runtime_config", "", false);
        work.comment_unused();
        Ok(work.finish(&self.file))
    }
}

/// Returns `true` if the key's flag is repeatable.
fn is_repeatable(key: &str) -> bool {
    ["join_members", "rejoin_seed_nodes", "bind_addr", "endpoints", "interface_names"]
        .iter()
        .any(|end| key.ends_with(end))
}

/// Collects all values under their full dotted keys.
fn flatten(path: &str, table: &TopLevel, into: &mut BTreeMap<String, Value>) {
    for (name, value) in table {
        let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
        match &value.kind {
            ValueKind::Nil => {}
            ValueKind::Table(table) => flatten(&path, table, into),
            _ => drop(into.insert(path, value.clone())),
        }
    }
}
