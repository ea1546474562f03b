//! The migration page: current stage, blockers, next step and rollback status.

mod blockers;
mod guide;
pub(super) mod history;
pub(in crate::http) mod order;

use annulus_core::guide::Stage;
use annulus_core::kv::StoreName;
use annulus_core::migration::Phase;
use annulus_core::migration::gate_table::{PARITY, RESPONSE, blocks_flip, rollback_objection};
use annulus_core::migration::retirement::Retirement;
use maud::{Markup, html};

use self::blockers::Blockers;
use super::display::{count, date, exact_millis, name, percent, rounded_millis, visible};
use super::forms::refusal;
use super::layout::page;
use super::parts::{Tone, badge, card, message, snippet};
use crate::config::runtime::{MultiKvConfig, RuntimeConfig};
use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::handlers::members::observers;
use crate::http::handlers::migration;
use crate::http::response::Response;
use crate::http::state::FleetQuery;
use crate::http::types::{FleetNode, GuidedMove, MigrationStatus, Preflight, Rollback};
use crate::node::{Node, RingHandle};

/// Returns the caption shown under a stage's name.
const fn title(stage: Stage) -> &'static str {
    match stage {
        Stage::Wired => "Both stores configured",
        Stage::Dual => "Writes go to both stores",
        Stage::Shadow => "New store has all data",
        Stage::Flipped => "Reads use the new store",
        Stage::Sealed => "Mirroring stopped",
        Stage::Clean => "Migration finished",
    }
}

pub(in crate::http) async fn status(call: Call) -> Result<Response, ApiError> {
    if !call.wants_page() {
        return migration::status(call).await;
    }
    let body = match call.node().migration() {
        None => html! {
            (refusal(&call))
            p.notice {
                "This node has one store, " strong { (call.node().primary_store()) }
                ". To migrate to another store, start by setting " code { "kv.store: multi" } "."
            }
        },
        Some(status) => html! {
            // This scan is slow while a store is down, so the guide's status is read after it.
            @let retirement = call.shared.fleet.retirement(call.node()).await;
            @let guided = call.node().guide_status().await;
            @let status = call.node().migration().unwrap_or(status);
            (progress_bar(&status, call.node().stage().unwrap_or(Stage::Wired)))
            (stores(call.node(), &status))
            @if let Some(guided) = &guided { (guide::alerts(&call, guided)) } @else { (refusal(&call)) }
            // After the seal the old store is expected to go stale, so hide the gates and comparisons.
            @if let Some(over) = call.node().guided_move().filter(|guided| guided.over) {
                (sealed_notice(&over))
                @if let Some(guided) = &guided { (guide::panel(&call, guided)) }
            } @else {
                @let fleet = call.shared.fleet.query_or_cached(call.node()).await;
                @let blockers = flip_blockers(&call, &fleet);
                @if let Some(guided) = &guided { (guide::panel(&call, guided)) }
                div.split {
                    div {
                        @if guided.is_none() { (next(call.node(), &status, &blockers, retirement.as_ref())) }
                        @if let Some(own) = call.node().preflight() { (gates(call.node(), &own, &fleet, &blockers)) }
                    }
                    div {
                        (card("mirror", "Mirror status", &figures(&status, call.node())))
                        (card("rollback", "Rollback", &rollback_status(&status, call.node().guided_move().is_some())))
                    }
                }
            }
            @if let Some(retirement) = &retirement { (card("old-store", "Old store", &remaining_uses(retirement))) }
            @if let Some(past) = call.node().migration_history() {
                (history::draw(&past, &call.node().guide_log().map(|log| log.epochs).unwrap_or_default()))
            }
        },
    };
    Ok(page(&call, "migration", "Migration", &body))
}

/// Renders a one-line summary of the store and the migration stage.
pub(super) fn summary_line(node: &Node) -> Markup {
    html! {
        @match node.migration() {
            None => { (node.primary_store()) },
            Some(status) => {
                @let stage = node.stage().unwrap_or(Stage::Wired);
                (status.primary) " (secondary: " (status.secondary) ")"
                "; migration stage " (stage) ": "
                (title(stage).to_lowercase())
                @let closed = status.gates.iter().filter(|gate| !gate.open).count();
                @if closed > 0 && status.phase == Phase::Dual { "; " (count(closed, "gate")) " not open" }
            },
        }
    }
}

