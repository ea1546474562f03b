//! Output formatting: text for people, JSON for scripts.

pub(crate) mod log;
pub(crate) mod log_format;
pub(crate) mod table;
pub(crate) mod verdict;

use std::borrow::Cow;
use std::fmt::Display;
use std::io::{self, IsTerminal as _, Write as _};
use std::sync::{LazyLock, Once};
use std::time::{Duration, SystemTime};

use annulus::internal::format_duration;
use annulus::migration::Rollback;
use annulus_core::escape::{printable, printable_json};
use serde::Serialize;
use serde_json::Value;

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object.
    Json,
}

impl Format {
    /// Prints a result in this format.
    pub(crate) fn print(self, json: &impl Serialize, text: impl FnOnce() -> String) -> anyhow::Result<()> {
        self.try_print(json, || Ok(text()))
    }

    /// Like [`print`](Self::print), for text whose formatting can fail.
    pub(crate) fn try_print(
        self,
        json: &impl Serialize,
        text: impl FnOnce() -> anyhow::Result<String>,
    ) -> anyhow::Result<()> {
        match self {
            Self::Text => print_text(&text()?),
            Self::Json => print_text(&printable_json(&serde_json::to_string(json)?)),
        }
    }
}

/// Prints `text`, adding a final newline unless the text is empty or has one. Colours are kept only on a terminal, and
/// only if `NO_COLOR` is not set.
pub(crate) fn print_text(text: &str) -> anyhow::Result<()> {
    let mut stdout = anstream::stdout().lock();
    stdout.write_all(text.as_bytes())?;
    if !text.is_empty() && !text.ends_with('\n') {
        stdout.write_all(b"\n")?;
    }
    Ok(stdout.flush()?)
}

/// Prepares for the next `--watch` refresh: clears a terminal, or prints an empty line to other outputs.
pub(crate) fn clear_screen(output: Format) -> anyhow::Result<()> {
    match output {
        Format::Json => Ok(()),
        Format::Text if io::stdout().is_terminal() => print_text("\u{1b}[2J\u{1b}[H"),
        Format::Text => print_text("\n"),
    }
}

pub(crate) fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

/// Makes untrusted text safe for a terminal by escaping characters that could move the cursor, change colours or
/// reverse the writing direction.
pub(crate) fn escape(text: &str) -> String {
    printable(text).into_owned()
}

/// Formats a key for standard output. A file or pipe gets the exact name, so that other commands accept it, unless the
/// name has control characters. Warns about the first name that is escaped.
pub(crate) fn key_name(key: &str) -> Cow<'_, str> {
    static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());
    static WARNED: Once = Once::new();

    let shown = if *IS_TERMINAL || key.contains(char::is_control) { printable(key) } else { key.into() };
    if shown != key {
        WARNED.call_once(|| {
            log::print_stderr(&format!(
                "warning: names such as {shown} are escaped, so other commands will not find those keys. For the exact \
                 names, run `annulus kv list --output json`"
            ));
        });
    }
    shown
}

/// Formats JSON on one line, safe for a terminal. JSON itself escapes only the control characters below 0x20.
pub(crate) fn compact_json(value: &Value) -> String {
    printable_json(&value.to_string()).into_owned()
}

/// Formats indented JSON, safe for a terminal.
pub(crate) fn pretty(value: &Value) -> String {
    printable_json(&serde_json::to_string_pretty(value).unwrap_or_default()).into_owned()
}

/// Formats a table cell: escaped for the terminal, or `-` if empty.
pub(crate) fn cell(text: impl Display) -> String {
    match escape(&text.to_string()) {
        empty if empty.is_empty() => "-".to_owned(),
        text => text,
    }
}

/// Like [`cell`], for an optional value.
pub(crate) fn optional(text: Option<impl Display>) -> String {
    text.map_or_else(|| "-".to_owned(), cell)
}

/// Formats a duration given in milliseconds.
pub(crate) fn millis(millis: u64) -> String {
    format_duration(Duration::from_millis(millis))
}

/// Formats the rollback state as `safe`, `STALE (12s)` or `impossible`.
pub(crate) fn rollback(rollback: Rollback) -> String {
    match rollback {
        Rollback::Stale { age_ms } => format!("STALE ({})", millis(age_ms)),
        other => other.to_string(),
    }
}

/// The last Unix timestamp with a four-digit year.
const MAX_TIMESTAMP: u64 = 253_402_300_799;

/// Formats milliseconds since the Unix epoch as a UTC time, such as `2027-01-31 02:00:00`.
pub(crate) fn date(unix_ms: i64) -> String {
    let since = Duration::from_secs((u64::try_from(unix_ms).unwrap_or_default() / 1000).min(MAX_TIMESTAMP));
    let date = humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + since).to_string();
    date.replace('T', " ").replace('Z', "")
}

/// Returns the terminal's width, or `None` if standard output is not a terminal.
pub(crate) fn columns() -> Option<usize> {
    let size = io::stdout().is_terminal().then(terminal_size::terminal_size).flatten();
    size.map(|(width, _)| usize::from(width.0))
}

/// Like [`millis`], rounded down to whole seconds.
pub(crate) fn whole_seconds(millis: u64) -> String {
    format_duration(Duration::from_secs(millis / 1000))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn terminal_control_characters_in_names_are_escaped() {
        assert_eq!(escape("a\u{1b}[31mb\r\n\u{202e}c"), "a\\u001b[31mb\\r\\n\\u202ec");
        assert_eq!(escape("zürich-\"1\""), "zürich-\"1\"");
    }

    #[test]
    fn json_output_escapes_terminal_control_characters() {
        let value = json!({ "a": "\u{9b}31m\u{202e}\u{1b}", "ü": "\"\\" });
        let text = pretty(&value);
        assert!(!text.chars().any(|symbol| symbol != '\n' && (symbol.is_control() || symbol == '\u{202e}')), "{text}");
        assert_eq!(serde_json::from_str::<Value>(&text).ok(), Some(value));
    }
}
