//! The overview's list of recent changes.

use maud::{Markup, html};

use crate::actors::diagnostics::disclosure::Disclosure;
use crate::actors::diagnostics::history::{Change, Impact, WINDOW};
use crate::http::pages::display::{ago, count, rfc3339, rounded_duration};
use crate::http::pages::parts::{self, Tone, message, names};
use crate::node::Node;

/// The number of changes that are visible before the user expands the list.
const UNFOLDED: usize = 6;

pub(super) fn card(node: &Node, disclosure: Disclosure) -> Markup {
    let mut recent = node.recent_changes();
    let all = recent.changes.len();
    recent.changes.retain(|change| !(change.can_name_keys && disclosure.hides_values()));
    let hidden = all - recent.changes.len();
    let (newest, older) = recent.changes.split_at(recent.changes.len().min(UNFOLDED));
    let uptime = node.uptime();
    let body = html! {
        @if all == 0 { p.quiet { "Nothing changed." } } @else { (list(node, newest)) }
        @if !older.is_empty() {
            details id="older-changes" { summary { (count(older.len(), "earlier change")) } (list(node, older)) }
        }
        @if hidden > 0 { p.quiet { "Log in to see " (count(hidden, "change")) " that can name keys." } }
        @if recent.truncated { p.quiet { "There were too many changes to keep. The log has the earlier ones." } }
        @else if uptime < WINDOW {
            p.quiet { "This node started " (rounded_duration(uptime)) " ago and has no earlier history." }
        }
    };
    parts::card("changes", &format!("Changes in the last {} minutes", WINDOW.as_secs() / 60), &body)
}

fn list(node: &Node, changes: &[Change]) -> Markup {
    let now = node.env().instant();
    html! {
        ol.events {
            @for change in changes {
                @let tone = match change.impact {
                    Impact::Good => Tone::Good,
                    Impact::Neutral => Tone::Neutral,
                    Impact::Warning => Tone::Warn,
                    Impact::Bad => Tone::Bad,
                };
                @let at = rfc3339(u64::try_from(change.at.unix_millis()).unwrap_or_default());
                @let age = now.saturating_duration_since(change.at.mono).as_secs();
                li {
                    span.symbol.(tone.class()) aria-hidden="true" { (tone.symbol()) }
                    span {
                        (message(&change.title))
                        @if !change.subjects.is_empty() { ": " strong { (names(&change.subjects, change.more)) } }
                    }
                    time datetime=(at) title=(at) { (ago(i64::try_from(age).unwrap_or(i64::MAX))) }
                }
            }
        }
    }
}