/// Returns the old store and the new one.
fn direction(node: &Node) -> (StoreName, StoreName) {
    node.guided_move().map_or_else(|| node.config().kv.multi.names().into(), |guided| (guided.from, guided.to))
}

/// Renders the direction of the migration, the stores that this node uses, and their failures.
fn stores(node: &Node, status: &MigrationStatus) -> Markup {
    let (old, new) = direction(node);
    let own = node.rings().iter().filter_map(RingHandle::own).find_map(|own| own.last_error.clone());
    html! {
        p.lead id="stores" {
            "The migration goes from " (old) " to " (new) ". This node's primary is " strong { (status.primary) }
            @if status.mirror_enabled && !node.is_observer() { ", and it mirrors writes to " (status.secondary) }
            "."
        }
        @if let Some(error) = own {
            p.alert id="primary-error" { strong { "▲ Writes to " (status.primary) " fail: " } (message(&error)) }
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

/// Renders the notice that rings and values have left the old store.
fn sealed_notice(over: &GuidedMove) -> Markup {
    let since = u64::try_from(over.since_unix_ms).unwrap_or_default();
    html! {
        section.card aria-labelledby="over" {
            h2 id="over" { "The migration is " (over.stage) }
            p {
                "Since " (date(since)) ", rings and values use only " (over.to) ". Their copy in "
                (over.from) " is no longer updated, so rollback is not possible."
            }
            p { "Remaining steps:" }
            @for step in &over.next_steps { (guide::next_step(step)) }
        }
    }
}

fn remaining_uses(retirement: &Retirement) -> Markup {
    html! {
        p { (retirement) "." }
        @if let Some(loss) = &retirement.data_loss {
            p { (badge(Tone::Warn, "warning")) " " (message(&loss.reason)) "." }
        }
        @if !retirement.uses.is_empty() {
            ul.rows {
                @for one in &retirement.uses {
                    @let tone = if one.unknown { Tone::Warn } else { Tone::Neutral };
                    li { (badge(tone, one.state())) " " (message(&one.reason)) }
                }
            }
        }
    }
}

fn progress_bar(status: &MigrationStatus, now: Stage) -> Markup {
    html! {
        ol.rail aria-label="Stages" {
            @for stage in Stage::ALL {
                li.passed[stage < now] aria-current=[(stage == now).then_some("step")] {
                    strong { @if stage < now { "✓ " } (stage) } " " (title(stage))
                }
            }
        }
        @if status.waiting_for_runtime {
            p.alert { strong { "▲ Writes are held" } " until the runtime file is loaded or the empty store is filled." }
        }
        @if let Some(flip) = &status.pending_flip {
            p.alert {
                strong { "▲ The flip to " (flip.to) " has been blocked" }
                " for " (rounded_millis(flip.since_ms)) ": "
                (visible(&flip.reason))
            }
        }
    }
}

/// Returns everything that blocks the flip: the blockers in the fleet's verdict, and each node that returned no
/// preflight result.
fn flip_blockers(call: &Call, fleet: &FleetQuery) -> Blockers {
    let reason = |node: &FleetNode| match (&node.summary, &node.error) {
        (_, Some(error)) => Some(format!("The node {error}")),
        (Some(said), None) if said.preflight.is_none() => {
            let store = said.store;
            Some(format!("The node has one store only, {store}"))
        }
        _ => None,
    };
    let nodes: Vec<_> = fleet.nodes.iter().filter_map(|node| node.summary.as_ref()?.preflight.as_ref()).collect();
    let mut blockers = Blockers::default();
    let observers = observers(call.node());
    for node in fleet.nodes.iter().filter(|node| !observers.contains(&node.name)) {
        if let Some(reason) = reason(node) {
            blockers.add(RESPONSE, "not checked", &reason, Some(&node.name));
        }
    }
    for blocker in Preflight::verdict(&nodes, &[]).blockers {
        blockers.add(&blocker.gate, &blocker.state.to_string(), &blocker.reason, blocker.node.as_deref());
    }
    blockers
}

/// Renders the configuration to apply next. A flip is suggested only if the fleet's verdict is safe.
fn next(node: &Node, status: &MigrationStatus, blockers: &Blockers, retirement: Option<&Retirement>) -> Markup {
    let file = |mirror: bool, primary: Option<StoreName>| {
        RuntimeConfig { multi_kv_config: MultiKvConfig { mirror_enabled: Some(mirror), primary } }.to_yaml()
    };
    let (about, text) = match step(status) {
        0 => ("Enable mirroring, so that every node writes to both stores.", Some(file(true, None))),
        1 if !blockers.is_empty() => ("The flip is blocked until every gate is open on every node.", None),
        1 => ("All nodes are ready. Switch reads to the new store.", Some(file(true, Some(status.secondary)))),
        _ if status.mirror_enabled => (
            "When you no longer need to roll back, stop mirroring to the old store.",
            Some(file(false, Some(status.primary))),
        ),
        _ if retirement.is_none_or(|found| !found.uses.is_empty()) => {
            ("Resolve the uses listed below before you remove the old store.", None)
        }
        _ => (
            "Configure the new store as the only store, one node at a time. Keep kv.prefix, kv.root and the settings \
             of the remaining stores. Leave the runtime file unchanged until the last node has restarted.",
            Some(final_config(node, status)),
        ),
    };
    html! {
        section.card aria-labelledby="next" {
            h2 id="next" { "Next step" }
            p { (about) }
            @if step(status) > 1 && retirement.is_some_and(|found| found.data_loss.is_some()) {
                p { "First make gossip durable, unless you can afford to lose the values. See the warning below." }
            }
            @if step(status) == 1 && blockers.has_state("unknown") {
                p { "If you have checked an unknown gate yourself, get the verdict without it:" }
                (snippet("annulus migrate preflight --all --override GATE=REASON"))
            }
            @if let Some(text) = text {
                p {
                    @if step(status) < 2 || status.mirror_enabled { "In the runtime file of all nodes:" }
                    @else { "In the configuration of each node:" }
                }
                (snippet(&text))
            }
        }
    }
}

/// Returns the choice of stores without the old one.
fn final_config(node: &Node, status: &MigrationStatus) -> String {
    let new = status.primary;
    let old = status.secondary;
    let mut leases = node.config().kv.lease_stores.clone();
    leases.retain(|name| name != old.as_str());
    let leases = if leases.is_empty() { String::new() } else { format!("  lease_stores: [{}]\n", leases.join(", ")) };
    format!("kv:\n  store: {new}\n{leases}")
}

/// Renders the gates that block the flip on any node. Gates that are open on all checked nodes go in a collapsed
/// section.
fn gates(node: &Node, own: &Preflight, fleet: &FleetQuery, blockers: &Blockers) -> Markup {
    let checked = || fleet.nodes.iter().filter_map(|node| node.summary.as_ref()?.preflight.as_ref());
    // `blockers` comes from the fleet query, which may be older than `own`. Also list the gates that are
    // closed in `own` but missing from `blockers`.
    let (open, closed_here): (Vec<_>, Vec<_>) =
        own.gates.iter().filter(|gate| !blockers.blocks(&gate.name)).partition(|gate| gate.open);
    let mut newer = Blockers::default();
    for gate in closed_here {
        let state = if blocks_flip(gate) { gate.state().to_string() } else { "warning".to_owned() };
        newer.add(&gate.name, &state, &gate.reason, None);
    }
    let mut warnings = Blockers::default();
    for node in &fleet.nodes {
        let preflight = node.summary.as_ref().and_then(|summary| summary.preflight.as_ref());
        for gate in preflight.iter().flat_map(|preflight| &preflight.gates) {
            if let Some(warning) = &gate.warning {
                warnings.add(&gate.name, "warning", warning, Some(&node.name));
            }
        }
    }
    let is_back = own.to == direction(node).0;
    let body = html! {
        p.quiet {
            @if is_back {
                "This node has flipped, so these checks judge the way back, from " (own.primary) " to " (own.to)
                ". They do not judge the seal."
            } @else {
                "These checks must pass on every node before reads switch from " (own.primary) " to " (own.to) "."
            }
        }
        @for wrong in &fleet.wrong { p { span.warn { "▲ " } (visible(wrong)) } }
        (blockers.list()) (newer.list()) (warnings.list())
        @if !open.is_empty() {
            details id="open-gates" {
                summary {
                    (badge(Tone::Good, "open")) " " (count(open.len(), "gate")) " on "
                    (count(checked().count(), "node"))
                }
                dl { @for gate in &open { dt { (gate.name) } dd { (message(&gate.reason)) } } }
                p.quiet { "The figures are those of this node." }
            }
        }
    };
    card("gates", &format!("Gates of the {} to {}", if is_back { "way back" } else { "flip" }, own.to), &body)
}

fn figures(status: &MigrationStatus, node: &Node) -> Markup {
    html! {
        dl {
            @if status.gates.iter().any(annulus_core::migration::Gate::marks_observer) {
                dt { "Mirroring" }
                dd { "This node is an observer and mirrors nothing." }
            } @else {
                dt { "Mirror backlog" }
                dd {
                    (count(status.outbox_len, "key"))
                    @if status.outbox_len > 0 {
                        ", the oldest queued for " (exact_millis(status.oldest_outbox_age_ms))
                    }
                }
                dt { "Mirror lag" }
                dd { (exact_millis(status.mirror_lag_ms)) }
            }
            @if let Some(running) = node.migration_progress().and_then(|progress| progress.comparison) {
                dt { "Comparing now" }
                dd { (running.done) " of " (count(running.total, "key")) }
            }
            dt { "Store comparison" }
            dd {
                @match (&status.parity, &status.parity_error) {
                    (_, Some(error)) => strong.bad { "▲ failed: " (visible(error)) },
                    (None, None) => "not run yet",
                    (Some(parity), None) => {
                        @if let Some(gate) = status.gates.iter().find(|gate| gate.name == PARITY && !gate.open) {
                            strong { "The gate is " (gate.state()) ". " } "Last result: "
                        }
                        @if parity.equal { "equal" } @else { "different" } ", " (rounded_millis(parity.age_ms))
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

/// Renders whether a rollback is safe. `is_guided` means that a decision is in effect, which overrides the runtime file.
fn rollback_status(status: &MigrationStatus, is_guided: bool) -> Markup {
    html! {
        p {
            @match status.rollback {
                _ if step(status) < 2 => {
                    strong { "Not needed yet: " } "this node still reads " (status.primary)
                    "."
                    @if status.mirror_enabled {
                        " To cancel the migration, "
                        @if is_guided { "run " code { "annulus migrate abort" } "." }
                        @else { "disable mirroring in the runtime file." }
                    }
                },
                Rollback::Safe => {
                    strong.good { "✓ Safe: " } (status.secondary)
                    " has all data. To roll back, "
                    @if is_guided { "run " code { "annulus migrate rollback" } "." }
                    @else { "set it as the primary in the runtime file." }
                },
                Rollback::Stale { .. } if rollback_objection(status).is_none_or(|why| why.is_unknown()) => {
                    strong { "▲ Not verified: " } (status.secondary)
                    " is not known to lack data, so you can roll back. Any differences are reported afterwards."
                },
                Rollback::Stale { age_ms } => {
                    strong.bad { "▲ Not safe yet: " } (status.secondary)
                    " lacks the writes of the last " (rounded_millis(age_ms))
                    @if is_guided || status.mirror_enabled { ". Wait" } @else { ". Enable mirroring, and wait" }
                    " until this shows Safe."
                },
                Rollback::Impossible => strong.bad {
                    "■ Impossible: the old store is being decommissioned (" code { "migration.teardown" } ")."
                },
            }
        }
    }
}
