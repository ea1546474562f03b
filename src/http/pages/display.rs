//! Formatting of dates, sizes, names and JSON for display.

use std::time::Duration;

use annulus_core::escape::{printable, printable_json};
pub(super) use annulus_core::plural::count;
pub(super) use annulus_core::wording::{ago, bytes, percent, rfc3339, rounded_duration, rounded_millis};
use maud::{Markup, html};

/// Formats a latency or a configured duration without rounding it.
pub(super) fn exact_millis(millis: u64) -> String {
    crate::config::format_duration(Duration::from_millis(millis))
}

/// Renders a date and time.
pub(super) fn date(unix_ms: u64) -> Markup {
    let at = rfc3339(unix_ms);
    html! { time datetime=(at) { (at.replace('T', " ").replace('Z', " UTC")) } }
}

/// Renders an untrusted name, isolating its text direction and escaping hidden characters.
pub(super) fn name(text: &str) -> Markup {
    html! { bdi { (visible(text)) } }
}

/// Escapes the characters that could disguise text. Ordinary spelling stays as written.
pub(super) fn visible(text: &str) -> String {
    printable(text).into_owned()
}

/// Renders JSON, or its beginning, with escapes that keep its meaning. Isolates the direction of each string that is
/// not ASCII, because a name and a value in a right-to-left script would otherwise swap places.
pub(super) fn json(text: &str) -> Markup {
    let text = printable_json(text);
    let mut is_escaped = false;
    let parts = text.split(|character: char| {
        let is_quote = character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        is_quote
    });
    html! {
        @for (place, part) in parts.enumerate() {
            @if place > 0 { "\"" }
            @if part.is_ascii() { (part) } @else { bdi { (part) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_short() {
        assert_eq!([bytes(900), bytes(2048), bytes(3 << 20)], ["900 B", "2.0 KiB", "3.0 MiB"]);
    }

    #[test]
    fn each_string_of_json_keeps_its_own_direction() {
        let shown = json("{\"نام\": \"ä\\\"\u{202e}\\\\\",\n\"a\": \"ü").into_string().replace("&quot;", "'");
        assert_eq!(shown, "{'<bdi>نام</bdi>': '<bdi>ä\\'\\u202e\\\\</bdi>',\n'a': '<bdi>ü</bdi>");
    }

    #[test]
    fn names_escape_html_and_invisible_characters() {
        let hostile = "<script>alert(1)</script>\u{202e}\n&\"'";
        let shown = name(hostile).into_string();
        assert_eq!(shown, "<bdi>&lt;script&gt;alert(1)&lt;/script&gt;\\u202e\\n&amp;&quot;'</bdi>");
        assert_eq!(visible("ingester-ä-東京"), "ingester-ä-東京");
    }
}
