//! Checks the conformance suite for stores of rows, using stores and rows with injected faults.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use annulus::rows::{Row, RowKey, RowStore, ScannedRow, UnreadableRow};
use annulus::testing::{ConformanceError, check_row_store};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Fault {
    None,
    ShortPages,
    KeepsTheFirstOfATie,
    AddsVersions,
    ExpiresEarly,
    SignedBytes,
    ExcludesFrom,
    IgnoresTheLimit,
    FoldsCase,
    TruncatesTenants,
    SortsTenantsAsUtf16,
    IncludesAfter,
    Overwrites,
    ReadsBeforeWriting,
    RemovesByPrefix,
    RemovesFromAllTenants,
    ClearsWhenOpened,
    TruncatesTheRecord,
    StartsWithAnEmptyRecord,
    SkipsUnreadableRows,
    KeepsUnreadableRows,
    Panics,
    Hangs,
}

#[derive(Clone, Serialize, Deserialize)]
struct Note {
    name: String,
    time: u8,
    content: u8,
    fault: Fault,
}

impl Row for Note {
    fn key(&self) -> RowKey {
        RowKey::new(&self.name)
    }

    fn merge(&mut self, other: Self) {
        let wins_tie = other.content > self.content && self.fault != Fault::KeepsTheFirstOfATie;
        if self.fault == Fault::AddsVersions {
            self.content += other.content;
        } else if other.time > self.time || other.time == self.time && wins_tie {
            *self = other;
        }
    }

    fn expires_at(&self) -> Option<SystemTime> {
        (self.fault == Fault::ExpiresEarly && self.time == 2).then(|| UNIX_EPOCH + Duration::from_secs(1))
    }
}

#[derive(Default)]
struct Contents {
    /// A damaged row is `None`.
    tenants: BTreeMap<String, BTreeMap<RowKey, Option<Note>>>,
    record: Option<Vec<u8>>,
}

struct Faulty {
    fault: Fault,
    contents: Arc<Mutex<Contents>>,
}

impl Faulty {
    fn stored_name(&self, tenant: &str) -> String {
        match self.fault {
            Fault::FoldsCase => tenant.to_lowercase(),
            Fault::TruncatesTenants => tenant.chars().take(255).collect(),
            _ => tenant.to_owned(),
        }
    }

    fn with_rows<T>(&self, tenant: &str, work: impl FnOnce(&mut BTreeMap<RowKey, Option<Note>>) -> T) -> T {
        work(self.contents.lock().tenants.entry(self.stored_name(tenant)).or_default())
    }
}

impl RowStore for Faulty {
    type Row = Note;
    type Error = String;

