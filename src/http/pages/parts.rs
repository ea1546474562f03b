//! Components that several pages use: cards, tables, badges, commands and the health verdict.

use annulus_core::wording::and_more;
use maud::{Markup, Render, html};

use super::display::{name, percent, visible};
use crate::http::call::Call;
use crate::node::Health;

/// Maximum names in a list. The rest are counted.
const MAX_NAMES: usize = 8;

/// The colour of a status. Each also has a symbol, so that colour is never the only signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tone {
    Good,
    Neutral,
    Warn,
    Bad,
}

impl Tone {
    /// Returns the tone and the label for a verdict.
    pub(super) const fn of_verdict(health: Health, starting: bool) -> (Self, &'static str) {
        match health {
            Health::Healthy => (Self::Good, "Healthy"),
            Health::Degraded if starting => (Self::Neutral, "Starting"),
            Health::Degraded => (Self::Warn, "Degraded"),
            Health::Failing => (Self::Bad, "Failing"),
        }
    }

    /// Returns the CSS class.
    pub(super) const fn class(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Neutral => "neutral",
            Self::Warn => "warn",
            Self::Bad => "bad",
        }
    }

    pub(super) const fn symbol(self) -> &'static str {
        match self {
            Self::Good => "✓",
            Self::Neutral => "●",
            Self::Warn | Self::Bad => "▲",
        }
    }
}

pub(super) fn badge(tone: Tone, text: impl Render) -> Markup {
    html! { span.badge.(tone.class()) { (tone.symbol()) " " (text) } }
}

/// Renders a titled panel. `id` must be unique on the page.
pub(super) fn card(id: &str, title: &str, body: &Markup) -> Markup {
    html! { section.card id=(id) { h2 { (title) } (body) } }
}

/// Renders a table that scrolls sideways if the screen is too narrow. `label` names it for screen readers.
pub(super) fn table(label: &str, columns: &[&str], rows: &Markup) -> Markup {
    table_with_head(label, &html! { @for column in columns { th scope="col" { (column) } } }, rows)
}

pub(super) fn table_with_head(label: &str, head: &Markup, rows: &Markup) -> Markup {
    html! {
        div.wide tabindex="0" role="group" aria-label=(label) { table { thead { tr { (head) } } tbody { (rows) } } }
    }
}

/// Renders a command or a file's content, with a copy button that the script reveals.
pub(super) fn snippet(text: &str) -> Markup {
    html! {
        div.snippet {
            pre { @for line in text.lines() { (visible(line)) "\n" } }
            button.copy type="button" { "Copy" }
        }
    }
}

/// Renders a share as a bar and a percentage. The `largest` share fills the bar.
pub(super) fn share_bar(share: f64, largest: f64) -> Markup {
    let width = format!("{:.0}%", 100.0 * share / largest);
    html! { svg.share aria-hidden="true" { rect width=(width) height="100%" {} } (percent(share)) }
}

/// Renders the outcome of a submitted form. The redirect after the submission passes it in the query parameter `done`.
pub(super) fn form_result(call: &Call) -> Markup {
    html! { @if let Some(done) = call.parameter("done") { p.done role="status" { (visible(done)) } } }
}

/// Renders a health verdict with its one-sentence `summary`, followed by `details`.
pub(super) fn verdict(health: Health, starting: bool, summary: &str, details: &Markup) -> Markup {
    let (tone, label) = Tone::of_verdict(health, starting);
    html! {
        section.verdict.(tone.class()) id="verdict" {
            h2 { span aria-hidden="true" { (tone.symbol()) " " } (label) }
            p.sentence { (message(summary)) }
            (details)
        }
    }
}

/// Renders the first few of `names`, followed by "and N more". N is the number of remaining names plus `more`.
pub(super) fn names(names: &[impl AsRef<str>], more: usize) -> Markup {
    let shown = names.len().min(MAX_NAMES);
    let more = more + names.len() - shown;
    html! {
        @for (place, one) in names.iter().take(shown).enumerate() {
            // The span prevents a line break between a name and its comma.
            @if place + 1 < shown { span.item { (name(one.as_ref())) "," } " " } @else { (name(one.as_ref())) }
        }
        (and_more(more))
    }
}

/// Renders a message, with the text between pairs of backticks as code.
pub(super) fn message(text: &str) -> Markup {
    let is_paired = text.matches('`').count().is_multiple_of(2);
    html! {
        @if is_paired {
            @for (place, part) in text.split('`').enumerate() {
                @if place.is_multiple_of(2) { (visible(part)) } @else { code { (visible(part)) } }
            }
        } @else { (visible(text)) }
    }
}

/// Renders a link to the page at `path` in `folder`. Renders only `text` if the name has no path.
pub(super) fn link_to(root: &str, folder: &str, path: Option<String>, text: impl Render) -> Markup {
    html! { @if let Some(path) = path { a href={ (root) (folder) "/" (path) } { (text) } } @else { (text) } }
}

/// Renders a link to another node's pages.
pub(super) fn node_link(node: &str, api: &str) -> Markup {
    html! { a href={ (api.trim_end_matches('/')) "/" } rel="noreferrer" { (name(node)) } }
}
