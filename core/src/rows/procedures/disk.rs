//! Calls the application's store, checks its results, and remembers its faults.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::{Either, join_all, select, try_join_all};
use parking_lot::Mutex;

use super::Host;
use super::pace::Pace;
use super::walk::MAX_PAGE_BYTES;
use crate::rows::model::any_store::{AnyStore, Call, Origin, Scan, Scanned};
use crate::rows::model::encoding::Entry;
use crate::rows::model::message::{Failure, TenantRows, Version, describe_row};
use crate::rows::model::row::RowKey;
use crate::rows::model::selection::Position;

/// The time after which a call that has not returned counts as a failure.
const HUNG_AFTER: Duration = Duration::from_secs(5);

/// How long a failure is reported. It exceeds [`HUNG_AFTER`], so that a hung store never looks healthy.
const REPORTED_FOR: Duration = Duration::from_secs(10);

/// The number of unreadable rows that are remembered.
pub(super) const MAX_UNREADABLE: usize = 100;

/// The number of calls that one request makes side by side. A store may run them one after another.
pub(super) const MAX_CONCURRENT: usize = 64;

pub(super) struct Disk {
    host: Arc<dyn Host>,
    store: Arc<dyn AnyStore>,
    faults: Mutex<Faults>,
    pub(super) read_pace: Pace,
    pub(super) write_pace: Pace,
}

#[derive(Default)]
struct Faults {
    failure: Option<RecentFailure>,
    /// The descriptions of rows that were found unreadable, and have not been written since.
    unreadable: BTreeMap<Position, String>,
    /// Whether one of them is new since the last attempt to restore them.
    needs_repair: bool,
}

struct RecentFailure {
    text: String,
    until: Instant,
}

impl Disk {
    pub(super) fn new(host: Arc<dyn Host>, store: Arc<dyn AnyStore>) -> Self {
        Self { host, store, faults: Mutex::default(), read_pace: Pace::new(), write_pace: Pace::new() }
    }

    /// Merges the rows of several tenants side by side. A failure of the store takes precedence over a refusal.
    pub(super) async fn merge(&self, parts: Vec<TenantRows>, origin: Origin) -> Result<(), Failure> {
        let began = self.host.now().mono;
        let rows = parts.iter().map(|part| part.rows.len()).sum();
        let results = join_all(parts.into_iter().map(|part| self.merge_tenant(part, origin))).await;
        self.write_pace.note(rows, self.host.now().mono - began);
        results.into_iter().filter_map(Result::err).min_by_key(Failure::is_refusal).map_or(Ok(()), Err)
    }

    async fn merge_tenant(&self, TenantRows { tenant, rows }: TenantRows, origin: Origin) -> Result<(), Failure> {
        let mut replaced = self.unreadable_keys();
        replaced.retain(|at| at.tenant == tenant && rows.iter().any(|row| row.key == at.key));
        self.call(self.store.merge(&tenant, rows, origin)).await?;
        self.faults.lock().unreadable.retain(|at, _| !replaced.contains(at));
        Ok(())
    }

    /// Returns as many of the rows as fit into a page, and into the store's pace.
    pub(super) async fn scan(&self, mut scan: Scan) -> Result<Scanned, Failure> {
        scan.limit = scan.limit.clamp(1, self.read_pace.rows());
        let began = self.host.now().mono;
        let scanned = self.call(self.store.scan(&scan)).await?;
        self.read_pace.note(scanned.rows.len(), self.host.now().mono - began);
        for row in scanned.rows.iter().filter_map(|row| row.as_ref().err()) {
            let mut faults = self.faults.lock();
            if faults.unreadable.len() < MAX_UNREADABLE {
                let position = Position { tenant: scan.tenant.clone(), key: row.key.clone() };
                let text = describe_row(&scan.tenant, &row.key, &row.reason);
                faults.needs_repair |= faults.unreadable.insert(position, text).is_none();
            }
        }
        Ok(scanned)
    }

    /// Returns the readable row with exactly this key, with its expiry.
    pub(super) async fn get(&self, tenant: &str, key: &RowKey) -> Result<Option<Entry>, Failure> {
        let scan = Scan { until: Some(key.successor()), needs_expiry: true, ..page_from(tenant, key.clone(), 1) };
        Ok(self.scan(scan).await?.rows.pop().and_then(Result::ok))
    }

