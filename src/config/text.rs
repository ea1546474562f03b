//! Parses a file into a tree of values, with resource limits.
//!
//! The `config` crate's parsers are recursive, and its YAML parser copies a node for every alias. A small file could
//! therefore overflow the stack or exhaust memory. Size, nesting and an upper bound on alias expansion are checked
//! before parsing. A parser panic is returned as an error.

mod merge;

use std::collections::HashMap;
use std::fs;
use std::io::{ErrorKind, Read};
use std::path::Path;

use ::config::{FileFormat, Format, Map, Value, ValueKind};

/// Maximum size of a static or runtime configuration file: 1 MiB.
pub const MAX_FILE_BYTES: u64 = 1 << 20;

/// Maximum nesting depth.
pub(super) const MAX_DEPTH: usize = 64;

/// Maximum indentation of a line. Each nesting level takes at least half a column, so this bounds the parser's
/// recursion.
const MAX_INDENT: usize = 256;

/// Maximum dots in a TOML line, where `a.b.c` nests without brackets.
const MAX_TOML_DOTS: usize = 512;

/// Maximum size of a YAML text after alias expansion.
const MAX_EXPANDED: usize = 4 << 20;

/// The top level of a file.
pub(super) type TopLevel = Map<String, Value>;

/// Why a file could not be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FileError {
    NotFound,
    Permission,
    TooLarge,
    Other(String),
}

/// Reads a regular file up to the size limit, following symbolic links.
pub(super) fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    let explain = |e: std::io::Error| match e.kind() {
        ErrorKind::NotFound => FileError::NotFound,
        ErrorKind::PermissionDenied => FileError::Permission,
        _ => FileError::Other(e.to_string()),
    };
    // Check the file type first, because opening a pipe blocks until it has a writer.
    if !fs::metadata(path).map_err(explain)?.is_file() {
        return Err(FileError::Other("it is not a regular file".to_owned()));
    }
    let mut bytes = Vec::new();
    fs::File::open(path).map_err(explain)?.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes).map_err(explain)?;
    if bytes.len() as u64 > MAX_FILE_BYTES { Err(FileError::TooLarge) } else { Ok(bytes) }
}

/// Parses one document.
pub(super) fn parse(bytes: &[u8], format: FileFormat) -> Result<TopLevel, String> {
    let text = std::str::from_utf8(bytes).map_err(|e| format!("not UTF-8: {e}"))?;
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    check_no_nul(text)?;
    if is_blank(text) {
        return Ok(TopLevel::new());
    }
    match format {
        FileFormat::Yaml => {
            check_indentation(text)?;
            check_aliases(text)?;
        }
        FileFormat::Toml => check_dots(text)?,
        // serde_json stops at 128 levels by itself.
        _ => {}
    }
    let parsed = std::panic::catch_unwind(|| format.parse(None, text).map_err(|e| without_excerpt(&e.to_string())));
    let table = parsed.unwrap_or_else(|_| Err("the parser failed on this file".to_owned()))?;
    if table.values().any(|value| deeper_than(value, MAX_DEPTH - 1)) {
        return Err(format!("nested deeper than {MAX_DEPTH} levels"));
    }
    if format == FileFormat::Yaml { merge::merged(table) } else { Ok(table) }
}

/// Removes the TOML parser's source excerpt from an error message, because it may contain a secret.
fn without_excerpt(reason: &str) -> String {
    let is_said = |line: &&str| !line.trim_start_matches(|c: char| c == ' ' || c.is_ascii_digit()).starts_with('|');
    reason.lines().filter(is_said).collect::<Vec<_>>().join(": ")
}

/// Rejects NUL characters. The YAML parser treats one as the end of input, and partly written files often contain them.
pub(super) fn check_no_nul(text: &str) -> Result<(), String> {
    match text.lines().position(|line| line.contains('\0')) {
        Some(line) => Err(format!("line {}: contains a NUL character; the file is damaged or is not text", line + 1)),
        None => Ok(()),
    }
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

fn check_indentation(text: &str) -> Result<(), String> {
    for (number, line) in text.split(['\n', '\r']).enumerate() {
        if line.bytes().take_while(|b| b" \t-?:".contains(b)).count() > MAX_INDENT {
            return Err(format!("line {}: indented by more than {MAX_INDENT} columns", number + 1));
        }
    }
    Ok(())
}

fn check_dots(text: &str) -> Result<(), String> {
    let deep = text.lines().position(|line| line.bytes().filter(|b| *b == b'.').count() > MAX_TOML_DOTS);
    deep.map_or(Ok(()), |line| {
        Err(format!("line {}: more than {MAX_TOML_DOTS} dots, so its keys may be nested too deeply", line + 1))
    })
}

/// A possible YAML anchor (`&name`) or alias (`*name`), with its byte offset.
struct Mark<'a> {
    alias: bool,
    name: &'a str,
    start: usize,
}

/// Finds all possible anchors and aliases. Quotes and comments are not parsed, so it may find too many but never too
/// few.
fn marks(text: &str) -> impl Iterator<Item = Mark<'_>> {
    // After one of these characters the parser is inside a scalar, name or comment, where no anchor or alias can begin.
    let inside = |c: char| c.is_alphanumeric() || "_\"'*&\\./#=+~$".contains(c);
    let in_name = |c: char| !c.is_ascii_whitespace() && !",[]{}\0\u{feff}".contains(c);
    let mut before = None;
    let mut skip_to = 0;
    text.char_indices().filter_map(move |(start, c)| {
        let previous = before.replace(c);
        if start < skip_to || !matches!(c, '*' | '&') || previous.is_some_and(inside) {
            return None;
        }
        let rest = text.get(start + 1..)?;
        let name = rest.get(..rest.find(|c| !in_name(c)).unwrap_or(rest.len()))?;
        if name.is_empty() {
            return None;
        }
        skip_to = start + 1 + name.len();
        Some(Mark { alias: c == '*', name, start })
    })
}

/// Checks that expanding aliases cannot exhaust memory.
///
/// An alias repeats a node located between its anchor and itself, so it adds at most the expanded size of that span.
/// The parser also keeps one copy of every anchored node.
fn check_aliases(text: &str) -> Result<(), String> {
    let mut anchors: HashMap<&str, usize> = HashMap::new();
    let mut anchor_count = 0_usize;
    let mut repeated = 0_usize;
    for mark in marks(text) {
        let grown = mark.start.saturating_add(repeated);
        if !mark.alias {
            anchors.entry(mark.name).or_insert(grown);
            anchor_count += 1;
        } else if let Some(from) = anchors.get(mark.name) {
            repeated = repeated.saturating_add(grown - from);
        }
    }
    // Without anchors nothing is copied, and the parser rejects any alias.
    if anchor_count == 0 || text.len().saturating_add(repeated).saturating_mul(anchor_count + 1) <= MAX_EXPANDED {
        return Ok(());
    }
    Err("YAML anchors and aliases could expand to an excessive size; write the values out instead".to_owned())
}

#[cfg(test)]
mod tests;
