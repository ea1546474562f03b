//! The migration history: charts of the mirror's backlog and lag, and a list of steps.

use std::fmt::Write as _;
use std::time::{Duration, UNIX_EPOCH};

use maud::{Markup, html};

use crate::http::pages::display::{count, span, visible};
use crate::node::{MigrationHistory, MirrorSample};

/// Size of a chart, which is stretched to the page width.
const WIDTH: usize = 600;
const HEIGHT: usize = 60;

/// Maximum number of steps shown. The API returns the rest.
const MAX_STEPS: usize = 30;

pub(crate) fn draw(past: &MigrationHistory) -> Markup {
    let waited = past.samples.iter().map(|sample| sample.outbox_len).max().unwrap_or_default();
    let lag = past.samples.iter().map(|sample| sample.mirror_lag_ms).max().unwrap_or_default();
    html! {
        h2 { "History" }
        @if past.samples.len() > 1 {
            (chart(past, &format!("Mirror backlog: peak of {}", count(waited, "key")), |one| one.outbox_len as u64))
            (chart(past, &format!("Mirror lag: peak of {}", span(lag)), |one| one.mirror_lag_ms))
        }
        @if past.steps.is_empty() { p { "No migration events since this node started." } }
        ol.events {
            @for step in past.steps.iter().rev().take(MAX_STEPS) { li { (time(step.at_unix_ms)) " " (visible(&step.what)) } }
        }
    }
}

/// Draws one value over time. The caption gives the essentials as text.
fn chart(past: &MigrationHistory, caption: &str, figure: impl Fn(&MirrorSample) -> u64) -> Markup {
    let most = past.samples.iter().map(&figure).max().unwrap_or_default().max(1);
    let last = past.samples.len().saturating_sub(1).max(1);
    let mut points = String::new();
    for (number, sample) in past.samples.iter().enumerate() {
        let (x, y) = (number * WIDTH / last, HEIGHT as u64 - figure(sample) * HEIGHT as u64 / most);
        let _ = write!(points, "{x},{y} ");
    }
    html! {
        figure {
            figcaption { (caption) " in the last " (span(last as u64 * 10_000)) }
            svg.curve viewBox={ "0 -1 " (WIDTH) " " (HEIGHT + 2) } preserveAspectRatio="none" aria-hidden="true" {
                polyline points=(points.trim_end()) {}
            }
        }
    }
}

fn time(unix_ms: u64) -> Markup {
    let at = rfc3339(unix_ms);
    html! { time datetime=(at) { (at.get(11..19).unwrap_or_default()) } }
}

/// Renders a date and time.
pub(crate) fn date(unix_ms: u64) -> Markup {
    let at = rfc3339(unix_ms);
    html! { time datetime=(at) { (at.replace('T', " ").replace('Z', " UTC")) } }
}

/// Formats a timestamp. It may come from another node's clock, so it is clamped to the end of year 9999.
fn rfc3339(unix_ms: u64) -> String {
    let at = Duration::from_millis(unix_ms).min(Duration::from_secs(253_402_300_799));
    humantime::format_rfc3339_seconds(UNIX_EPOCH + at).to_string()
}
