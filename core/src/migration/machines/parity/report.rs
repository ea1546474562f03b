//! Builds a comparison's report from the per-key reads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::run::{Readings, Run};
use crate::clock::Now;
use crate::kv::Value;
use crate::migration::machines::heartbeats::IdsByRing;
use crate::migration::machines::sweep::findings::Findings;
use crate::migration::model::comparison::ParityReport;
use crate::migration::model::config::MultiConfig;
use crate::ring::parity::{Ids, Sides};
use crate::ring::{Desc, Differences, RingOptions, RingParity};

/// Builds the report of a comparison. `differing_since` records when each instance began to differ, by ring key.
pub(super) fn report(
    config: &MultiConfig,
    run: &Run,
    findings: &Findings,
    grace: Duration,
    now: Now,
    differing_since: &mut BTreeMap<Arc<str>, Differences>,
    foreign: &IdsByRing,
) -> ParityReport {
    if run.thorough.is_some() {
        differing_since.retain(|key, _| run.keys.contains_key(key));
    }
    let mut report = ParityReport {
        at_unix_ms: u64::try_from(now.unix.as_millis()).unwrap_or(u64::MAX),
        primary: config.name(run.primary),
        secondary: config.name(run.primary.other()),
        thorough: run.thorough.is_some(),
        equal: true,
        secondary_has_all: true,
        keys: Sides { primary: 0, secondary: 0 },
        only_primary: Ids::default(),
        only_secondary: Ids::default(),
        unreadable: Ids::default(),
        rings: BTreeMap::new(),
        values: BTreeMap::new(),
        ownership_delta: 0.0,
        replica_set_delta: 0.0,
    };
    findings.add_to(&mut report);
    for key in run.unreadable.difference(&findings.unreadable) {
        report.unreadable.add(key);
    }
    for (key, readings) in &run.keys {
        report.keys.primary += usize::from(readings.last.is_some());
        report.keys.secondary += usize::from(readings.secondary.is_some());
        if readings.is_only_in_primary() {
            report.only_primary.add(key);
        } else if readings.is_only_in_secondary() {
            report.only_secondary.add(key);
        }
        if readings.last.is_some() || readings.secondary.is_some() {
            let differing_since = differing_since.entry(key.clone()).or_default();
            let mut ring = compare_rings(config, key, readings, grace, now, differing_since);
            // Add the instances that keep writing only to the secondary (`foreign`), but only if the id list is
            // complete. A truncated list cannot show which instances are already counted.
            if ring.only_secondary.count == ring.only_secondary.ids.len() {
                for id in foreign.get(key).into_iter().flatten() {
                    if !ring.only_secondary.ids.iter().any(|listed| **listed == **id) {
                        ring.only_secondary.add(id);
                    }
                }
            }
            report.rings.insert(key.to_string(), ring);
        }
    }
    summarize(&mut report);
    report
}

/// Computes the report's summary fields from the per-key results.
fn summarize(report: &mut ParityReport) {
    for keys in [&mut report.only_primary, &mut report.only_secondary, &mut report.unreadable] {
        keys.ids.sort_unstable();
    }
    let rings = report.rings.values();
    report.equal = report.only_primary.count == 0
        && report.unreadable.count == 0
        && report.only_secondary.count == 0
        && report.values.is_empty()
        && rings.clone().all(RingParity::is_equal);
    report.secondary_has_all = report.only_primary.count == 0
        && report.unreadable.count == 0
        && report.values.values().all(|value| value.missing_in_secondary == 0)
        && rings.clone().all(RingParity::secondary_has_all);
    report.ownership_delta = rings.clone().map(|ring| ring.ownership_delta).fold(0.0, f64::max);
    report.replica_set_delta = rings.map(|ring| ring.replica_set_delta).fold(0.0, f64::max);
    // Any change of ownership makes the stores unequal, even one caused by in-flight writes, which the counts above
    // ignore.
    report.equal &= report.ownership_delta == 0.0 && report.replica_set_delta == 0.0;
}

fn compare_rings(
    config: &MultiConfig,
    key: &Arc<str>,
    readings: &Readings,
    grace: Duration,
    now: Now,
    differing_since: &mut Differences,
) -> RingParity {
    let empty = Desc::default();
    let ring = |value: &Option<Value>| value.as_ref().and_then(|value| value.downcast_ref::<Desc>()).cloned();
    let [first, last, secondary] =
        [&readings.first, &readings.last, &readings.secondary].map(|value| ring(value).unwrap_or(empty.clone()));
    let default = RingOptions::default();
    let options = config.rings.get(&**key).unwrap_or(&default);
    RingParity::compare([&first, &last], &secondary, options, grace, now, differing_since)
}
