//! Groups the blockers of a migration, so that a reason that many nodes share is shown once.

use std::collections::BTreeMap;

use annulus_core::cold::ColdSort as _;
use maud::{Markup, html};

use crate::http::pages::display::{count, visible};
use crate::http::pages::parts::{Tone, badge, message, names};

/// Maximum different reasons shown for one gate.
const MAX_REASONS: usize = 5;

/// The nodes that report each reason.
type Reasons = BTreeMap<String, Vec<String>>;

/// Blockers by gate and state.
#[derive(Default)]
pub(super) struct Blockers(BTreeMap<(String, String), Reasons>);

impl Blockers {
    /// Adds a blocker. `gate` may be empty, and `node` is `None` if the blocker concerns the whole fleet.
    pub(super) fn add(&mut self, gate: &str, state: &str, reason: &str, node: Option<&str>) {
        let reasons = self.0.entry((gate.to_owned(), state.to_owned())).or_default();
        reasons.entry(reason.to_owned()).or_default().extend(node.map(str::to_owned));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn blocks(&self, gate: &str) -> bool {
        self.0.keys().any(|(blocked, _)| blocked == gate)
    }

    pub(super) fn has_state(&self, state: &str) -> bool {
        self.0.keys().any(|(_, found)| found == state)
    }

    pub(super) fn list(&self) -> Markup {
        html! {
            @if !self.is_empty() {
                ul.rows.blockers {
                    @for ((gate, state), reasons) in &self.0 {
                        li {
                            @if !gate.is_empty() { strong { (visible(gate)) } " " }
                            (badge(if state == "closed" { Tone::Bad } else { Tone::Warn }, state))
                            (list_reasons(reasons))
                        }
                    }
                }
            }
        }
    }
}

/// Renders the reasons, starting with those that the most nodes report.
fn list_reasons(reasons: &Reasons) -> Markup {
    let mut reasons: Vec<_> = reasons.iter().collect();
    reasons.cold_sort_by_key(|(_, nodes)| std::cmp::Reverse(nodes.len()));
    let (shown, others) = reasons.split_at(reasons.len().min(MAX_REASONS));
    let other_nodes: Vec<&String> = others.iter().flat_map(|(_, nodes)| nodes.iter()).collect();
    html! {
        @for (reason, nodes) in shown {
            p {
                (message(reason))
                @if !nodes.is_empty() { small { (count(nodes.len(), "node")) ": " (names(nodes.as_slice(), 0)) } }
            }
        }
        @if !others.is_empty() { p { (count(others.len(), "other reason")) small { (names(&other_nodes, 0)) } } }
    }
}
