//! The gate `stage`, which names the processes and store clients that are not where the next change needs them.

use crate::inspect::check::{Check, group};
use crate::inspect::convergence::Convergence;
use crate::inspect::fleet::{Fleet, Node, RingView, User};
use crate::inspect::observation::Store;
use crate::inspect::report::GateReport;
use crate::inspect::stage::Stage;
use annulus_core::kv::StoreKind;
use annulus_core::migration::GateState::{Closed, Unknown};
use annulus_core::migration::gate_table::STAGE;
use annulus_core::plural::counted;

/// Evaluates the gate for a forward step: for each ring, for the store clients that belong to none, and for outsiders.
pub(in crate::inspect) fn before_step(fleet: &Fleet<'_>, convergence: &Convergence<'_>) -> Vec<GateReport> {
    let rings = fleet.rings.iter().map(|ring| of_ring(ring, stragglers(fleet, ring, convergence)));
    let clients = convergence.goal.and_then(|goal| unmatched_clients(fleet, goal, |stage| stage < goal));
    rings.chain(clients).chain(unwired_outsiders(fleet)).collect()
}

/// Evaluates the gate for a rollback, during which the processes may be at different stages.
pub(in crate::inspect) fn during_rollback(fleet: &Fleet<'_>) -> Vec<GateReport> {
    let mut gates: Vec<_> = fleet.rings.iter().map(|ring| of_ring(ring, gossip_readers(ring))).collect();
    if !fleet.has_reached(Stage::Flipped) {
        gates.extend(unmatched_clients(fleet, Stage::Dual, |stage| stage > Stage::Dual));
    }
    gates
}

/// Completes a ring's gate with the stages that are not known.
fn of_ring<'a>(ring: &RingView<'a>, mut check: Check<'a>) -> GateReport {
    if ring.users.is_empty() {
        if ring.stage.is_none() {
            let reason = "the stage cannot be inferred without heartbeats and both stores. Give the URL of a process";
            check.fail(Unknown, reason.to_owned());
        }
        return check.finish(match ring.stage {
            Some(Stage::Dual) => "heartbeats advance in both stores, so the stage is dual or flipped".to_owned(),
            _ => format!("heartbeats advance only in {}", ring.store_name(ring.primary)),
        });
    }
    for (reason, names) in group(ring.users.iter().filter_map(|user| Some((user.stage.err()?, user.name())))) {
        check.blame(Unknown, names, |_, list| format!("the stage of {list} is not known: {reason}"));
    }
    let changed = ring.users.iter().filter(|user| user.has_changed()).map(User::name);
    check.blame(Unknown, changed, |_, list| {
        format!("the stage of {list} changed during the observation. Inspect again")
    });
    check.finish(match ring.stages.filter(|stages| stages.low == stages.high) {
        Some(stages) => format!("every queried process is at stage {}", stages.low),
        None => "the stage of every queried process is known".to_owned(),
    })
}

/// Blames the processes that are behind the fleet's goal, or ahead of their ring's.
fn stragglers<'a>(fleet: &Fleet<'a>, ring: &RingView<'a>, convergence: &Convergence<'_>) -> Check<'a> {
    let mut check = Check::of_ring(STAGE, ring);
    let highest = convergence.goal.filter(|_| ring.counts);
    let ceiling = convergence.ceiling(ring);
    let ahead = fleet.rings.iter().find(|other| other.counts && convergence.ceiling(other) == highest);
    for (stage, names) in group(known_stages(ring)) {
        let subject = |count: usize| {
            let processes = counted(count, "process is", "processes are");
            format!("{processes} at stage {stage} ({})", meaning(stage, ring.store_name(Store::Old)))
        };
        if Some(stage) > ceiling {
            check.blame(Closed, names, |count, list| format!("{}, ahead of most others: {list}", subject(count)));
        } else if let Some((goal, ahead)) = highest.filter(|goal| stage < *goal).zip(ahead) {
            let others = if ceiling == highest { "others have".to_owned() } else { format!("ring {} has", ahead.name) };
            check.blame(Closed, names, |count, list| {
                format!("{}, while {others} reached {goal}: {list}", subject(count))
            });
        }
    }
    check
}

