//! The migration page: current stage, blockers, next step and rollback status.

pub(crate) mod guide;
pub(super) mod history;

use annulus_core::guide::Stage;
use annulus_core::migration::Phase;
use maud::{Markup, html};

use super::display::{count, name, percent, span, visible};
use super::layout::page;
use crate::config::runtime::{MultiKvConfig, RuntimeConfig};
use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::handlers::migration;
use crate::http::response::Response;
use crate::http::types::{Fleet, FleetNode, GuidedMove, MigrationStatus, Preflight, Rollback, StoreKind};
use crate::node::Node;

/// Returns the caption shown under a stage's name.
const fn title(stage: Stage) -> &'static str {
    match stage {
        Stage::Wired => "Both stores configured",
        Stage::Dual => "Writes go to both stores",
        Stage::Shadow => "New store has all data",
        Stage::Flipped => "Reads use the new store",
        Stage::Sealed => "Old store retired",
        Stage::Clean => "Migration finished",
    }
}

pub(in crate::http) async fn status(call: Call) -> Result<Response, ApiError> {
    if !call.wants_page() {
        return migration::status(call).await;
    }
    let body = match call.node().migration() {
        None => html! {
            p {
                "This node has one store, " strong { (call.node().store().kind()) }
                ". To migrate to another store, start by setting " code { "kv.store: multi" } "."
            }
        },
        Some(status) => html! {
            (progress_bar(&status, call.node().stage().unwrap_or(Stage::Wired)))
            @let guided = call.node().guide_status().await;
            // Once the old store is retired it is expected to go stale, so hide the gates and comparisons.
            @if let Some(over) = call.node().guided_move().filter(|guided| guided.over) {
                (retired_notice(&over))
                @if let Some(guided) = &guided { (guide::panel(&call, guided)) }
            } @else {
                @let fleet = call.fleet.query_or_cached(call.node()).await;
                @match &guided {
                    Some(guided) => { (guide::panel(&call, guided)) },
                    None => { (next(&status, &fleet)) },
                }
                (gates(&status, &fleet))
                (figures(&status))
                (rollback_status(&status))
            }
            @if let Some(past) = call.node().migration_history() { (history::draw(&past)) }
        },
    };
    Ok(page(&call, "migration", "Migration", &body))
}

/// Renders a one-line summary of the store and the migration stage.
pub(super) fn summary_line(node: &Node) -> Markup {
    html! {
        @match node.migration() {
            None => { (node.store().kind()) },
            Some(status) => {
                @let stage = node.stage().unwrap_or(Stage::Wired);
                (status.primary) " (secondary: " (status.secondary) "); migration stage " (stage) ": "
                (title(stage).to_lowercase())
                @let closed = status.gates.iter().filter(|gate| !gate.open).count();
                @if closed > 0 && status.phase == Phase::Dual { "; " (count(closed, "gate")) " not open" }
            },
        }
    }
}

/// Returns the last completed step: 0 before mirroring, 1 while mirroring, 2 after the flip.
fn step(status: &MigrationStatus) -> usize {
    match (status.phase, status.mirror_enabled) {
        (Phase::Flipped, _) => 2,
        (_, true) => 1,
        (_, false) => 0,
    }
}

/// Renders the notice that the old store has been retired.
fn retired_notice(over: &GuidedMove) -> Markup {
    let since = u64::try_from(over.since_unix_ms).unwrap_or_default();
    html! {
        section aria-labelledby="over" {
            h2 id="over" { "The migration is " (over.stage) }
            p {
                "Since " (history::date(since)) ", only " (over.to) " is read and written. " (over.from)
                " is no longer updated, so rollback is not possible."
            }
            p { "Remaining steps:" }
            ul { @for step in &over.next_steps { li { code { (step) } } } }
        }
    }
}

fn progress_bar(status: &MigrationStatus, now: Stage) -> Markup {
    html! {
        ol.rail aria-label="Stages" {
            @for stage in Stage::ALL {
                li.done[stage <= now] aria-current=[(stage == now).then_some("step")] {
                    span { @if stage <= now { "✓ " } (stage) } br; (title(stage))
                }
            }
        }
        @if status.waiting_for_runtime {
            p { strong.bad { "▲ Writes are held" } " until the runtime file is loaded or the empty store is filled." }
        }
        @if let Some(flip) = &status.pending_flip {
            p {
                strong.bad { "▲ The flip to " (flip.to) " has been blocked" } " for " (span(flip.since_ms)) ": "
                (visible(&flip.reason))
            }
        }
    }
}

/// Returns the flip's blockers: those of the fleet's verdict, and the nodes that gave no preflight result.
fn flip_blockers(fleet: &Fleet) -> Vec<String> {
    let reason = |node: &FleetNode| match (&node.summary, &node.error) {
        (_, Some(error)) => Some(format!("{} {error}", node.name)),
        (Some(said), None) if said.preflight.is_none() => {
            Some(format!("{} has one store only, {}", node.name, said.store))
        }
        _ => None,
    };
    let nodes: Vec<_> = fleet.nodes.iter().filter_map(|node| node.summary.as_ref()?.preflight.as_ref()).collect();
    let blockers = Preflight::verdict(&nodes, &[]).blockers;
    let blockers = blockers.iter().map(|blocker| format!("{blocker} [{}: {}]", blocker.gate, blocker.state));
    fleet.nodes.iter().filter_map(reason).chain(blockers).collect()
}

