//! Finds the invisible characters that text acquires when it is copied from a web page or a document.

use annulus_core::escape::is_hidden;

/// Describes the first invisible character other than a tab or a line end.
pub(in crate::config) fn describe_first(text: &str) -> Option<String> {
    let character = text.chars().find(|c| is_hidden(*c) && !c.is_ascii_whitespace())?;
    let name = match character {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => "a non-breaking space",
        _ => "an invisible character",
    };
    Some(format!("{name} (U+{:04X})", u32::from(character)))
}

/// Names the first line with an invisible character outside a comment.
pub fn locate(file: &str) -> Option<String> {
    file.lines().enumerate().find_map(|(index, line)| {
        let character = describe_first(line.split('#').next()?)?;
        Some(format!("line {} contains {character}", index + 1))
    })
}

/// Adds the position of an invisible character, if the file has one, to a parser's message.
pub(super) fn explain(file: &str, reason: String) -> String {
    match locate(file) {
        Some(place) => format!("{reason}; {place}, which may be the cause"),
        None => reason,
    }
}
