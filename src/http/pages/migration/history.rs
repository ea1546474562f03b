//! The migration history: charts of the mirror's backlog and lag, and a list of steps.

use std::collections::VecDeque;
use std::fmt::Write as _;

use annulus_core::cold::ColdSort as _;
use annulus_core::guide::{Epoch, Stage};
use maud::{Markup, html};

use crate::actors::migration::mirror::history::{MigrationHistory, MirrorSample};
use crate::http::pages::display::{count, rfc3339};
use crate::http::pages::parts::{card, message};

/// Width and height of a chart's coordinate system. The style sheet stretches it.
const SIZE: f64 = 100.0;

/// Maximum number of steps shown. The API returns the rest.
const MAX_STEPS: usize = 30;

pub(crate) fn draw(past: &MigrationHistory, decisions: &[Epoch]) -> Markup {
    let events = events(past, decisions);
    let steps = html! {
        @if events.is_empty() { p.quiet { "No migration events since this node started." } }
        @else {
            ol.events {
                @for (at, event) in events.iter().rev().take(MAX_STEPS) { li { span { (event) } (time(*at, " UTC")) } }
            }
        }
    };
    html! {
        div.split {
            (chart("Mirror backlog", &past.samples, |one| one.outbox_len as u64, |keys| count(keys, "key")))
            (chart("Mirror lag", &past.samples, |one| one.mirror_lag_ms, milliseconds))
        }
        (card("history", "History", &steps))
    }
}

/// Returns this node's events and the changes of stage, oldest first, each with its time.
///
/// The node reports phases, which lack some stages and add `flipping`. They are replaced by the stages of the stage
/// bar: the decided ones in a guided migration, and otherwise those that follow from the events.
fn events(past: &MigrationHistory, decisions: &[Epoch]) -> Vec<(u64, Markup)> {
    let time_of = |epoch: &Epoch| u64::try_from(epoch.unix_ms).unwrap_or_default();
    let is_guided = |at| decisions.iter().rfind(|epoch| time_of(epoch) <= at).is_some_and(|one| !one.is_released());
    let mut events = Vec::new();
    let mut stage = None;
    for step in &past.steps {
        let reached = match (step.step.as_str(), stage) {
            ("phase", _) => step.what.rsplit(' ').next().and_then(|phase| phase.parse().ok()),
            ("mirror_disabled", Some(Stage::Flipped)) => Some(Stage::Sealed),
            ("mirror_enabled", Some(Stage::Sealed)) => Some(Stage::Flipped),
            _ => None,
        };
        if step.step != "phase" {
            events.push((step.at_unix_ms, message(&step.what)));
        }
        if let Some(reached) = reached
            && stage.replace(reached) != Some(reached)
            && !is_guided(step.at_unix_ms)
        {
            events.push((step.at_unix_ms, html! { "this node reached " strong { (reached) } }));
        }
    }
    for [before, epoch] in decisions.array_windows() {
        if before.stage != epoch.stage {
            events.push((time_of(epoch), html! { "the fleet reached " strong { (epoch.stage) } }));
        }
    }
    events.cold_sort_by_key(|(at, _)| *at);
    events
}

/// Draws one value over time. The axes are HTML, so that their text keeps its size on every screen.
fn chart(
    title: &str,
    samples: &VecDeque<MirrorSample>,
    value: fn(&MirrorSample) -> u64,
    unit: fn(u64) -> String,
) -> Markup {
    let (Some(first), Some(last)) = (samples.front(), samples.back()) else { return html! {} };
    let start = first.at_unix_ms;
    let length = last.at_unix_ms.saturating_sub(first.at_unix_ms);
    if length == 0 {
        return html! {};
    }
    let peak = samples.iter().map(value).max().unwrap_or_default();
    let top = axis_maximum(peak);
    let mut points = String::new();
    for sample in samples {
        let x = sample.at_unix_ms.saturating_sub(start) as f64 / length as f64 * SIZE;
        let y = SIZE - value(sample) as f64 / top as f64 * SIZE;
        // Writing into a string cannot fail.
        let _ = write!(points, "{x:.1},{y:.1} ");
    }
    html! {
        figure.card {
            figcaption { h2 { (title) } span.quiet { "latest " (unit(value(last))) ", peak " (unit(peak)) } }
            div.chart aria-hidden="true" {
                div.y-axis { @for tick in [top, top / 2, 0] { span { (unit(tick)) } } }
                svg viewBox={ "0 0 " (SIZE) " " (SIZE) } preserveAspectRatio="none" {
                    @for y in [0.0, SIZE / 2.0, SIZE] { line x1="0" x2=(SIZE) y1=(y) y2=(y) {} }
                    polygon points={ "0," (SIZE) " " (points) (SIZE) "," (SIZE) } {}
                    polyline points=(points.trim_end()) {}
                }
                div.x-axis { (time(start, "")) (time(start + length / 2, "")) (time(start + length, " UTC")) }
            }
        }
    }
}

/// Returns the smallest of 2, 4, 10, 20, 40, 100 and so on that is at least `peak`. These are all even, so the middle
/// of the axis is a whole number.
fn axis_maximum(peak: u64) -> u64 {
    let mut candidates = (0..19).flat_map(|power| [2, 4, 10].map(|factor: u64| factor * 10_u64.pow(power)));
    candidates.find(|top| *top >= peak).unwrap_or(u64::MAX)
}

fn milliseconds(millis: u64) -> String {
    if millis < 1000 { format!("{millis} ms") } else { format!("{} s", (millis / 100) as f64 / 10.0) }
}

/// Renders the time of day, followed by `zone`.
fn time(unix_ms: u64, zone: &str) -> Markup {
    let at = rfc3339(unix_ms);
    html! { time datetime=(at) { (at.get(11..19).unwrap_or_default()) (zone) } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chart_labels_both_axes_and_places_samples_by_time() {
        let sample =
            |seconds: u64, mirror_lag_ms| MirrorSample { at_unix_ms: seconds * 1000, outbox_len: 0, mirror_lag_ms };
        let samples = VecDeque::from([sample(0, 0), sample(10, 3000), sample(40, 1000)]);
        let html = chart("Lag", &samples, |one| one.mirror_lag_ms, milliseconds).into_string();
        for part in ["<span>4 s</span><span>2 s</span><span>0 ms</span>", "00:00:20", "00:00:40 UTC", "25.0,25.0"] {
            assert!(html.contains(part), "{part}: {html}");
        }
        assert_eq!([0, 3, 10, 11, u64::MAX].map(axis_maximum), [2, 4, 10, 20, u64::MAX]);
    }
}
