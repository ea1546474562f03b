//! Formatting of times, percentages, sizes and names for display.

use std::fmt::Write as _;
use std::time::{Duration, UNIX_EPOCH};

use annulus_core::escape::is_hidden;
pub(super) use annulus_core::plural::count;
use maud::{Markup, html};

/// Formats a duration using its two largest units.
pub(super) fn span(millis: u64) -> String {
    let (seconds, tenths) = (millis / 1000, millis % 1000 / 100);
    match seconds {
        0..10 => format!("{seconds}.{tenths} s"),
        10..60 => format!("{seconds} s"),
        60..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3600..86400 => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{} d {} h", seconds / 86400, seconds % 86400 / 3600),
    }
}

/// Formats an age in seconds. A negative age is in the future.
pub(super) fn ago(seconds: i64) -> String {
    match u64::try_from(seconds) {
        Ok(seconds @ 0..10) => format!("{seconds} s ago"),
        Ok(seconds) => format!("{} ago", span(seconds.saturating_mul(1000))),
        Err(_) => format!("{} ahead", span(seconds.unsigned_abs().saturating_mul(1000))),
    }
}

/// Formats a fraction from 0 to 1 as a percentage.
pub(super) fn percent(share: f64) -> String {
    match share * 100.0 {
        // Do not round a share just below 1 up to "100 %".
        most if (99.5..99.9999).contains(&most) => "> 99 %".to_owned(),
        whole if whole >= 10.0 || whole == 0.0 => format!("{whole:.0} %"),
        part if part >= 0.1 => format!("{part:.1} %"),
        _ => "< 0.1 %".to_owned(),
    }
}

/// Formats a timestamp. It may come from another node's clock, so it is clamped to the end of year 9999.
pub(super) fn rfc3339(unix_ms: u64) -> String {
    let at = Duration::from_millis(unix_ms).min(Duration::from_secs(253_402_300_799));
    humantime::format_rfc3339_seconds(UNIX_EPOCH + at).to_string()
}

/// Renders a date and time.
pub(super) fn date(unix_ms: u64) -> Markup {
    let at = rfc3339(unix_ms);
    html! { time datetime=(at) { (at.replace('T', " ").replace('Z', " UTC")) } }
}

/// Formats a size in B, KiB or MiB.
pub(super) fn bytes(size: usize) -> String {
    match size {
        0..1024 => format!("{size} B"),
        1024..1_048_576 => format!("{:.1} KiB", size as f64 / 1024.0),
        _ => format!("{:.1} MiB", size as f64 / 1_048_576.0),
    }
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
    fn times_and_shares_are_short() {
        let spans = [(0, "0.0 s"), (1_250, "1.2 s"), (59_999, "59 s"), (61_000, "1 min 1 s"), (90_000_000, "1 d 1 h")];
        for (millis, text) in spans {
            assert_eq!(span(millis), text);
        }
        assert_eq!([ago(3), ago(75), ago(-20)], ["3 s ago", "1 min 15 s ago", "20 s ahead"]);
        assert_eq!([0.0, 0.0001, 0.012, 0.5, 1.0].map(percent), ["0 %", "< 0.1 %", "1.2 %", "50 %", "100 %"]);
        assert_eq!(percent(0.998), "> 99 %");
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
