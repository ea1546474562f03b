//! The gates on the processes' own settings and metrics: `sources`, `stage`, `agreement`, `runtime` and `mirroring`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{AGREEMENT, Check, MIRRORING, RUNTIME, SOURCES, STAGE, group, minority};
use crate::inspect::fleet::{Fleet, RingView, User};
use crate::inspect::input::Metrics;
use crate::inspect::observation::Store;
use crate::inspect::report::GateReport;
use crate::inspect::stage::Stage;
use crate::kv::StoreKind;
use crate::migration::GateState::{Closed, Unknown};
use crate::plural::counted;

/// Maximum number of URLs whose errors the `sources` gate quotes.
const MAX_QUOTED_ERRORS: usize = 3;

pub(super) fn evaluate(fleet: &Fleet<'_>) -> Vec<GateReport> {
    let mut gates = Vec::new();
    if !fleet.endpoints.is_empty() || fleet.rings.is_empty() {
        gates.push(sources(fleet));
    }
    if !fleet.nodes.is_empty() {
        gates.extend([agreement(fleet), runtime(fleet)]);
    }
    for ring in &fleet.rings {
        gates.push(stage(fleet, ring));
        if ring.users.iter().any(|user| user.stage.is_ok_and(Stage::mirrors)) {
            gates.push(mirroring(ring));
        }
    }
    gates
}

fn sources(fleet: &Fleet<'_>) -> GateReport {
    let mut check = Check::of_fleet(SOURCES);
    let failed: Vec<_> = fleet.endpoints.iter().filter_map(|(url, one)| Some((url.as_str(), one.error()?))).collect();
    check.blame(Unknown, failed.iter().map(|(url, _)| *url), |count, _| {
        let quoted: Vec<_> =
            failed.iter().take(MAX_QUOTED_ERRORS).map(|(url, error)| format!("{url}: {error}")).collect();
        format!("{} not be read: {}", counted(count, "process could", "processes could"), quoted.join("; "))
    });
    if fleet.rings.is_empty() && failed.is_empty() {
        check.fail(Unknown, "no ring was found. Give the URL of a process that uses a shared ring".to_owned());
    }
    check.finish(format!("{} read", counted(fleet.endpoints.len(), "process was", "processes were")))
}

fn stage<'a>(fleet: &Fleet<'a>, ring: &RingView<'a>) -> GateReport {
    let mut check = Check::of_ring(STAGE, ring);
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
    let highest = fleet.stages.filter(|_| ring.counts).map(|stages| stages.high);
    let ahead = fleet.rings.iter().find(|other| other.counts && other.stages.map(|stages| stages.high) == highest);
    let is_ahead = ring.stages.map(|stages| stages.high) == highest;
    for (stage, names) in group(ring.users.iter().map(|user| (user.stage, user.name()))) {
        match (stage, highest.zip(ahead)) {
            (Err(reason), _) => {
                check.blame(Unknown, names, |_, list| format!("the stage of {list} is not known: {reason}"))
            }
            (Ok(stage), Some((highest, ahead))) if stage < highest => check.blame(Closed, names, |count, list| {
                let others = if is_ahead { "others have".to_owned() } else { format!("ring {} has", ahead.name) };
                let subject = counted(count, "process is", "processes are");
                let old = ring.store_name(Store::Old);
                format!(
                    "{subject} at stage {stage} ({}), while {others} reached {highest}: {list}",
                    meaning(stage, old)
                )
            }),
            _ => {}
        }
    }
    let changed = ring.users.iter().filter(|user| user.has_changed()).map(User::name);
    check.blame(Unknown, changed, |_, list| {
        format!("the stage of {list} changed during the observation. Inspect again")
    });
    let stage = ring.stage.map(|stage| stage.to_string()).unwrap_or_default();
    check.finish(format!("every queried process is at stage {stage}"))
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

fn agreement(fleet: &Fleet<'_>) -> GateReport {
    let mut check = Check::of_fleet(AGREEMENT);
    let (mut at_start, mut at_end) = (Vec::new(), Vec::new());
    for node in &fleet.nodes {
        let Some((first, last)) = node.endpoint.scrapes() else { continue };
        at_start.extend(first.runtime_hash.as_deref().map(|hash| (hash, node.name())));
        at_end.extend(last.runtime_hash.as_deref().map(|hash| (hash, node.name())));
    }
    // A difference that appeared during the observation may be a reload in progress.
    let state = if minority(at_start.into_iter()).is_empty() { Unknown } else { Closed };
    check.blame(state, minority(at_end.into_iter()), |_, list| {
        format!("the runtime file of {list} differs from the others. Give every process the same file")
    });
    for ring in &fleet.rings {
        let stores = ring.users.iter().filter_map(|user| Some((user.ring.old_store()?, user.name())));
        check.blame(Closed, minority(stores), |_, list| {
            format!("ring {} is in a different store for {list}", ring.name)
        });
    }
    let mut keys = BTreeMap::<_, Vec<_>>::new();
    for user in fleet.users() {
        let setting = (user.node.process.program, user.ring.path.as_str());
        keys.entry(setting).or_default().push((user.ring.spec.key.as_str(), user.name()));
    }
    for ((_, path), keys) in keys {
        check.blame(Closed, minority(keys.into_iter()), |_, list| {
            format!("{path}.prefix differs from the others for {list}. Check that all URLs belong to one cluster")
        });
    }
    check.finish("the processes agree on their stores, keys and runtime file")
}

