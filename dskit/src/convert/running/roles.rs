//! Finds the components that a cluster must run, according to the settings of one process.

use crate::inspect::Program;

use super::Settings;
use crate::convert::programs::tempo::{LIVE_PARTITIONS, QUERIES_LIVE_STORES, is_version_3};
use crate::convert::rings::Ring;

/// The switch with which Tempo's distributor writes to ingesters directly. It is on by default.
pub(super) const WRITES_TO_INGESTERS: &str = "distributor.ingester_write_path_enabled";

const INGESTER: &str = "ingester";
const LIVE_STORE: &str = "live-store";

/// Returns the components that a cluster with these rings must run, and that depend on one of them.
pub(super) fn required<'a>(
    settings: &Settings,
    program: Program,
    rings: impl Iterator<Item = &'a Ring>,
) -> Vec<&'static str> {
    let mut roles = vec!["distributor"];
    match program {
        Program::Tempo if is_version_3(settings) => roles.push(LIVE_STORE),
        Program::Tempo => roles.extend(needed_by_tempo_2(settings)),
        _ => roles.push(INGESTER),
    }
    roles.push("querier");
    let mut shared = rings.filter(|ring| !settings.is(&format!("{}.store", ring.store()), "inmemory"));
    if shared.any(|ring| ring.readers.contains(&"query-frontend")) {
        roles.push("query-frontend");
    }
    roles
}

/// Returns the components that hold the recent data. Tempo 2 can run ingesters, live stores or both. Each target shows
/// only the one that it depends on, because it is often deployed without the other targets' settings.
fn needed_by_tempo_2(settings: &Settings) -> Vec<&'static str> {
    let owner_if = |switch: &str| if settings.is_on(switch) { LIVE_STORE } else { INGESTER };
    let mut roles = Vec::new();
    if settings.runs("distributor") {
        roles.extend((settings.switch(WRITES_TO_INGESTERS) != Some(false)).then_some(INGESTER));
        roles.extend(settings.is_on("ingest.enabled").then(|| owner_if(LIVE_PARTITIONS)));
    }
    if settings.runs("querier") {
        roles.push(owner_if(QUERIES_LIVE_STORES));
    }
    if settings.runs(INGESTER) && !settings.is_on(LIVE_PARTITIONS) {
        roles.push(INGESTER);
    }
    roles.sort_unstable();
    roles.dedup();
    roles
}
