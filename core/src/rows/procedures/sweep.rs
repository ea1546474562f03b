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
use crate::rows::model::encoding::Entry;
use crate::rows::model::layout::DiskId;
use crate::rows::model::message::{Body, Failure, Reply, TenantRows, Version};
use crate::rows::model::row::RowKey;
use crate::rows::model::selection::{Position, Selection};
use crate::rows::model::view::View;

/// The keys of one tenant that are to be removed.
struct Removal {
    tenant: String,
    /// The keys that all their replicas have confirmed.
    moved: Vec<RowKey>,
    expired: Vec<RowKey>,
}

impl Rows {
    /// Passes over the whole disk once. `view` has no pending layout.
    ///
    /// # Errors
    /// Returns the cause if a row could not be removed. The rows of other tenants and pages still are.
    pub(super) async fn sweep(&self, replica: &Arc<Replica>, view: &Arc<View>) -> Result<(), String> {
        let cannot_remove = |failure: Failure| format!("it cannot remove rows: {failure}");
        let mut outcome = Ok(());
        let mut next = Some(Position::default());
        while let Some(from) = next {
            let began = self.now();
            let cutoff = self.survey().cutoff();
            let page = replica.walk(view, &Selection::All, from, None).await.map_err(cannot_remove)?;
            let mut removals = Vec::new();
            for removal in join_all(page.tenants.iter().map(|part| self.release(replica, view, part, cutoff))).await {
                match removal {
                    Ok(removal) if removal.moved.is_empty() && removal.expired.is_empty() => {}
                    Ok(removal) => removals.push(removal),
                    Err(Failure::BadRow(cause)) => outcome = Err(cause),
                    Err(failure) => return Err(cannot_remove(failure)),
                }
            }
            // One tenant at a time, because requests to this replica wait meanwhile.
            for removal in removals {
                let view = view.clone();
                let remove = async move |replica: Arc<Replica>| replica.remove(&view, removal, cutoff).await;
                replica.exclusively(remove).await.map_err(cannot_remove)?;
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
    ) -> Result<Removal, Failure> {
        let own = replica.disk_id();
        let shards = view.shards(&part.tenant);
        let mut removal = Removal { tenant: part.tenant.clone(), moved: Vec::new(), expired: Vec::new() };
        let mut by_replica: BTreeMap<DiskId, Vec<&Entry>> = BTreeMap::new();
        for row in &part.rows {
            let replicas = shards.latest().replicas(row.key.ring_key());
            if row.has_expired(cutoff) {
                removal.expired.push(row.key.clone());
            } else if !replicas.contains(&own) && replicas.len() == view.record.latest().replication.factor {
                removal.moved.push(row.key.clone());
                replicas.into_iter().for_each(|disk| by_replica.entry(disk).or_default().push(row));
            }
        }
        for (disk, rows) in by_replica.into_iter().filter(|_| !self.host.omits(Rule::Confirm)) {
            let name = |cause: &dyn Display| format!("{}: {cause}", id_of(view, disk));
            let copied = self.deliver(view, disk, &part.tenant, rows).await.map_err(|failure| match failure {
                Failure::BadRow(cause) => Failure::BadRow(name(&cause)),
                other => Failure::Unreachable(name(&other)),
            })?;
            replica.state.lock().rows_copied += copied;
        }
        Ok(removal)
    }

    /// Makes sure that a member has these versions. Returns the number that it lacked.
    async fn deliver(&self, view: &View, disk: DiskId, tenant: &str, rows: Vec<&Entry>) -> Result<u64, Failure> {
        let salt = self.host.random();
        let versions = rows.iter().map(|row| Version { key: row.key.clone(), digest: row.digest(tenant, salt) });
        let confirm = Body::Confirm { tenant: tenant.to_owned(), salt, versions: versions.collect() };
        let Reply::Lacking(lacking) = self.ask(view, disk, &confirm, self.now() + PAGE_TIMEOUT).await? else {
            return Err(Failure::unexpected_reply());
        };
        let rows: Vec<Entry> = rows.into_iter().filter(|row| lacking.contains(&row.key)).cloned().collect();
        let count = rows.len() as u64;
        if count > 0 {
            self.ask(view, disk, &Body::Put { tenant: tenant.to_owned(), rows }, self.now() + PAGE_TIMEOUT).await?;
        }
        Ok(count)
    }
}

impl Replica {
    /// Checks again and removes. Nothing else may change the disk meanwhile.
    ///
    /// While the step is the same, this replica has counted for no write of a moved key. Its present version is thus
    /// the confirmed one, or one that does not depend on this copy.
    async fn remove(&self, view: &View, removal: Removal, cutoff: Duration) -> Result<(), Failure> {
        let Removal { tenant, moved: mut keys, expired } = removal;
        self.update_at(view, |_| {})?;
        for key in expired {
            if self.disk.get(&tenant, &key).await?.is_some_and(|row| row.has_expired(cutoff)) {
                keys.push(key);
            }
        }
        let count = keys.len() as u64;
        self.disk.remove(&tenant, keys).await?;
        self.state.lock().rows_removed += count;
        Ok(())
    }
}