    /// Returns the keys of the versions that this disk lacks.
    pub(super) async fn lacking(
        &self,
        tenant: &str,
        salt: u64,
        mut versions: &[Version],
    ) -> Result<BTreeSet<RowKey>, Failure> {
        let key_if_lacking = async |version: &Version| {
            let digest = self.get(tenant, &version.key).await?.map(|stored| stored.digest(tenant, salt));
            Ok::<_, Failure>((digest != Some(version.digest)).then(|| version.key.clone()))
        };
        let mut lacking = BTreeSet::new();
        while !versions.is_empty() {
            let (some, rest) = versions.split_at(versions.len().min(self.read_pace.rows()).min(MAX_CONCURRENT));
            lacking.extend(try_join_all(some.iter().map(&key_if_lacking)).await?.into_iter().flatten());
            versions = rest;
        }
        Ok(lacking)
    }

    pub(super) async fn remove(&self, tenant: &str, keys: Vec<RowKey>) -> Result<(), Failure> {
        let began = self.host.now().mono;
        let rows = keys.len();
        self.call(self.store.remove(tenant, keys)).await?;
        self.write_pace.note(rows, self.host.now().mono - began);
        Ok(())
    }

    pub(super) async fn tenants(&self, after: &str, limit: usize) -> Result<Vec<String>, Failure> {
        let tenants = self.call(self.store.tenants(after, limit.min(self.read_pace.rows()))).await?;
        if ![after].into_iter().chain(tenants.iter().map(String::as_str)).is_sorted_by(|one, next| one < next) {
            return Err(
                self.fail("tenants must return names in the order of their bytes, and only those above `after`")
            );
        }
        Ok(tenants)
    }

    /// Returns `false` if the store has no rows.
    pub(super) async fn has_rows(&self) -> Result<bool, Failure> {
        Ok(!self.tenants("", 1).await?.is_empty() || self.has_unnamed_tenant().await?)
    }

    /// Returns whether the tenant with the empty name has rows.
    pub(super) async fn has_unnamed_tenant(&self) -> Result<bool, Failure> {
        Ok(!self.scan(page_from("", RowKey::default(), 1)).await?.rows.is_empty())
    }

    pub(super) fn lack_of_room(&self) -> Option<String> {
        self.store.lack_of_room()
    }

    pub(super) async fn load_record(&self) -> Result<Option<Vec<u8>>, Failure> {
        self.call(self.store.load_record()).await
    }

    pub(super) async fn save_record(&self, record: Vec<u8>) -> Result<(), Failure> {
        self.call(self.store.save_record(record)).await
    }

    /// Returns the store's last failure, if it is recent.
    pub(super) fn failure(&self) -> Option<String> {
        let now = self.host.now().mono;
        self.faults.lock().failure.as_ref().filter(|failure| now < failure.until).map(|failure| failure.text.clone())
    }

    /// Describes a row that cannot be read.
    pub(super) fn unreadable(&self) -> Option<String> {
        self.faults.lock().unreadable.values().next().cloned()
    }

    pub(super) fn unreadable_keys(&self) -> Vec<Position> {
        self.faults.lock().unreadable.keys().cloned().collect()
    }

    /// Forgets the unreadable rows, because an operator may have removed them. The next pass finds the others again.
    pub(super) fn forget_unreadable(&self) {
        self.faults.lock().unreadable.clear();
    }

    /// Returns whether another row has been found unreadable since the last call.
    pub(super) fn take_need_for_repair(&self) -> bool {
        std::mem::take(&mut self.faults.lock().needs_repair)
    }

    /// Waits for a call however long it takes, because a call that is given up could still change the disk.
    async fn call<T>(&self, call: Call<'_, T>) -> Result<T, Failure> {
        let report_hang = async {
            loop {
                self.host.sleep(HUNG_AFTER).await;
                self.fail("a call has not returned for 5 s");
            }
        };
        let (Either::Left((result, _)) | Either::Right((result, _))) =
            select(AssertUnwindSafe(call).catch_unwind(), pin!(report_hang)).await;
        match result {
            Ok(Err(Failure::Store(text))) => Err(self.fail(&text)),
            Ok(result) => result,
            Err(_) => Err(self.fail("a call has panicked")),
        }
    }

    /// Makes the store count as failing for a while.
    pub(super) fn fail(&self, text: &str) -> Failure {
        let until = self.host.now().mono + REPORTED_FOR;
        self.faults.lock().failure = Some(RecentFailure { text: text.to_owned(), until });
        Failure::Store(text.to_owned())
    }
}

/// Returns the scan for one page of a tenant's rows.
pub(super) fn page_from(tenant: &str, from: RowKey, limit: usize) -> Scan {
    Scan { tenant: tenant.to_owned(), from, until: None, limit, max_bytes: MAX_PAGE_BYTES, needs_expiry: false }
}
