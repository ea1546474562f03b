//! Removes the rows that have moved to other replicas, and those that have expired.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::Rows;
use super::compare::PAGE_TIMEOUT;
use super::exchange::id_of;
use super::replica::Replica;
use crate::rows::Rule;
use crate::rows::model::any_store::MAX_CONCURRENT;
use crate::rows::model::encoding::Entry;
use crate::rows::model::layout::DiskId;
use crate::rows::model::message::{Body, Failure, Reply, TenantRows, Version};
use crate::rows::model::row::RowKey;
use crate::rows::model::selection::{Position, Selection};
use crate::rows::model::view::View;

/// The rows that a sweep removes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Expired,
    /// Also those that have moved. The record must have no pending layout.
    All,
}

/// A key that is to be removed, because its row has expired or all its replicas have confirmed it.
struct Removal {
    key: RowKey,
    has_expired: bool,
}

impl Rows {
    /// Passes over the selected rows once.
    ///
    /// # Errors
    /// Returns the cause if a row could not be removed. The rows of other tenants and pages still are.
    pub(super) async fn sweep(
        &self,
        replica: &Arc<Replica>,
        view: &Arc<View>,
        selection: &Selection,
        scope: Scope,
    ) -> Result<(), String> {
        let cannot_remove = |failure: Failure| format!("it cannot remove rows: {failure}");
        let mut outcome = Ok(());
        let mut next = Some(Position::default());
        while let Some(from) = next {
            let began = self.now();
            let cutoff = self.survey().cutoff();
            let page = replica.walk(view, selection, from, None).await.map_err(cannot_remove)?;
            for parts in page.tenants.chunks(MAX_CONCURRENT) {
                let released =
                    join_all(parts.iter().map(|part| self.release(replica, view, part, cutoff, scope))).await;
                for (part, removals) in parts.iter().zip(released) {
                    match removals {
                        Ok(removals) => {
                            replica.remove(view, &part.tenant, removals, cutoff).await.map_err(cannot_remove)?;
                        }
                        Err(Failure::BadRow(cause)) => outcome = Err(cause),
                        Err(failure) => return Err(cannot_remove(failure)),
                    }
                }
            }
            replica.update_at(view, |_| {}).map_err(cannot_remove)?;
            next = page.next;
            self.rest_since(began).await;
        }
        outcome
    }

    /// Finds the rows that this replica need not keep, and has the replicas of each confirm it.
    async fn release(
        &self,
        replica: &Replica,
        view: &View,
        part: &TenantRows,
        cutoff: Duration,
        scope: Scope,
    ) -> Result<Vec<Removal>, Failure> {
        let own = replica.disk_id();
        let shards = view.shards(&part.tenant);
        let mut removals = Vec::new();
        let mut by_replica: BTreeMap<DiskId, Vec<&Entry>> = BTreeMap::new();
        for row in &part.rows {
            let replicas = shards.latest().replicas(row.key.ring_key());
            let has_moved = !replicas.contains(&own) && replicas.len() == view.record.latest().replication.factor;
            if row.has_expired(cutoff) {
                removals.push(Removal { key: row.key.clone(), has_expired: true });
            } else if has_moved && scope == Scope::All {
                removals.push(Removal { key: row.key.clone(), has_expired: false });
                replicas.into_iter().for_each(|disk| by_replica.entry(disk).or_default().push(row));
            }
        }
        for (disk, rows) in by_replica.into_iter().filter(|_| !self.host.omits(Rule::Confirm)) {
            let name = |cause: &dyn Display| format!("{}: {cause}", id_of(view, disk));
            self.deliver(replica, view, disk, &part.tenant, rows).await.map_err(|failure| {
                match failure.is_refusal() {
                    true => Failure::BadRow(name(&failure)),
                    false => Failure::Unreachable(name(&failure)),
                }
            })?;
        }
        Ok(removals)
    }

    /// Makes sure that a member has these versions.
    async fn deliver(
        &self,
        replica: &Replica,
        view: &View,
        disk: DiskId,
        tenant: &str,
        mut rows: Vec<&Entry>,
    ) -> Result<(), Failure> {
        let salt = self.host.random();
        let versions = rows.iter().map(|row| Version { key: row.key.clone(), digest: row.digest(tenant, salt) });
        let confirm = Body::Confirm { tenant: tenant.to_owned(), salt, versions: versions.collect() };
        let Reply::Lacking(lacking) = self.ask(view, disk, &confirm, self.now() + PAGE_TIMEOUT).await? else {
            return Err(Failure::unexpected_reply());
        };
        rows.retain(|row| lacking.contains(&row.key));
        // The other store is probably about as fast as this one.
        for some in rows.chunks(replica.disk.write_pace.rows()) {
            let mut rows: Vec<Entry> = some.iter().copied().cloned().collect();
            rows.iter_mut().for_each(Entry::fit_into_message);
            let put = Body::Put { tenant: tenant.to_owned(), rows, holder: Some(replica.id.clone()) };
            self.ask(view, disk, &put, self.now() + PAGE_TIMEOUT).await?;
            replica.state.lock().rows_copied += some.len() as u64;
        }
        Ok(())
    }
}

impl Replica {
    /// Removes rows in batches that fit the store's pace, because requests to this replica wait meanwhile.
    async fn remove(
        self: &Arc<Self>,
        view: &Arc<View>,
        tenant: &str,
        mut removals: Vec<Removal>,
        cutoff: Duration,
    ) -> Result<(), Failure> {
        while !removals.is_empty() {
            let rows = self.disk.read_pace.rows().min(self.disk.write_pace.rows());
            let batch = removals.split_off(removals.len().saturating_sub(rows));
            let view = view.clone();
            let tenant = tenant.to_owned();
            self.exclusively(async move |replica| replica.remove_batch(&view, &tenant, batch, cutoff).await).await?;
        }
        Ok(())
    }

    /// Checks again and removes. Nothing else may change the disk meanwhile.
    ///
    /// While the step is the same, this replica has counted for no write of a moved key. Its present version is thus
    /// the confirmed one, or one that does not depend on this copy.
    async fn remove_batch(
        &self,
        view: &View,
        tenant: &str,
        batch: Vec<Removal>,
        cutoff: Duration,
    ) -> Result<(), Failure> {
        self.update_at(view, |_| {})?;
        let mut keys = Vec::new();
        for Removal { key, has_expired } in batch {
            if !has_expired || self.disk.get(tenant, &key).await?.is_some_and(|row| row.has_expired(cutoff)) {
                keys.push(key);
            }
        }
        let count = keys.len() as u64;
        self.disk.remove(tenant, keys).await?;
        self.state.lock().rows_removed += count;
        Ok(())
    }
}
