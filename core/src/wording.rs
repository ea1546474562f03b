//! Lists, shortened texts, percentages and ages, as messages, commands and pages show them.

use std::fmt::Display;
use std::time::{Duration, UNIX_EPOCH};

/// Returns the ending of a list that omits `omitted` items: ` and 7 more`, or nothing.
#[must_use]
pub fn and_more(omitted: usize) -> String {
    if omitted == 0 { String::new() } else { format!(" and {omitted} more") }
}

/// Lists up to `limit` items, as in `a, b` or `a, b and 7 more`.
#[must_use]
pub fn list(items: impl IntoIterator<Item: Display>, limit: usize) -> String {
    list_with(", ", items, limit)
}

/// Like [`list`], with another separator for items that contain commas.
#[must_use]
pub fn list_with(separator: &str, items: impl IntoIterator<Item: Display>, limit: usize) -> String {
    let mut items = items.into_iter().fuse();
    let listed: Vec<String> = items.by_ref().take(limit).map(|item| item.to_string()).collect();
    listed.join(separator) + &and_more(items.count())
}

/// Lists up to `limit` of `total` names as part of a sentence, as in `a, b and c` or `a, b and 7 more`.
#[must_use]
pub fn list_names<'a>(names: impl Iterator<Item = &'a str>, total: usize, limit: usize) -> String {
    let named: Vec<&str> = names.take(limit).collect();
    match (named.as_slice(), total.saturating_sub(named.len())) {
        ([first @ .., last], 0) if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        (_, omitted) => named.join(", ") + &and_more(omitted),
    }
}

/// Shortens a text to at most `limit` characters, and marks the cut with `…`. Splits a word only if it is the first.
#[must_use]
pub fn shorten(text: &str, limit: usize) -> String {
    if text.chars().nth(limit).is_none() {
        return text.to_owned();
    }
    let mut kept: String = text.chars().take(limit).collect();
    match kept.rfind(char::is_whitespace) {
        Some(end) => kept.truncate(end),
        None => _ = kept.pop(),
    }
    kept + "…"
}

/// Formats a share as a percentage, as in `25 %`, `19.2 %` or `0.04 %`. Never rounds a part to 0 % or 100 %.
#[must_use]
pub fn percent(share: f64) -> String {
    /// Larger than the rounding error in a sum of shares, and smaller than the share of one key.
    const NOISE: f64 = 1e-12;
    let rounded = match share {
        ..NOISE => 0.0,
        NOISE..0.01 => (share * 1e4).round().max(1.0) / 100.0,
        _ if share < 1.0 - NOISE => (share * 1e3).round().min(999.0) / 10.0,
        _ => (share * 1e3).round() / 10.0,
    };
    format!("{rounded} %")
}

/// Formats a duration in one unit, rounded down, as in `4 min`.
#[must_use]
pub fn rounded_duration(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Like [`rounded_duration`], for a number of milliseconds.
#[must_use]
pub fn rounded_millis(millis: u64) -> String {
    rounded_duration(Duration::from_millis(millis))
}

/// Formats an age in seconds, as in `4 min ago`, or `ahead by 4 min` if it is negative.
#[must_use]
pub fn ago(seconds: i64) -> String {
    let apart = rounded_duration(Duration::from_secs(seconds.unsigned_abs()));
    if seconds < 0 { format!("ahead by {apart}") } else { format!("{apart} ago") }
}

/// Formats a size in B, KiB or MiB.
#[must_use]
pub fn bytes(size: usize) -> String {
    match size {
        0..1024 => format!("{size} B"),
        1024..1_048_576 => format!("{:.1} KiB", size as f64 / 1024.0),
        _ => format!("{:.1} MiB", size as f64 / 1_048_576.0),
    }
}

/// Formats a timestamp. It may come from another node's clock, so it is clamped to the end of year 9999.
#[must_use]
pub fn rfc3339(unix_ms: u64) -> String {
    let at = Duration::from_millis(unix_ms).min(Duration::from_secs(253_402_300_799));
    humantime::format_rfc3339_seconds(UNIX_EPOCH + at).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_counts_the_items_that_it_omits() {
        assert_eq!([0, 1, 2, 5].map(|last| list(1..=last, 2)), ["", "1", "1, 2", "1, 2 and 3 more"]);
        let names = |total| list_names(["a", "b", "c"].into_iter().take(total), total, 3);
        assert_eq!([0, 1, 3, 9].map(names), ["", "a", "a, b and c", "a, b, c and 6 more"]);
    }

    #[test]
    fn a_text_is_shortened_between_words() {
        let shortened = [13, 12, 8, 7, 3].map(|limit| shorten("één two three", limit));
        assert_eq!(shortened, ["één two three", "één two…", "één two…", "één…", "éé…"]);
    }

    #[test]
    fn a_part_is_never_rounded_to_nothing_or_everything() {
        assert_eq!([-0.0, 1e-9, 0.0042, 0.1923, 0.25].map(percent), ["0 %", "0.01 %", "0.42 %", "19.2 %", "25 %"]);
        assert_eq!([1.0 - 1e-9, 1.0 - f64::EPSILON, 1.706].map(percent), ["99.9 %", "100 %", "170.6 %"]);
    }

    #[test]
    fn an_age_has_one_unit() {
        assert_eq!([119, 120, 172_800, -7200].map(ago), ["119 s ago", "2 min ago", "2 days ago", "ahead by 2 h"]);
    }
}
