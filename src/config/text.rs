//! Parses a file into a tree of values, with resource limits.
//!
//! Parsers are recursive, and a YAML alias copies a node. A small file could therefore overflow the stack or exhaust
//! memory, so size, nesting and alias expansion are limited. A parser panic is returned as an error.

pub(crate) mod hidden;
pub(super) mod json;
mod merge;
mod tree;
pub(crate) mod yaml;

use std::borrow::Cow;
use std::io::ErrorKind;
use std::path::Path;

use ::config::{FileFormat, Format, Map, Value, ValueKind};
use annulus_core::text::TextError;

use super::error::{ConfigProblem, FileError};

/// Maximum size of a static configuration file: 1 MiB.
pub(super) const MAX_FILE_BYTES: u64 = 1 << 20;

/// Maximum nesting depth.
pub(super) const MAX_DEPTH: usize = 64;

/// Maximum dots in a TOML line, where `a.b.c` nests without brackets.
const MAX_TOML_DOTS: usize = 512;

/// Maximum number of warnings about the syntax of the files.
const MAX_WARNINGS: usize = 16;

/// The top level of a file.
pub type TopLevel = Map<String, Value>;

/// Reads a regular file of at most `limit` bytes, following symbolic links.
pub(super) fn read(path: &Path, limit: u64) -> Result<Vec<u8>, FileError> {
    let file = path.to_owned();
    crate::text_file::read_bytes(path, limit).map_err(|error| match error {
        TextError::Io(error) if error.kind() == ErrorKind::NotFound => FileError::NotFound { file },
        TextError::Io(error) if error.kind() == ErrorKind::PermissionDenied => FileError::Permission { file },
        TextError::TooLarge(_) => FileError::TooLarge { file, limit },
        other => FileError::Unreadable { file, reason: other.to_string() },
    })
}

/// Decodes the content of a file and normalises its line ends.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, String> {
    Ok(match annulus_core::text::decode(bytes).map_err(|error| error.to_string())? {
        Cow::Borrowed(text) => with_line_feeds(text),
        Cow::Owned(text) => Cow::Owned(with_line_feeds(&text).into_owned()),
    })
}

/// Parses one document. Appends a warning for each part of the text that has no effect.
pub(super) fn parse(text: &str, format: FileFormat, warnings: &mut Vec<ConfigProblem>) -> Result<TopLevel, String> {
    if is_blank(text) {
        return Ok(TopLevel::new());
    }
    match format {
        FileFormat::Yaml => return merge::merged(only_document(tree::build(text, false, warnings)?)?),
        FileFormat::Toml => check_dots(text)?,
        // JSON needs no depth check here, because serde_json itself stops at 128 levels.
        _ => check_repeated_keys(text, warnings)?,
    }
    let parsed = std::panic::catch_unwind(|| format.parse(None, text).map_err(|e| without_excerpt(&e.to_string())));
    let table = parsed.unwrap_or_else(|_| Err("the parser failed on this file".to_owned()));
    let table = table.map_err(|reason| hidden::explain(text, reason))?;
    if table.values().any(|value| deeper_than(value, MAX_DEPTH - 1)) {
        return Err(format!("nested deeper than {MAX_DEPTH} levels"));
    }
    Ok(table)
}

/// Parses a YAML document in which every scalar but null is a string, so that `007` and `2.10` keep their text.
pub fn parse_verbatim(text: &str) -> Result<TopLevel, String> {
    only_document(parse_documents(text)?)
}

/// Like [`parse_verbatim`], but returns every document that is not empty.
pub fn parse_documents(text: &str) -> Result<Vec<TopLevel>, String> {
    tree::build(text, true, &mut Vec::new())?.into_iter().map(merge::merged).collect()
}

/// Returns the document of a file that must have at most one.
pub fn only_document(mut documents: Vec<TopLevel>) -> Result<TopLevel, String> {
    if documents.len() > 1 {
        return Err("the file has several YAML documents, separated by `---`; keep one, or merge them".to_owned());
    }
    Ok(documents.pop().unwrap_or_default())
}

/// Converts the line ends to LF if any of them is a lone CR, which `str::lines` does not recognise.
pub(super) fn with_line_feeds(text: &str) -> Cow<'_, str> {
    match text.split('\r').skip(1).all(|rest| rest.starts_with('\n')) {
        true => Cow::Borrowed(text),
        false => Cow::Owned(text.replace("\r\n", "\n").replace('\r', "\n")),
    }
}

/// Warns about repeated JSON keys. Unlike YAML and TOML, JSON allows them, and only the last one counts.
fn check_repeated_keys(text: &str, warnings: &mut Vec<ConfigProblem>) -> Result<(), String> {
    let reason = "appears more than once in a JSON file, and all but the last are ignored; merge them into one";
    let mut check = |entry: &json::Entry<'_>| {
        if entry.repeated {
            warn(warnings, entry.path.chars().take(200).collect(), reason);
        }
    };
    json::keys(text, &mut check).map_err(|error| hidden::explain(text, error.to_string()))
}

/// Adds a warning, unless its key is under an `x-` key, whose content is ignored anyway.
fn warn(warnings: &mut Vec<ConfigProblem>, key: String, reason: &str) {
    let is_ignored = key.split('.').any(|name| name.starts_with("x-"));
    if !is_ignored && warnings.len() < MAX_WARNINGS && warnings.iter().all(|known| known.key != key) {
        warnings.push(ConfigProblem { key, reason: reason.to_owned() });
    }
}

/// Removes the TOML parser's source excerpt from an error message, because it may contain a secret.
fn without_excerpt(reason: &str) -> String {
    let is_said = |line: &&str| !line.trim_start_matches(|c: char| c == ' ' || c.is_ascii_digit()).starts_with('|');
    reason.lines().filter(is_said).collect::<Vec<_>>().join(": ")
}

/// Returns `true` if the text has only blank lines, comments and document markers.
fn is_blank(text: &str) -> bool {
    text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#') || line == "---" || line == "...")
}

fn deeper_than(value: &Value, levels: usize) -> bool {
    match &value.kind {
        ValueKind::Table(table) => levels == 0 || table.values().any(|v| deeper_than(v, levels - 1)),
        ValueKind::Array(items) => levels == 0 || items.iter().any(|v| deeper_than(v, levels - 1)),
        _ => false,
    }
}

fn check_dots(text: &str) -> Result<(), String> {
    let deep = text.lines().position(|line| line.bytes().filter(|b| *b == b'.').count() > MAX_TOML_DOTS);
    deep.map_or(Ok(()), |line| {
        Err(format!("line {}: more than {MAX_TOML_DOTS} dots, so its keys may be nested too deeply", line + 1))
    })
}

#[cfg(test)]
mod tests;
