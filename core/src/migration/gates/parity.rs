//! The `parity` gate: checks whether a flip would lose data or move ownership.

use std::time::Duration;

use super::PARITY;
use crate::clock::Now;
use crate::escape::quoted;
use crate::migration::machines::parity::Parity;
use crate::migration::machines::sweep::Sweep;
use crate::migration::machines::sweep::findings::{Finding, Findings};
use crate::migration::model::comparison::ParityReport;
use crate::migration::model::objection::{Objection, ppm, would_move};
use crate::migration::model::status::{Gate, MAX_LISTED_KEYS, millis};
use crate::migration::shared::Shared;
use crate::wording::{list, rounded_duration};

/// A comparison older than this many periods is stale.
const STALE_PERIODS: u32 = 4;

impl Parity {
    /// Evaluates the gate from the latest comparison. `of_values` is the objection about application values, which
    /// counts if the rings have none.
    pub(super) fn gate(&self, shared: &Shared, sweep: &Sweep, of_values: Option<Objection>, now: Now) -> Gate {
        let state = self.state(shared, sweep, now).and_then(|reason| of_values.map_or(Ok(reason), Err));
        let error = sweep.error().filter(|_| state.is_ok() && sweep.findings().is_some_and(|last| last.has_values));
        let warning =
            error.map(|error| format!("the values were equal when last compared, but cannot be read now: {error}"));
        Gate { warning: self.ownership_warning(shared, now).or(warning), ..Gate::new(PARITY, state) }
    }

    fn state(&self, shared: &Shared, sweep: &Sweep, now: Now) -> Result<String, Objection> {
        let not_compared =
            |age_ms| Err(Objection::NotCompared { age_ms, error: self.error.clone().or_else(|| sweep.error()) });
        let Some(((at, report), findings)) = self.last.as_ref().zip(sweep.findings()) else {
            return not_compared(None);
        };
        let age = now.mono.saturating_duration_since(*at);
        if age > shared.parity_period() * STALE_PERIODS {
            return not_compared(Some(millis(age)));
        }

        if report.unreadable.count > 0 {
            let such_as = report.unreadable.ids.first().cloned().unwrap_or_default();
            return Err(Objection::Unreadable { keys: report.unreadable.count, such_as });
        }
        let lacks_rings =
            report.rings.iter().any(|(key, ring)| !ring.secondary_has_all() || report.only_primary.ids.contains(key));
        if !lacks_rings && findings.select(|one| one.is_membership && one.mismatch.has_missing()).next().is_none() {
            return self.would_move(shared, report, findings, now);
        }
        Err(Objection::Missing {
            store: shared.other_name(),
            keys: report.only_primary.count,
            instances: report.rings.values().map(|ring| ring.only_primary.count + ring.differing.count).sum(),
            values: report.values.len(),
            moved_ppm: ppm(report.ownership_delta),
            dated_ahead: report.rings.values().flat_map(|ring| ring.dated_ahead.ids.iter().cloned()).collect(),
        })
    }

    /// Checks for extra data in a secondary that has all of the primary's data.
    ///
    /// A brief difference is normal: an instance that just joined through the secondary will soon reach the primary.
    /// Lasting extras belong to another cluster or were lost from the primary in a crash. A flip would expose those
    /// keys and make those instances owners.
    fn would_move(
        &self,
        shared: &Shared,
        report: &ParityReport,
        findings: &Findings,
        now: Now,
    ) -> Result<String, Objection> {
        let store = report.secondary;
        let primary = report.primary;
        let moved_ppm = ppm(report.ownership_delta);
        let keys: Vec<_> = findings.select(Finding::is_extra_key).collect();
        // If other application values differ too, their objection names all of these keys.
        let are_all_extra = findings.select(|one| !one.is_membership && !one.is_extra_key()).next().is_none();
        if !keys.is_empty() && are_all_extra {
            let such_as = list(keys.iter().map(|key| quoted(key)), MAX_LISTED_KEYS);
            return Err(Objection::ExtraKeys { store, primary, keys: keys.len(), such_as, moved_ppm });
        }
        let instances = || report.rings.values().flat_map(|ring| &ring.only_secondary.ids);
        let more: usize = report.rings.values().map(|ring| ring.only_secondary.count).sum();
        if more > 0 {
            let such_as = instances().take(MAX_LISTED_KEYS).map(|id| format!("{id:?}")).collect::<Vec<_>>().join(", ");
            return Err(Objection::ExtraInstances { store, primary, instances: more, such_as, moved_ppm });
        }
        match self.owners_differ_for(now) {
            Some(since) if since >= shared.grace() => {
                Err(Objection::OwnersDiffer { store, primary, since_ms: millis(since), moved_ppm })
            }
            _ => Ok(format!("{store} has all the data, {}", would_move(moved_ppm))),
        }
    }

    /// Returns how long the stores have disagreed on ownership.
    fn owners_differ_for(&self, now: Now) -> Option<Duration> {
        self.owners_differ_since.map(|since| now.mono.saturating_duration_since(since))
    }

    /// Returns a warning about an ownership difference that in-flight writes may still explain.
    fn ownership_warning(&self, shared: &Shared, now: Now) -> Option<String> {
        let (_, report) = self.last.as_ref()?;
        let since = self.owners_differ_for(now).filter(|since| *since < shared.grace())?;
        let since = rounded_duration(since);
        let moved = would_move(ppm(report.ownership_delta));
        Some(format!("the stores have differed for {since}: if this persists, {moved}, and the gate closes"))
    }
}
