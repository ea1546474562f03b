//! Calls the application's store, checks its results, and remembers its faults.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::{Either, select};
use parking_lot::Mutex;

use super::Host;
use super::pace::Pace;
use super::recent::Recent;
use super::walk::MAX_PAGE_BYTES;
use crate::payload::{from_payload, to_payload};
use crate::rows::decisions::notes::Notes;
use crate::rows::model::any_store::{AnyStore, Call, Found, Lookup, Origin, Outcome, Scan, Scanned};
use crate::rows::model::encoding::Entry;
use crate::rows::model::log::LogPage;
use crate::rows::model::message::{Failure, TenantRows, Version, describe_row};
use crate::rows::model::row::{RowKey, ScannedRow, UnreadableRow};
use crate::rows::model::selection::Position;

/// The time after which a call that has not returned counts as a failure.
const HUNG_AFTER: Duration = Duration::from_secs(5);

/// How long a failure is reported. It exceeds [`HUNG_AFTER`], so that a hung store never looks healthy.
const REPORTED_FOR: Duration = Duration::from_secs(10);

/// The number of unreadable rows that are remembered.
pub(super) const MAX_UNREADABLE: usize = 100;

pub(super) struct Disk {
    host: Arc<dyn Host>,
    store: Arc<dyn AnyStore>,
    faults: Mutex<Faults>,
    pub(super) recent: Mutex<Recent>,
    lookup_pace: Pace,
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

/// What the success of one part of a merge means.
struct Effect {
    /// The unreadable rows that it replaces.
    replaced: Vec<Position>,
    fingerprints: Vec<u64>,
}

struct RecentFailure {
    text: String,
    until: Instant,
}

impl Disk {
    pub(super) fn new(host: Arc<dyn Host>, store: Arc<dyn AnyStore>) -> Self {
        Self {
            recent: Mutex::new(Recent::new(host.random())),
            host,
            store,
            faults: Mutex::default(),
            lookup_pace: Pace::new(),
            read_pace: Pace::new(),
            write_pace: Pace::new(),
        }
    }

    /// Merges the parts in one call, and returns the outcome of each.
    pub(super) async fn merge(&self, parts: Vec<TenantRows>, origin: Origin) -> Vec<Outcome> {
        let unreadable = self.unreadable_keys();
        let effect = |TenantRows { tenant, rows }: &TenantRows| {
            let is_replaced = |at: &&Position| at.tenant == *tenant && rows.iter().any(|row| row.key == at.key);
            let puts = rows.iter().filter(|_| origin == Origin::Client);
            Effect {
                replaced: unreadable.iter().filter(is_replaced).cloned().collect(),
                fingerprints: puts.map(|row| row.fingerprint(tenant)).collect(),
            }
        };
        let effects: Vec<Effect> = parts.iter().map(effect).collect();
        let began = self.host.now().mono;
        let rows = parts.iter().map(|part| part.rows.len()).sum();
        let outcomes = self.call(self.store.merge(parts, origin)).await;
        self.write_pace.note(rows, self.host.now().mono - began);

        let outcomes = outcomes.unwrap_or_else(|failure| vec![Err(failure); effects.len()]);
        let record = |(outcome, effect): (Outcome, Effect)| {
            self.check(outcome)?;
            self.faults.lock().unreadable.retain(|at, _| !effect.replaced.contains(at));
            self.recent.lock().extend(effect.fingerprints);
            Ok(())
        };
        outcomes.into_iter().zip(effects).map(record).collect()
    }

    /// Returns the results for the first keys of a lookup, and at least one.
    pub(super) async fn look_up(&self, lookup: Lookup) -> Result<Vec<Found>, Failure> {
        let keys = lookup.keys.clone();
        let began = self.host.now().mono;
        let results = self.call(self.store.look_up(lookup)).await?;
        self.lookup_pace.note(results.len(), self.host.now().mono - began);
        let record = |(found, at): (Found, &Position)| {
            if let Ok(Some(Err(row))) = &found {
                self.note_unreadable(&at.tenant, row);
            }
            self.check(found)
        };
        Ok(results.into_iter().zip(&*keys).map(record).collect())
    }

