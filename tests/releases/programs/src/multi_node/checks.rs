//! The checks that an operator runs before each step: whether both stores hold the same data (parity), and whether each
//! node's preconditions for a flip (gates) are met.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use annulus::http::types::{ParityReport, Preflight, Rollback};
use anyhow::Context;
use futures_util::future::try_join_all;

use crate::multi_node::fleet::Slot;
use crate::multi_node::peer::{differing, peer};
use crate::multi_node::scenario::WAIT_TIMEOUT;
use crate::multi_node::screen::{Screen, mark};

/// The result of comparing the two stores, taken from the node that found the most differences.
#[derive(Clone, Debug)]
pub struct Comparison {
    report: ParityReport,
    /// Keys that differ.
    differing: BTreeSet<String>,
    /// The fraction of the key space, from 0 to 1, whose owner a flip would change.
    pub ownership_delta: f64,
}

impl Comparison {
    /// Returns whether the stores are equal.
    pub fn equal(&self) -> bool {
        self.differing.is_empty()
    }

    fn text(&self) -> String {
        let ParityReport { primary, secondary, keys, .. } = &self.report;
        let verdict = match self.differing.len() {
            0 => "equal".to_owned(),
            1 => "1 key differs".to_owned(),
            many => format!("{many} keys differ"),
        };
        format!(
            "{} {verdict}: {} keys in {primary}, {} in {secondary}; a flip would move {:.2} % of the ring",
            mark(self.equal()),
            keys.primary,
            keys.secondary,
            100.0 * self.ownership_delta
        )
    }
}

/// The precondition for the next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// The nodes see each other. The stores are still expected to differ.
    Members,
    /// All gates are open and nothing differs.
    All,
}

impl Precondition {
    fn met(self, node: &Preflight) -> bool {
        node.gates.iter().all(|gate| gate.open || self == Self::Members && gate.name != "members")
    }
}

/// Compares the stores on every node, and prints the result and the gates. Waits until `needed` is met, but continues
/// after a timeout. A busy host may be unable to keep the mirror lag low, and the run can still show that nothing is
/// lost.
pub async fn check_fleet(slots: &[Arc<Slot>], screen: &Screen, needed: Precondition) -> anyhow::Result<Comparison> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let compared = try_join_all(slots.iter().map(|slot| compare(slot, needed, deadline))).await?;
    let ownership_delta = compared.iter().map(|one| one.ownership_delta).fold(0.0, f64::max);
    let worst = compared.into_iter().max_by_key(|one| one.differing.len()).context("there are no nodes")?;
    let worst = Comparison { ownership_delta, ..worst };
    screen.log(&format!("parity  {}", worst.text()));
    let mut reports = preflights(slots).await?;
    while !reports.iter().all(|one| needed.met(one)) && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(50)).await;
        // Request a comparison instead of waiting a few seconds for the periodic one.
        let waiting = slots.iter().zip(&reports).filter(|(_, reports)| !needed.met(reports));
        try_join_all(waiting.map(|(slot, _)| compare(slot, Precondition::Members, deadline))).await?;
        reports = preflights(slots).await?;
    }
    screen.log(&format!("gates   {}", gates(&reports)));
    Ok(worst)
}

/// Returns whether all of these nodes report that a rollback is safe.
pub async fn can_roll_back(slots: &[Arc<Slot>]) -> anyhow::Result<bool> {
    Ok(preflights(slots).await?.iter().all(|one| one.rollback == Rollback::Safe))
}

async fn preflights(slots: &[Arc<Slot>]) -> anyhow::Result<Vec<Preflight>> {
    try_join_all(slots.iter().map(|slot| async { peer(slot)?.preflight().await })).await
}

/// Compares the stores, retrying while they differ unexpectedly or a store fails to respond.
async fn compare(slot: &Slot, needed: Precondition, deadline: Instant) -> anyhow::Result<Comparison> {
    let node = peer(slot)?;
    loop {
        let report = match node.parity().await {
            Err(_) if Instant::now() < deadline => continue,
            answer => answer.with_context(|| slot.id.clone())?,
        };
        let compared = Comparison { ownership_delta: report.ownership_delta, differing: differing(&report), report };
        let same = compared.equal() && compared.ownership_delta == 0.0;
        if same || needed == Precondition::Members || Instant::now() > deadline {
            return Ok(compared);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Formats the gates as `mirror ✓  backfill ✓  parity ✗ on 2 of 5: …`, ending with the first closed gate's reason.
fn gates(reports: &[Preflight]) -> String {
    let names = reports.first().map(|one| one.gates.iter().map(|gate| &gate.name)).into_iter().flatten();
    let texts = names.map(|name| {
        let open = reports.iter().filter(|one| one.gates.iter().any(|gate| gate.name == *name && gate.open)).count();
        let part = match reports.len() - open {
            closed if closed == 0 || open == 0 => String::new(),
            closed => format!(" on {closed} of {}", reports.len()),
        };
        format!("{name} {}{part}", mark(open == reports.len()))
    });
    let closed = reports.iter().flat_map(|one| &one.gates).find(|gate| !gate.open);
    let why = closed.map(|gate| format!(": {}", gate.reason)).unwrap_or_default();
    texts.collect::<Vec<_>>().join("  ") + &why
}
