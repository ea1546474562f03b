//! The gates on the processes' own settings and metrics: `sources`, `agreement` and `runtime`.

use std::collections::BTreeMap;

use crate::inspect::check::{Check, group, minority};
use crate::inspect::fleet::Fleet;
use crate::inspect::report::GateReport;
use crate::inspect::stage::Stage;
use annulus_core::kv::StoreKind;
use annulus_core::migration::GateState::{Closed, Unknown};
use annulus_core::migration::gate_table::{AGREEMENT, RUNTIME, SOURCES};
use annulus_core::plural::counted;

/// Maximum number of URLs whose errors the `sources` gate quotes.
const MAX_QUOTED_ERRORS: usize = 3;

const NO_RUNTIME_METRICS: &str =
    "/metrics lacks the runtime_config metrics. Check the file, and use --override runtime=REASON";

pub(super) fn evaluate(fleet: &Fleet<'_>) -> Vec<GateReport> {
    let mut gates = Vec::new();
    if !fleet.endpoints.is_empty() || !fleet.unqueried.is_empty() || fleet.rings.is_empty() {
        gates.push(sources(fleet));
    }
    if !fleet.nodes.is_empty() {
        gates.extend([agreement(fleet), runtime(fleet)]);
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
    for (reason, urls) in group(fleet.unqueried.iter().map(|(url, reason)| (reason, url.as_str()))) {
        check.warn(urls, |count, list| {
            let addresses =
                counted(count, "address of a seed or an old entry was", "addresses of seeds or old entries were");
            format!("{addresses} not queried: {list} ({reason})")
        });
    }
    check.warn(fleet.outsiders.iter().map(|node| node.url), |count, list| {
        let subject = counted(count, "process is", "processes are");
        format!("{subject} not counted in the fleet, because only a seed leads there: {list}")
    });
    if fleet.rings.is_empty() && failed.is_empty() {
        check.fail(Unknown, "no ring was found. Give the URL of a process that uses a shared ring".to_owned());
    }
    check.finish(format!("{} read", counted(fleet.endpoints.len(), "process was", "processes were")))
}

fn agreement(fleet: &Fleet<'_>) -> GateReport {
    let mut check = Check::of_fleet(AGREEMENT);
    let mut at_start = Vec::new();
    let mut at_end = Vec::new();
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
    for user in fleet.users().filter(|user| !user.node.process.has_ring_per_query_path(user.ring)) {
        let setting = (user.node.process.program, user.ring.path.as_str());
        keys.entry(setting).or_default().push((user.ring.spec.key.as_str(), user.name()));
    }
    for ((_, path), keys) in keys {
        check.blame(Closed, minority(keys.into_iter()), |_, list| {
            format!(
                "{path}.prefix differs from the others for {list}. Check that all URLs belong to one cluster. If the \
                 rings are meant to be separate, keep their prefixes and use --override agreement=REASON"
            )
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
    let mut unread = Vec::new();
    let mut unapplied = Vec::new();
    let mut premature = Vec::new();
    for ring in &fleet.rings {
        for user in ring.users.iter().filter(|user| user.follows_runtime_file()) {
            let (Some((first, last)), Ok(stage)) = (user.node.endpoint.scrapes(), user.stage) else { continue };
            if last.runtime_hash.is_none() || last.runtime_reload_ok.is_none() {
                unread.push((NO_RUNTIME_METRICS, user.name()));
            }
            let file = match &last.runtime {
                Some(Ok(file)) => *file,
                // The file has no effect on a ring that uses only memberlist.
                _ if stage == Stage::Finished => continue,
                other => {
                    let reason = other.as_ref().and_then(|result| result.as_ref().err());
                    unread.push((reason.map_or(NO_RUNTIME_METRICS, String::as_str), user.name()));
                    continue;
                }
            };
            let is_unflipped = ring.stages.is_some_and(|stages| stages.high < Stage::Flipped);
            if stage == Stage::Solo && is_unflipped && file.primary == Some(StoreKind::Memberlist) {
                premature.push(user.name());
            }
            if let Some(expected) = Stage::at_start(user.ring, file).ok().filter(|expected| *expected != stage) {
                unapplied.push(((stage, expected, first.runtime == last.runtime), user.name()));
            }
        }
    }
    for (reason, names) in group(unread.into_iter()) {
        check.blame(Unknown, names, |_, list| {
            format!(
                "the runtime file of {list} is not known, and its multi_kv_config may select another store: {reason}"
            )
        });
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
             lacks the ring. Remove multi_kv_config from the file"
        )
    });
    check.finish("no runtime file would change a stage at a restart")
}