fn runtime(fleet: &Fleet<'_>) -> GateReport {
    let mut check = Check::of_fleet(RUNTIME);
    let failed =
        fleet.nodes.iter().filter(|node| node.endpoint.metrics().and_then(|one| one.runtime_reload_ok) == Some(false));
    check.blame(Closed, failed.map(|node| node.name()), |_, list| {
        format!("{list} failed to reload the runtime file, and will ignore a change to it. See the process's log")
    });
    let (mut unapplied, mut premature) = (Vec::new(), Vec::new());
    for ring in &fleet.rings {
        for user in ring.users.iter().filter(|user| user.follows_runtime_file()) {
            let (Some((first, last)), Ok(stage)) = (user.node.endpoint.scrapes(), user.stage) else { continue };
            let Some(file) = last.runtime else { continue };
            let is_unflipped = ring.stages.is_some_and(|stages| stages.high < Stage::Flipped);
            if stage == Stage::Solo && is_unflipped && file.primary == Some(StoreKind::Memberlist) {
                premature.push(user.name());
            }
            if let Some(expected) = Stage::at_start(user.ring, file).ok().filter(|expected| *expected != stage) {
                unapplied.push(((stage, expected, first.runtime == last.runtime), user.name()));
            }
        }
    }
    for ((stage, expected, is_lasting), names) in group(unapplied.into_iter()) {
        check.blame(if is_lasting { Closed } else { Unknown }, names, |_, list| {
            format!(
                "the stage of {list} is {stage}, but would be {expected} after a restart. Set both primary and \
                 mirror_enabled in multi_kv_config"
            )
        });
    }
    check.blame(Closed, premature, |_, list| {
        format!(
            "the runtime file of {list} names memberlist as the primary, so wiring would switch reads to a store that \
             lacks the ring"
        )
    });
    check.finish("no process reports a runtime file that it has not applied")
}

/// Checks the counters of mirror writes.
///
/// A healthy process also counts errors: dskit tries each mirror write only once, and a write to memberlist fails if a
/// gossip message arrives meanwhile or if the write changes nothing. The next heartbeat repairs that, so only the share
/// of failed writes is significant.
fn mirroring(ring: &RingView<'_>) -> GateReport {
    let mut check = Check::of_ring(MIRRORING, ring);
    let (mut unreported, mut all, mut most, mut some) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for user in ring.users.iter().filter(|user| user.stage.is_ok_and(Stage::mirrors)) {
        let Some((first, last)) = user.node.endpoint.scrapes() else { continue };
        let clients = last.clients_of(ring.key);
        if !clients.iter().any(|client| client.mirror_enabled) {
            // A reader writes nothing, so its static configuration is evidence enough.
            unreported.extend(user.ring.instance_id.as_deref());
            continue;
        }
        let (before, after) = (counters(first, ring.key), counters(last, ring.key));
        // Counters that decreased were reset by a restart.
        let (writes, errors) = after.0.checked_sub(before.0).zip(after.1.checked_sub(before.1)).unwrap_or(after);
        // Timestamps are whole seconds, so most heartbeats of a shorter period change nothing.
        let is_rapid = user.ring.spec.heartbeat_period.is_some_and(|period| period < Duration::from_secs(1));
        match errors {
            0 => {}
            2.. if errors >= writes => all.push(user.name()),
            _ if errors > writes / 2 && !is_rapid => most.push(user.name()),
            _ => some.push(user.name()),
        }
    }
    let store = ring.store_name(ring.primary.other());
    check
        .blame(Closed, all, |_, list| format!("every mirror write of {list} to {store} failed. See the process's log"));
    check.blame(Unknown, most, |_, list| format!("most mirror writes of {list} to {store} failed. Inspect again"));
    check.blame(Unknown, unreported, |_, list| format!("the multikv metrics of {list} do not confirm mirroring"));
    check.warn(some, |_, list| format!("some mirror writes of {list} to {store} failed, and others succeeded"));
    check.finish(format!("mirror writes to {store} succeed"))
}

/// Returns the number of mirror writes and of their errors for one ring.
fn counters(metrics: &Metrics, key: &str) -> (u64, u64) {
    metrics.clients_of(key).into_iter().fold((0_u64, 0_u64), |(writes, errors), client| {
        (writes.saturating_add(client.writes), errors.saturating_add(client.errors))
    })
}