    /// Returns the rows, with their expiry, of as many of the keys as fit into a page and into the store's pace.
    pub(super) async fn get_page(&self, keys: &[Position]) -> Result<Vec<Option<ScannedRow<Entry>>>, Failure> {
        let keys = keys.iter().take(self.lookup_pace.rows()).cloned().collect();
        self.look_up(Lookup { keys, max_bytes: MAX_PAGE_BYTES, needs_expiry: true }).await?.into_iter().collect()
    }

    /// Returns as many of the rows as fit into a page, and into the store's pace.
    pub(super) async fn scan(&self, mut scan: Scan) -> Result<Scanned, Failure> {
        scan.limit = scan.limit.clamp(1, self.read_pace.rows());
        let began = self.host.now().mono;
        let scanned = self.call(self.store.scan(&scan)).await?;
        self.read_pace.note(scanned.rows.len(), self.host.now().mono - began);
        for row in scanned.rows.iter().filter_map(|row| row.as_ref().err()) {
            self.note_unreadable(&scan.tenant, row);
        }
        Ok(scanned)
    }

    fn note_unreadable(&self, tenant: &str, row: &UnreadableRow) {
        let mut faults = self.faults.lock();
        if faults.unreadable.len() < MAX_UNREADABLE {
            let position = Position { tenant: tenant.to_owned(), key: row.key.clone() };
            let text = describe_row(tenant, &row.key, &row.reason);
            faults.needs_repair |= faults.unreadable.insert(position, text).is_none();
        }
    }

    /// Returns the readable row with exactly this key, with its expiry.
    pub(super) async fn get(&self, tenant: &str, key: &RowKey) -> Result<Option<Entry>, Failure> {
        let position = Position { tenant: tenant.to_owned(), key: key.clone() };
        Ok(self.get_page(&[position]).await?.pop().flatten().and_then(Result::ok))
    }

    /// Returns the keys of the versions that this disk lacks.
    pub(super) async fn lacking(
        &self,
        tenant: &str,
        salt: u64,
        versions: &[Version],
    ) -> Result<BTreeSet<RowKey>, Failure> {
        let position = |version: &Version| Position { tenant: tenant.to_owned(), key: version.key.clone() };
        let keys: Vec<Position> = versions.iter().map(position).collect();
        let mut digests = Vec::new();
        while digests.len() < keys.len() {
            let found = self.get_page(&keys[digests.len()..]).await?;
            digests.extend(found.into_iter().map(|row| Some(row?.ok()?.digest(tenant, salt))));
        }
        let lacking = versions.iter().zip(digests).filter(|(version, digest)| *digest != Some(version.digest));
        Ok(lacking.map(|(version, _)| version.key.clone()).collect())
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

    pub(super) fn log_end(&self) -> Option<u64> {
        self.store.log_end()
    }

    pub(super) async fn read_log(&self, numbers: Range<u64>) -> Result<Option<LogPage>, Failure> {
        self.call(self.store.read_log(numbers)).await
    }

    pub(super) async fn count(&self, tenants: Vec<String>) -> Result<Option<Vec<u64>>, Failure> {
        self.call(self.store.count(tenants)).await
    }

    pub(super) async fn load_notes(&self) -> Result<Notes, Failure> {
        let Some(bytes) = self.call(self.store.load_notes()).await? else { return Ok(Notes::default()) };
        from_payload(&bytes).map_err(|reason| Failure::store(format!("its notes cannot be read: {reason}")))
    }

    pub(super) async fn save_notes(&self, notes: &Notes) -> Result<(), Failure> {
        self.call(self.store.save_notes(to_payload(notes).map_err(Failure::Store)?)).await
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
        self.check(result.unwrap_or_else(|_| Err(Failure::panicked())))
    }

    /// Remembers a failure of the store.
    fn check<T>(&self, result: Result<T, Failure>) -> Result<T, Failure> {
        match result {
            Err(Failure::Store(text)) => Err(self.fail(&text)),
            other => other,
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
    let tenant = tenant.to_owned();
    Scan { tenant, from, until: None, limit, max_bytes: MAX_PAGE_BYTES, needs_expiry: false, filter: None }
}