    async fn merge(&self, tenant: &str, rows: Vec<Note>) -> Result<(), String> {
        for mut row in rows {
            let stored = self.with_rows(tenant, |rows| rows.get(&row.key()).cloned());
            if self.fault == Fault::KeepsUnreadableRows && matches!(stored, Some(None)) {
                continue;
            }
            if self.fault == Fault::ReadsBeforeWriting {
                stored.flatten().into_iter().for_each(|stored| row.merge(stored));
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            let overwrites = matches!(self.fault, Fault::Overwrites | Fault::ReadsBeforeWriting);
            self.with_rows(tenant, |rows| match rows.entry(row.key()).or_default() {
                Some(stored) if !overwrites => stored.merge(row),
                slot => *slot = Some(row),
            });
        }
        Ok(())
    }

    async fn scan(&self, tenant: &str, from: &RowKey, limit: usize) -> Result<Vec<ScannedRow<Note>>, String> {
        let limit = match self.fault {
            Fault::ShortPages => limit.min(3),
            Fault::IgnoresTheLimit => usize::MAX,
            _ => limit,
        };
        let scanned = |(key, row): (&RowKey, &Option<Note>)| {
            row.clone().ok_or_else(|| UnreadableRow { key: key.clone(), reason: "damaged".to_owned() })
        };
        let mut page: Vec<_> = self.with_rows(tenant, |rows| {
            let later = rows.range(from..).filter(|(key, _)| self.fault != Fault::ExcludesFrom || *key != from);
            let visible = later.filter(|(_, row)| self.fault != Fault::SkipsUnreadableRows || row.is_some());
            visible.take(limit).map(scanned).collect()
        });
        if self.fault == Fault::SignedBytes {
            page.sort_by_key(|row| row.as_ref().ok().map(|row| row.key().as_bytes()[0] as i8));
        }
        Ok(page)
    }

    async fn remove(&self, tenant: &str, keys: Vec<RowKey>) -> Result<(), String> {
        assert!(self.fault != Fault::Panics, "not implemented");
        if self.fault == Fault::Hangs {
            std::future::pending::<()>().await;
        }
        let is_named = |stored: &RowKey| match self.fault {
            Fault::RemovesByPrefix => keys.iter().any(|key| stored.as_bytes().starts_with(key.as_bytes())),
            _ => keys.contains(stored),
        };
        for (name, rows) in &mut self.contents.lock().tenants {
            if name == tenant || self.fault == Fault::RemovesFromAllTenants {
                rows.retain(|key, _| !is_named(key));
            }
        }
        Ok(())
    }

    async fn tenants(&self, after: &str, limit: usize) -> Result<Vec<String>, String> {
        let is_listed = |name: &&String| name.as_str() > after || self.fault == Fault::IncludesAfter && *name == after;
        let mut names: Vec<String> = self.contents.lock().tenants.keys().filter(is_listed).cloned().collect();
        if self.fault == Fault::SortsTenantsAsUtf16 {
            names.sort_by(|one, other| one.encode_utf16().cmp(other.encode_utf16()));
        }
        names.truncate(limit);
        Ok(names)
    }

    async fn load_record(&self) -> Result<Option<Vec<u8>>, String> {
        let record = self.contents.lock().record.clone();
        Ok(record.or_else(|| (self.fault == Fault::StartsWithAnEmptyRecord).then(Vec::new)))
    }

    async fn save_record(&self, mut record: Vec<u8>) -> Result<(), String> {
        if self.fault == Fault::TruncatesTheRecord {
            record.truncate(65_535);
        }
        self.contents.lock().record = Some(record);
        Ok(())
    }
}

async fn check(fault: Fault, can_damage: bool) -> Result<(), ConformanceError> {
    let disks = Mutex::new(BTreeMap::<String, Arc<Mutex<Contents>>>::new());
    let disk = |name: &str| Faulty { fault, contents: disks.lock().entry(name.to_owned()).or_default().clone() };
    let open = async |name: &str| {
        let store = disk(name);
        if fault == Fault::ClearsWhenOpened {
            store.contents.lock().tenants.clear();
        }
        store
    };
    let row = |name: &str, version: u8| Note { name: name.to_owned(), time: version / 2, content: version, fault };
    let damage = async |name: &str, tenant: &str, key: &RowKey| {
        can_damage && disk(name).with_rows(tenant, |rows| rows.insert(key.clone(), None)).is_some()
    };
    check_row_store(open, row, damage).await
}

#[tokio::test(start_paused = true)]
async fn a_correct_store_conforms_even_with_short_pages() {
    check(Fault::None, true).await.unwrap();
    check(Fault::ShortPages, true).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn unreadable_rows_are_not_checked_without_a_way_to_damage_one() {
    check(Fault::SkipsUnreadableRows, false).await.unwrap();
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_fault_breaks_its_rule_with_a_message_that_names_the_breach() {
        for (fault, rule, observed) in [
            (Fault::KeepsTheFirstOfATie, "merge_laws", "the order of versions 0 and 1 matters"),
            (Fault::AddsVersions, "merge_laws", "version"),
            (Fault::ExpiresEarly, "merge_laws", "version 0 expires earlier"),
            (Fault::SignedBytes, "key_order", "instead of"),
            (Fault::ExcludesFrom, "key_order", "`scan` from"),
            (Fault::IgnoresTheLimit, "key_order", "rows for a limit of 1"),
            (Fault::FoldsCase, "tenants", "in tenant \"A\""),
            (Fault::TruncatesTenants, "tenants", "in tenant \"xxx"),
            (Fault::SortsTenantsAsUtf16, "tenants", "omitted"),
            (Fault::IncludesAfter, "tenants", "`tenants` after \"\""),
            (Fault::Overwrites, "merging", "the wrong content"),
            (Fault::ReadsBeforeWriting, "concurrent_merges", "the wrong content"),
            (Fault::RemovesByPrefix, "removal", "in tenant \"a\""),
            (Fault::RemovesFromAllTenants, "removal", "ended before"),
            (Fault::ClearsWhenOpened, "reopening", "ended before"),
            (Fault::TruncatesTheRecord, "record", "found 65535 bytes"),
            (Fault::StartsWithAnEmptyRecord, "record", "in a new store"),
            (Fault::SkipsUnreadableRows, "unreadable_rows", "`scan`"),
            (Fault::KeepsUnreadableRows, "unreadable_rows", "an `UnreadableRow`"),
            (Fault::Panics, "removal", "panicked: not implemented"),
            (Fault::Hangs, "removal", "took more than"),
        ] {
            let error = check(fault, true).await.expect_err(&format!("{fault:?} passed"));
            let is_named = error.violations.iter().any(|found| found.rule == rule && found.observed.contains(observed));
            assert!(is_named, "{fault:?}: {error}");
        }
    }
}
