//! Formatting of dates, sizes and names for display.

use std::fmt::Write as _;
use std::time::Duration;

use annulus_core::escape::is_hidden;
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

/// Escapes characters that are invisible or change how adjacent text is displayed.
pub(super) fn visible(text: &str) -> String {
    text.chars().fold(String::with_capacity(text.len()), |mut shown, character| {
        if is_hidden(character) {
            // Writing into a string cannot fail.
            let _ = write!(shown, "{}", character.escape_unicode());
        } else {
            shown.push(character);
        }
        shown
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_short() {
        assert_eq!([bytes(900), bytes(2048), bytes(3 << 20)], ["900 B", "2.0 KiB", "3.0 MiB"]);
    }

    #[test]
    fn names_escape_html_and_invisible_characters() {
        let hostile = "<script>alert(1)</script>\u{202e}\n&\"'";
        let shown = name(hostile).into_string();
        assert_eq!(shown, "<bdi>&lt;script&gt;alert(1)&lt;/script&gt;\\u{202e}\\u{a}&amp;&quot;'</bdi>");
        assert_eq!(visible("ingester-ä-東京"), "ingester-ä-東京");
    }
}
