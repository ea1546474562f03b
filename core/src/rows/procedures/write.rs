//! Writes rows to a majority of their replicas, and reports the other replicas if they miss them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _};

use super::Rows;
use super::gather::{Gathered, Plan};
use super::walk::MAX_PAGE_BYTES;
use crate::rows::model::encoding::{Entry, MAX_NAME, MAX_ROW};
use crate::rows::model::error::{RowsError, RowsErrorKind as Kind};
use crate::rows::model::layout::DiskId;
use crate::rows::model::message::{Body, Failure, describe_row};
use crate::rows::model::row::{Row, ScannedRow};
use crate::rows::model::view::View;

impl Rows {
    /// Encodes rows, and returns a future that ends when a majority of each one's replicas has it on disk.
    ///
    /// # Errors
    /// If a row is too large or cannot be encoded, none is written. After another error, any of them may be.
    pub fn put<'a, R: Row>(
        self: &Arc<Self>,
        tenant: &str,
        rows: impl IntoIterator<Item = &'a R>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<(), RowsError>> {
        self.put_encoded(tenant.to_owned(), rows.into_iter().map(|row| Entry::encode(row, MAX_ROW)).collect(), timeout)
    }

    fn put_encoded(
        self: &Arc<Self>,
        tenant: String,
        rows: ScannedRow<Vec<Entry>>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<(), RowsError>> {
        let this = self.clone();
        let put = async move {
            let deadline = this.deadline(timeout);
            let bad_row =
                |key, reason: &str| this.error(Kind::BadRow, &describe_row(&tenant, key, reason)).of_invalid_request();
            let rows = rows.as_ref().map_err(|row| bad_row(&row.key, &row.reason))?;
            if let Some(row) = rows.iter().find(|row| row.key.as_bytes().len().max(tenant.len()) > MAX_NAME) {
                let sizes = format!("{} with its hash, and the name {}", row.key.as_bytes().len(), tenant.len());
                let reason = format!("a key and a tenant's name may each have 1,024 bytes; the key has {sizes}");
                return Err(bad_row(&row.key, &reason));
            }
            let mut rest = rows.as_slice();
            while !rest.is_empty() {
                let mut bytes = 0;
                let fits = |row: &&Entry| {
                    bytes += row.size();
                    bytes <= MAX_PAGE_BYTES
                };
                let (page, later) = rest.split_at(rest.iter().take_while(fits).count().max(1));
                this.put_page(&tenant, page, deadline).await?;
                rest = later;
            }
            Ok(())
        };
        put.boxed()
    }

    async fn put_page(self: &Arc<Self>, tenant: &str, rows: &[Entry], deadline: Instant) -> Result<(), RowsError> {
        if self.lack_of_room(tenant, rows).is_some() {
            // The disks may have room again.
            self.within(self.time_until(deadline), self.next_survey()).await;
            if let Some(lack) = self.lack_of_room(tenant, rows) {
                return Err(self.error(Kind::Unavailable, &lack));
            }
        }
        let mut gathered = self.gather(deadline, None, &|view| self.plan_put(view, tenant, rows), &|_| false).await?;
        let error = gathered.error.take();
        if !gathered.calls.is_empty() || !gathered.failures.is_empty() {
            self.host.spawn(self.clone().finish_put(gathered).boxed());
        }
        error.map_or(Ok(()), Err)
    }

    fn plan_put(&self, view: &View, tenant: &str, rows: &[Entry]) -> Plan {
        let put = |rows| Body::Put { tenant: tenant.to_owned(), rows, holder: None };
        let shards = view.shards(tenant);
        if let [row] = rows {
            let needs = self.shards_to_ask(&shards).map(|shard| shard.need_for_key(row.key.ring_key()));
            return Plan::for_all(needs.collect(), put(rows.to_vec()));
        }
        let mut needs = BTreeSet::new();
        let mut by_disk: BTreeMap<DiskId, Vec<Entry>> = BTreeMap::new();
        for row in rows {
            let mut replicas = BTreeSet::new();
            for shard in self.shards_to_ask(&shards) {
                let need = shard.need_for_key(row.key.ring_key());
                replicas.extend(need.disks());
                needs.insert(need);
            }
            replicas.into_iter().for_each(|disk| by_disk.entry(disk).or_default().push(row.clone()));
        }
        Plan {
            bodies: by_disk.into_iter().map(|(disk, rows)| (disk, put(rows).into())).collect(),
            needs,
            spares_after: None,
        }
    }

    /// Returns why the last survey forbids a put. `Survey::full_domains` has the reason for that rule.
    fn lack_of_room(&self, tenant: &str, rows: &[Entry]) -> Option<String> {
        let survey = self.survey();
        survey.reports.values().find(|report| report.lack_of_room.is_some())?;
        let view = self.view()?;
        self.plan_put(&view, tenant, rows).bodies.keys().find_map(|disk| survey.lack_of_room(*disk))?;
        survey.full_domains()
    }

    /// Waits for the remaining replicas. Those that failed are told only then, so that their repair finds the rows.
    async fn finish_put(self: Arc<Self>, mut gathered: Gathered) {
        let mut is_stored = !gathered.replies.is_empty();
        while let Some(call) = gathered.calls.next().await {
            match call.result {
                Ok(_) | Err(Failure::Outdated) => {
                    is_stored = true;
                    gathered.failures.remove(&call.disk);
                }
                Err(failure) => drop(gathered.failures.insert(call.disk, failure)),
            }
        }
        if is_stored && !gathered.failures.is_empty() {
            self.note_missed(gathered.failures.into_keys());
        }
    }

    /// Has the next survey tell these members to repair themselves.
    pub(super) fn note_missed(&self, disks: impl Iterator<Item = DiskId>) {
        let mut caller = self.caller.lock();
        for disk in disks {
            if caller.missed.insert(disk) && caller.survey.responds(disk) {
                self.wake();
            }
        }
    }

    /// Returns the end of a timeout that begins now. No request waits for more than a day.
    pub(super) fn deadline(&self, timeout: Duration) -> Instant {
        self.now() + timeout.min(Duration::from_secs(24 * 60 * 60))
    }
}
