//! Finds out how many rows a pull will copy, for the status.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Rows;
use super::compare::PAGE_TIMEOUT;
use super::replica::Replica;
use crate::ring::key_hash;
use crate::rows::model::layout::DiskId;
use crate::rows::model::message::{Body, Failure, Reply};
use crate::rows::model::selection::{Position, Selection};
use crate::rows::model::view::View;

/// The numbers of ring keys that an estimate samples for a tenant. In between, it takes one for each row.
const MIN_SAMPLES: u64 = 64;
const MAX_SAMPLES: u64 = 4096;

/// The golden section of the ring. Its multiples are spread evenly.
const SAMPLE_STEP: u32 = 0x9e37_79b9;

impl Rows {
    /// Asks the sources how many rows this replica gains, and records that for the status.
    pub(super) async fn count_gained(&self, replica: &Replica, view: &View) -> Result<(), Failure> {
        let receiver = replica.disk_id();
        let sources = BTreeSet::from_iter(self.sources(replica, view));
        let mut total: u64 = 0;
        for source in sources.iter().copied() {
            let selection = Selection::Gained { receiver, source, sources: sources.clone() };
            let mut from = Some(Position::default());
            while let Some(position) = from {
                let began = self.now();
                let count = Body::Count { selection: selection.clone(), from: position };
                let Reply::Count { rows, next } = self.ask(view, source, &count, began + PAGE_TIMEOUT).await? else {
                    return Err(Failure::unexpected_reply());
                };
                total = total.saturating_add(rows);
                from = next;
                self.rest_since(began).await;
            }
        }
        replica.update_at(view, |state| state.upkeep.progress.total = Some(total))
    }
}

impl Replica {
    /// Returns the number of selected rows in one page. If the store counts its tenants' rows, that is an estimate for
    /// which no row is read.
    pub(super) async fn count(
        &self,
        view: &Arc<View>,
        selection: &Selection,
        from: Position,
    ) -> Result<Reply, Failure> {
        let mut tenants = self.tenants_after(view, selection, &from.tenant).await?;
        let next = tenants.pop().map(Position::first_of);
        tenants.push(from.tenant.clone());
        let Some(counts) = self.disk.count(tenants.clone()).await? else {
            let page = self.walk(view, selection, from, None).await?;
            return Ok(Reply::Count { rows: page.rows(), next: page.next });
        };
        let own = self.disk_id();
        let estimates = tenants.iter().zip(counts).map(|(tenant, rows)| estimate(view, selection, own, tenant, rows));
        Ok(Reply::Count { rows: estimates.sum::<f64>().round() as u64, next })
    }
}

/// Estimates how many of a tenant's rows on `holder` are selected, as if they were spread evenly over its keys.
fn estimate(view: &View, selection: &Selection, holder: DiskId, tenant: &str, rows: u64) -> f64 {
    let shards = view.shards(tenant);
    if rows == 0 || !selection.may_have_keys(view, tenant, &shards) {
        return 0.0;
    }
    let first = key_hash(tenant);
    let samples =
        (0..rows.clamp(MIN_SAMPLES, MAX_SAMPLES) as u32).map(|n| first.wrapping_add(n.wrapping_mul(SAMPLE_STEP)));
    let held: Vec<u32> = samples.filter(|ring_key| shards.installed.replicas(*ring_key).contains(&holder)).collect();
    let selected = held.iter().filter(|ring_key| selection.has_key(&shards, **ring_key)).count();
    rows as f64 * selected as f64 / held.len().max(1) as f64
}
