//! Evaluates the recorded data: whether it suffices, and the verdict on the next step.

use std::time::Duration;

use super::admission::Admission;
use super::convergence::Convergence;
use super::fleet::Fleet;
use super::gates;
use super::inspection::Inspection;
use super::label::Labels;
use super::ownership::{Ownership, SampledRing};
use super::report::{Change, GateReport, Report, Safety};
use super::stage::{Stage, Step};
use super::state::UNKNOWN_STAGE;
use super::{advice, rollback};
use annulus_core::clock::Now;
use annulus_core::migration::gate_table::{LABEL, STAGE};

const DURING_ROLLBACK: &str = "If a rollback is under way, do not apply this. Inspect with --rollback instead.";

impl Inspection {
    /// Returns the delay until the next round of samples, or `None` if the observation is complete.
    ///
    /// The observation continues beyond [`Inspection::window`], for a limited time, while a missing heartbeat or a
    /// difference between the stores may still turn out to be a write in flight.
    #[must_use]
    pub fn next_sample(&self, now: Now) -> Option<Duration> {
        let fleet = Fleet::of(self);
        fleet.rings.iter().filter_map(|ring| ring.next_sample(now)).min()
    }

    /// Returns the delay until the metrics should be recorded once more, or `None` if they suffice. Further scrapes
    /// separate a process whose mirror writes keep failing from one that lost a few races.
    #[must_use]
    pub fn next_scrape(&self) -> Option<Duration> {
        gates::next_scrape(&Fleet::of(self))
    }

    /// Returns the keys of the rings that should also be read from the old store between samples, because a wrong
    /// value may last only until the next mirror write.
    #[must_use]
    pub fn watched_rings(&self) -> Vec<String> {
        let fleet = Fleet::of(self);
        fleet.rings.iter().filter(|ring| ring.is_mirrored_back()).map(|ring| ring.key.to_owned()).collect()
    }

    /// Evaluates the observation. The gates named in `overrides` do not block.
    #[must_use]
    pub fn report(&self, overrides: &[&str]) -> Report {
        Report::of(&Fleet::of(self), overrides)
    }

    /// Like [`Inspection::report`], but evaluates a rollback, which may be under way, instead of the next step.
    #[must_use]
    pub fn rollback_report(&self, overrides: &[&str]) -> Report {
        rollback::report(&Fleet::of(self), overrides)
    }

    /// Returns the token ownership in the latest sample of each ring, from the store that the fleet reads.
    #[must_use]
    pub fn ownership(&self, now: Now) -> Ownership {
        let fleet = Fleet::of(self);
        let rings = fleet.rings.iter().map(|ring| SampledRing {
            key: ring.key,
            replication: ring.replication,
            value: ring.primary_value(),
        });
        Ownership::new(now, rings)
    }
}

impl Report {
    /// Returns the verdict on the next step of the migration.
    fn of(fleet: &Fleet<'_>, overrides: &[&str]) -> Self {
        let mut gates: Vec<_> = gates::evaluate(fleet).into_iter().map(|gate| gate.with_overrides(overrides)).collect();
        let mut labels = Labels::of(fleet, overrides, &gates);
        gates.extend(labels.gate.take().map(|gate| gate.with_overrides(overrides)));
        let convergence = Convergence::of(fleet, &gates);
        let stages = gates::stages::before_step(fleet, &convergence);
        gates.extend(stages.into_iter().map(|gate| gate.with_overrides(overrides)));
        let report = Self::without_advice(fleet, gates);
        let step = convergence.goal.and_then(Stage::next_step);
        let (changes, remedy) = changes(fleet, &report.gates, &labels, &convergence);
        Self {
            step,
            summary: gates::with_missing_roles(fleet, summary(fleet, report.verdict, step)),
            label: labels.report,
            changes,
            remedy,
            rollback: convergence.goal.and_then(|stage| rollback::outlook(fleet, stage, &report.gates)),
            ..report
        }
    }
}

fn summary(fleet: &Fleet<'_>, verdict: Safety, step: Option<Step>) -> String {
    match (step.map(|step| step.describe(fleet.old_store_name())), verdict) {
        _ if fleet.stages.is_none() => UNKNOWN_STAGE.to_owned(),
        (Some(step), Safety::Safe) => format!("It is safe to {step}."),
        (Some(step), Safety::Unsafe) => format!("It is not safe to {step}."),
        (Some(step), Safety::Unknown) => format!("It is not known whether it is safe to {step}."),
        (None, Safety::Safe) if fleet.is_partial => "The selected rings use only memberlist.".to_owned(),
        (None, Safety::Safe) => "The migration is complete: these rings use only memberlist.".to_owned(),
        (None, Safety::Unsafe) => "The migration is not complete.".to_owned(),
        (None, Safety::Unknown) => "It is not known whether the migration is complete.".to_owned(),
    }
}

/// Returns the configuration to apply next, and whether it repairs a closed gate.
fn changes(
    fleet: &Fleet<'_>,
    gates: &[GateReport],
    labels: &Labels,
    convergence: &Convergence<'_>,
) -> (Vec<Change>, bool) {
    if gates::has_merged(gates) {
        return (Vec::new(), false);
    }
    let admission = Admission::of(fleet, gates);
    let is_closed = |name: &str| gates.iter().any(|gate| gate.name == name && gate.is_closed());
    let mut remedies = Vec::new();
    if is_closed(STAGE) {
        remedies = advice::reach(fleet, &admission, |ring| convergence.target(ring));
        // A rollback that is under way looks the same as an incomplete step.
        if matches!(convergence.goal, Some(Stage::Flipped | Stage::Sealed)) {
            for change in &mut remedies {
                change.notes.push(DURING_ROLLBACK.to_owned());
            }
        }
    }
    if let Some(round) = labels.target.filter(|_| is_closed(LABEL)) {
        let label = labels.report.as_ref().and_then(|report| report.label.as_deref());
        remedies.push(advice::label_round(fleet, round, label));
    }
    if !remedies.is_empty() {
        return (remedies, true);
    }
    // The next step of a fleet that is between stages would skip a stage for some of its processes.
    let target = convergence.goal.and_then(Stage::next_step).filter(|_| !is_closed(STAGE)).map(Step::target);
    (advice::reach(fleet, &admission, |ring| target.filter(|_| ring.counts)), false)
}