/// Renders the configuration to apply next. A flip is suggested only if the fleet's verdict is safe.
fn next(status: &MigrationStatus, fleet: &Fleet) -> Markup {
    let file = |mirror: bool, primary: Option<StoreKind>| {
        RuntimeConfig { multi_kv_config: MultiKvConfig { mirror_enabled: Some(mirror), primary } }.to_yaml()
    };
    let in_the_way = if step(status) == 1 { flip_blockers(fleet) } else { Vec::new() };
    let (about, text) = match step(status) {
        0 => ("Enable mirroring, so that every node writes to both stores.", Some(file(true, None))),
        1 if !in_the_way.is_empty() => ("The flip is blocked until every gate is open on every node:", None),
        1 => ("All nodes are ready. Switch reads to the new store.", Some(file(true, Some(status.secondary)))),
        _ => (
            "When you no longer need to roll back, configure the new store as the only store, one node at a time. \
             Leave the runtime file unchanged until the last node has restarted.",
            Some(format!("kv:\n  store: {}\n", status.primary)),
        ),
    };
    html! {
        section aria-labelledby="next" {
            h2 id="next" { "Next" }
            p { (about) }
            @if !in_the_way.is_empty() { ul { @for one in in_the_way.iter().take(20) { li { (visible(one)) } } } }
            @if !in_the_way.is_empty() {
                p {
                    "If you have checked an unknown gate yourself, get the verdict without it from "
                    code { "annulus migrate preflight --all --override GATE=REASON" } "."
                }
            }
            @if let Some(text) = text {
                p { @if step(status) < 2 { "In the runtime file of all nodes:" } @else { "In the configuration of each node:" } }
                pre tabindex="0" { (text) }
            }
        }
    }
}

/// Renders the gates of every node, and this node's gates with their reasons.
fn gates(status: &MigrationStatus, fleet: &Fleet) -> Markup {
    html! {
        h2 { "Gates" }
        p { "These checks must pass on every node before reads switch to " (status.secondary) "." }
        @if fleet.nodes.len() > 1 { (matrix(status, fleet)) }
        @for wrong in &fleet.wrong { p { strong.bad { "▲ " } (visible(wrong)) } }
        ul.gates {
            @for gate in &status.gates {
                li {
                    @if gate.open { span.fine { "✓ open" } } @else { strong.bad { "▲ " (gate.state()) } }
                    " " strong { (gate.name) } ": " (visible(&gate.reason))
                    @if let Some(warning) = &gate.warning { "; " (visible(warning)) }
                }
            }
        }
    }
}

fn matrix(status: &MigrationStatus, fleet: &Fleet) -> Markup {
    html! {
        div.wide {
            table {
                thead {
                    tr { th scope="col" { "Node" } @for gate in &status.gates { th scope="col" { (gate.name) } } }
                }
                tbody {
                    @for node in &fleet.nodes {
                        tr {
                            th scope="row" { (name(&node.name)) }
                            @match node.summary.as_ref().and_then(|said| said.preflight.as_ref()) {
                                None => td colspan=(status.gates.len()) { "unknown" },
                                Some(said) => @for wanted in &status.gates {
                                    td {
                                        @match said.gates.iter().find(|gate| gate.name == wanted.name) {
                                            None => "–",
                                            Some(gate) if gate.open => span.fine title=(visible(&gate.reason)) { "✓ open" },
                                            Some(gate) => { strong.bad { "▲ " (gate.state()) } small { (visible(&gate.reason)) } },
                                        }
                                    }
                                },
                            }
                        }
                    }
                }
            }
        }
        h3 { "On this node" }
    }
}

fn figures(status: &MigrationStatus) -> Markup {
    html! {
        h2 { "Mirror status" }
        dl {
            dt { "Mirror backlog" }
            dd {
                (count(status.outbox_len, "key"))
                @if status.outbox_len > 0 { ", the oldest queued for " (span(status.oldest_outbox_age_ms)) }
            }
            dt { "Mirror lag" }
            dd { (span(status.mirror_lag_ms)) }
            dt { "Store comparison" }
            dd {
                @match (&status.parity, &status.parity_error) {
                    (_, Some(error)) => strong.bad { "▲ failed: " (visible(error)) },
                    (None, None) => "not run yet",
                    (Some(parity), None) => {
                        @if parity.equal { "equal" } @else { "different" } ", " (span(parity.age_ms))
                        " ago; a flip would change the primary owner of " (percent(parity.ownership_delta))
                        " of the keys and the replicas of " (percent(parity.replica_set_delta))
                    }
                }
            }
            @if let Some(error) = &status.last_error_secondary { dt { "Last error" } dd { (visible(error)) } }
            @for value in &status.large_values {
                dt { "Large value" }
                dd { (name(&value.key)) " has " (value.size) " bytes; the limit is " (value.limit) }
            }
        }
    }
}

fn rollback_status(status: &MigrationStatus) -> Markup {
    html! {
        h2 { "Rollback" }
        p {
            @match status.rollback {
                _ if step(status) < 2 => {
                    span.fine { "● Not needed yet: " } "this node still reads " (status.primary)
                    ". To cancel the migration, disable mirroring."
                },
                Rollback::Safe => {
                    span.fine { "● Safe: " } (status.secondary)
                    " has all data. To roll back, set it as the primary in the runtime file."
                },
                Rollback::Stale { age_ms } => {
                    strong.bad { "▲ Not safe yet: " } (status.secondary) " lacks the writes of the last " (span(age_ms))
                    ". Enable mirroring, and wait until this shows Safe."
                },
                Rollback::Impossible => strong.bad {
                    "■ Impossible: the old store is being decommissioned (" code { "migration.teardown" } ")."
                },
            }
        }
    }
}
