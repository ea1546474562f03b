//! Calls the application's store, checks its results, and remembers its faults.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Either, select};
use parking_lot::Mutex;

use super::Host;
use crate::rows::model::encoding::{AnyStore, Entry, key_of};
use crate::rows::model::message::Failure;
use crate::rows::model::row::{RowKey, ScannedRow};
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
        Self { host, store, faults: Mutex::default() }
    }

    pub(super) async fn merge(&self, tenant: &str, rows: &[Entry]) -> Result<(), Failure> {
        self.call(self.store.merge(tenant, rows)).await?;
        let is_replaced = |at: &Position| at.tenant == tenant && rows.iter().any(|row| row.key == at.key);
        self.faults.lock().unreadable.retain(|at, _| !is_replaced(at));
        Ok(())
    }

    pub(super) async fn scan(
        &self,
        tenant: &str,
        from: &RowKey,
        limit: usize,
    ) -> Result<Vec<ScannedRow<Entry>>, Failure> {
        let rows = self.call(self.store.scan(tenant, from, limit)).await?;
        let is_sorted = rows.iter().map(key_of).is_sorted_by(|one, next| one < next);
        if !is_sorted || rows.first().is_some_and(|first| key_of(first) < from) {
            return Err(self.fail("scan must return rows in the order of their keys' bytes, and none below `from`"));
        }
        for row in rows.iter().filter_map(|row| row.as_ref().err()) {
            let mut faults = self.faults.lock();
            if faults.unreadable.len() < MAX_UNREADABLE {
                let position = Position { tenant: tenant.to_owned(), key: row.key.clone() };
                let text = Failure::bad_row(tenant, &row.key, &row.reason).to_string();
                faults.needs_repair |= faults.unreadable.insert(position, text).is_none();
            }
        }
        Ok(rows)
    }

    /// Returns the readable row with exactly this key.
    pub(super) async fn get(&self, tenant: &str, key: &RowKey) -> Result<Option<Entry>, Failure> {
        let first = self.scan(tenant, key, 1).await?.into_iter().next();
        Ok(first.and_then(Result::ok).filter(|entry| entry.key == *key))
    }

    pub(super) async fn remove(&self, tenant: &str, keys: Vec<RowKey>) -> Result<(), Failure> {
        self.call(self.store.remove(tenant, keys)).await
    }

    pub(super) async fn tenants(&self, after: &str, limit: usize) -> Result<Vec<String>, Failure> {
        let tenants = self.call(self.store.tenants(after, limit)).await?;
        if ![after].into_iter().chain(tenants.iter().map(String::as_str)).is_sorted_by(|one, next| one < next) {
            return Err(
                self.fail("tenants must return names in the order of their bytes, and only those above `after`")
            );
        }
        Ok(tenants)
    }

    /// Returns `false` if the store has no rows.
    pub(super) async fn has_rows(&self) -> Result<bool, Failure> {
        Ok(!self.tenants("", 1).await?.is_empty() || !self.scan("", &RowKey::default(), 1).await?.is_empty())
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
    async fn call<T>(&self, call: BoxFuture<'_, Result<T, Failure>>) -> Result<T, Failure> {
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

    fn fail(&self, text: &str) -> Failure {
        let until = self.host.now().mono + REPORTED_FOR;
        self.faults.lock().failure = Some(RecentFailure { text: text.to_owned(), until });
        Failure::Store(text.to_owned())
    }
}
