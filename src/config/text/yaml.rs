//! Reads YAML as a sequence of events. Every YAML file goes through this module, so all accept the same syntax.

use std::borrow::Cow;
use std::panic::{AssertUnwindSafe, catch_unwind};

use yaml_rust2::parser::{Event, Parser};

/// YAML's merge key.
pub(in crate::config) const MERGE: &str = "<<";

/// The handle of YAML's standard tags, such as `!!str`.
pub(in crate::config) const CORE_TAG: &str = "tag:yaml.org,2002:";

/// Maximum nesting depth of any YAML file, as in Go's parser. It bounds the memory for open lists and maps.
const MAX_NESTING: usize = 10_000;

/// A colon followed by a tab. YAML allows this, but the parser rejects a colon that is followed only by tabs. Each
/// `TAB` is therefore replaced with `PADDED_TAB` before parsing, and restored where it turns out to be part of a
/// scalar.
const TAB: &str = ":\t";
const PADDED_TAB: &str = ":\t \t \t";

/// Calls `visit` for each event of the text, and stops at the first error. Errors name the line.
pub(in crate::config) fn read(text: &str, mut visit: impl FnMut(Event) -> Result<(), String>) -> Result<(), String> {
    let padded = text.contains(TAB);
    let text = if padded { Cow::Owned(text.replace(TAB, PADDED_TAB)) } else { Cow::Borrowed(text) };
    let mut parser = Parser::new_from_str(&text);
    let mut depth = 0_usize;
    let read = || loop {
        let (mut event, mark) = parser.next_token().map_err(|error| error.to_string())?;
        match &mut event {
            Event::StreamEnd => return Ok(()),
            Event::Scalar(value, ..) if padded => *value = value.replace(PADDED_TAB, TAB),
            Event::MappingStart(..) | Event::SequenceStart(..) => depth += 1,
            Event::MappingEnd | Event::SequenceEnd => depth = depth.saturating_sub(1),
            _ => {}
        }
        if depth > MAX_NESTING {
            return Err(format!("line {}: nested deeper than {MAX_NESTING} levels", mark.line()));
        }
        visit(event).map_err(|reason| format!("line {}: {reason}", mark.line()))?;
    };
    // A parser panic must not kill the actor that reads the file.
    let result =
        catch_unwind(AssertUnwindSafe(read)).unwrap_or_else(|_| Err("the parser failed on this file".to_owned()));
    result.map_err(|reason| super::hidden::explain(&text, reason))
}

/// Parses YAML 1.1's additional boolean words, such as `yes` and `no`. As in Go, these words are booleans only where a
/// boolean is expected, so a zone can be named `no`.
pub fn boolean_word(text: &str) -> Option<bool> {
    match text {
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => Some(true),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => Some(false),
        _ => None,
    }
}