/// Names the processes that a rollback still has to change, and blames those that do not mirror to the old store.
fn gossip_readers<'a>(ring: &RingView<'a>) -> Check<'a> {
    let mut check = Check::of_ring(STAGE, ring);
    let old = ring.store_name(Store::Old);
    for (stage, names) in group(known_stages(ring).filter(|(stage, _)| ring.counts && *stage >= Stage::Flipped)) {
        if stage.mirrors() {
            check.warn(names, |count, list| {
                format!("{} memberlist: {list}", counted(count, "process still reads", "processes still read"))
            });
        } else {
            check.blame(Closed, names, |count, list| {
                let processes = counted(count, "process does", "processes do");
                format!("{processes} not mirror to {old} (stage {stage}), so the copy there may be outdated: {list}")
            });
        }
    }
    check
}

fn known_stages<'a>(ring: &RingView<'a>) -> impl Iterator<Item = (Stage, &'a str)> {
    ring.users.iter().filter_map(|user| Some((user.stage.ok()?, user.name())))
}

/// Returns an unknown gate if a multi store client of no observed ring still has to move to `goal`.
fn unmatched_clients(fleet: &Fleet<'_>, goal: Stage, must_move: impl Fn(Stage) -> bool) -> Option<GateReport> {
    let mut remaining = Vec::new();
    for node in &fleet.nodes {
        let Some(metrics) = node.endpoint.metrics() else { continue };
        let rings = node.rings().filter(|ring| ring.store == StoreKind::Multi);
        let keys = rings.map(|ring| ring.spec.key.as_str()).filter(|key| fleet.has_ring(key));
        let matched: Vec<_> = keys.flat_map(|key| metrics.clients_of(key)).collect();
        for client in metrics.clients.iter().filter(|client| !matched.contains(client)) {
            let stage = Stage::of_multi(client.primary, client.mirror_enabled);
            remaining.extend(must_move(stage).then(|| ((client.name.as_str(), stage), node.name())));
        }
    }
    if remaining.is_empty() {
        return None;
    }
    let mut check = Check::of_fleet(STAGE);
    for ((client, stage), names) in group(remaining.into_iter()) {
        check.blame(Unknown, names, |_, list| {
            format!(
                "the store client {client:?} of {list} is at stage {stage}, and its ring is not known. Migrate its \
                 kvstore block to stage {goal} too"
            )
        });
    }
    Some(check.finish(""))
}

/// Returns a closed gate if an outsider uses only the old store, and so may be a reader that the migration has missed.
fn unwired_outsiders(fleet: &Fleet<'_>) -> Option<GateReport> {
    let uses_old_store = |node: &Node<'_>| {
        let mut rings = node.rings().filter(|ring| !fleet.is_partial || fleet.has_ring(&ring.spec.key));
        let mut clients = node.endpoint.metrics().into_iter().flat_map(|metrics| &metrics.store_clients);
        rings.any(|ring| ring.store.is_remote()) || (!fleet.is_partial && clients.any(|one| one.store.is_remote()))
    };
    let unwired = fleet.outsiders.iter().copied().filter(|node| !node.gossips() && uses_old_store(node));
    let mut check = Check::of_fleet(STAGE);
    check.blame(Closed, unwired.map(|node| fleet.outsider_name(node)), |count, list| {
        format!(
            "only a seed leads to {} not wired to memberlist: {list}. Add the URL of each that is yours, to get its \
             YAML. Remove the others from join_members",
            counted(count, "process that is", "processes that are")
        )
    });
    Some(check.finish("")).filter(|gate| gate.blocks() && fleet.has_reached(Stage::Wired))
}

fn meaning(stage: Stage, old_store: &str) -> String {
    match stage {
        Stage::Solo => "not wired to memberlist".to_owned(),
        Stage::Wired => "not mirroring".to_owned(),
        Stage::Dual => format!("reading {old_store}"),
        Stage::Flipped => format!("mirroring to {old_store}"),
        Stage::Sealed => "using the multi store".to_owned(),
        Stage::Finished => "using only memberlist".to_owned(),
    }
}
