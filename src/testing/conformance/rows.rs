//! The conformance suite for stores of replicated rows.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use annulus_core::rows::model::encoding::{Entry, MAX_NAME, MAX_ROW};
use annulus_core::rows::model::message::MAX_RECORD;
use annulus_core::rows::model::row::{Row, RowKey, RowStore, ScannedRow};
use futures_util::FutureExt as _;
use futures_util::future::{LocalBoxFuture, try_join_all};
use tokio::time::timeout;

use super::parallel::in_parallel;
use super::{Checked, ConformanceError, PARALLEL_ROUNDS, RULE_TIMEOUT, Violation};
use crate::stores::backend::panic_message;

const VERSIONS: u8 = 6;
const TENANT: &str = "tenant";

const MERGE_LAWS: &str = "Versions merge to the same encoding in any order and with any repetition, or replicas never \
    agree. Break ties by content, and use no `HashSet`. A version must not expire before those that it replaces.";
const KEY_ORDER: &str = "`scan` returns up to `limit` rows in the order of their keys' unsigned bytes, from the first \
    key that is not below `from`. It returns none only at the end. Otherwise reads and copies skip rows.";
const TENANTS: &str = "Any text of up to 1,024 bytes names a tenant with rows of its own. `tenants` returns the names \
    above `after` in the order of their bytes, and none only at the end. An omitted tenant's rows are never copied.";
const MERGING: &str = "`merge` combines each row with the stored version by `Row::merge`, also if one call has several \
    versions of a key. Otherwise a late copy replaces a newer write.";
const RACES: &str = "Concurrent calls of `merge` lose no version. Read, merge and write a row in one transaction.";
const REMOVAL: &str = "`remove` removes exactly the given keys of one tenant, and ignores absent keys. The tenant \
    stays listed while it has rows, and a removed key can be written again.";
const REOPENING: &str = "A store that is opened again has every row that `merge` has acknowledged.";
const RECORD: &str = "`load_record` returns exactly the last saved bytes, even megabytes, and also after a reopening. \
    A new store has no record, or an empty disk would count as a replica. The record is not a row.";
const UNREADABLE_ROWS: &str = "`scan` returns an `UnreadableRow` in place of a row that cannot be decoded, and `merge` \
    replaces that row. Otherwise it looks absent, or blocks the rows after it.";

/// Checks a [`RowStore`] and its [`Row`] against the rules that Annulus relies on.
///
/// - `open(store)` opens the store with this name, which is a valid file name. A new name gives an empty store. The
///   suite drops a store before it opens the same name again.
/// - `row(name, version)` returns a version from 0 to 5 of a row, the same in each call. Each name needs its own key.
///   Include a deletion, and versions that have the same timestamp but different contents.
/// - `damage(store, tenant, key)` makes a row of a closed store undecodable. To skip that rule, return `false`.
///
/// The suite does not cut the power, so it cannot detect a missing sync.
///
/// # Errors
/// Returns every broken rule with an explanation. An error, a panic or a timeout breaks the rule being checked.
pub async fn check_row_store<S: RowStore>(
    open: impl AsyncFn(&str) -> S,
    row: impl Fn(&str, u8) -> S::Row,
    damage: impl AsyncFn(&str, &str, &RowKey) -> bool,
) -> Result<(), ConformanceError> {
    let mut violations = Vec::new();
    let mut check = async |rule, requirement, checked: LocalBoxFuture<'_, Checked>| {
        let observed = match timeout(RULE_TIMEOUT, AssertUnwindSafe(checked).catch_unwind()).await {
            Ok(Ok(Ok(()))) => return,
            Ok(Ok(Err(observed))) => observed,
            Ok(Err(payload)) => format!("a call panicked: {}", panic_message(&*payload)),
            Err(_) => format!("the check took more than {RULE_TIMEOUT:?}"),
        };
        violations.push(Violation { rule, requirement, observed });
    };
    let row: &dyn Fn(&str, u8) -> S::Row = &row;
    let open = async |name: &str| Subject { store: Arc::new(open(name).await), row, written: BTreeMap::new() };
    check("merge_laws", MERGE_LAWS, async { merge_laws(row) }.boxed_local()).await;
    check("key_order", KEY_ORDER, async { key_order(open("key_order").await).await }.boxed_local()).await;
    check("tenants", TENANTS, async { tenants(open("tenants").await).await }.boxed_local()).await;
    check("merging", MERGING, async { merging(open("merging").await).await }.boxed_local()).await;
    check("concurrent_merges", RACES, async { races(open("concurrent_merges").await).await }.boxed_local()).await;
    check("removal", REMOVAL, async { removal(open("removal").await).await }.boxed_local()).await;
    check("reopening", REOPENING, reopening(&open).boxed_local()).await;
    check("record", RECORD, record(&open).boxed_local()).await;
    check("unreadable_rows", UNREADABLE_ROWS, unreadable_rows(&open, &damage).boxed_local()).await;
    if violations.is_empty() { Ok(()) } else { Err(ConformanceError { violations }) }
}

fn merge_laws<R: Row>(row: impl Fn(&str, u8) -> R) -> Checked {
    let version = |number| row("row", number);
    let merged = |mut first: R, second: R| {
        first.merge(second);
        first
    };
    let same = |one: R, other: R, breach: String| require(digest(&one)? == digest(&other)?, breach);
    for a in 0..VERSIONS {
        let copy = Entry::encode(&version(a), MAX_ROW).map_err(|row| row.reason)?.decode_whole()?;
        same(copy, version(a), format!("equal rows of version {a} encode differently"))?;
        same(merged(version(a), version(a)), version(a), format!("version {a} changes when it merges with itself"))?;
        for b in 0..VERSIONS {
            let both = || merged(version(a), version(b));
            require(both().key() == version(a).key(), format!("versions {a} and {b} have different keys"))?;
            same(both(), merged(version(b), version(a)), format!("the order of versions {a} and {b} matters"))?;
            let outlives = both().expires_at().is_none_or(|end| version(a).expires_at().is_some_and(|old| old <= end));
            require(outlives, format!("version {a} expires earlier once version {b} is merged into it"))?;
            for c in 0..VERSIONS {
                let regrouped = merged(version(a), merged(version(b), version(c)));
                same(merged(both(), version(c)), regrouped, format!("the grouping of versions {a}, {b}, {c} matters"))?;
            }
        }
    }
    Ok(())
}

async fn key_order<S: RowStore>(mut subject: Subject<'_, S>) -> Checked {
    let names = ["a", "A", "a ", "a\0", "ab", "a\u{7f}", "aä", "a\u{ffff}", "a\u{10000}"].map(str::to_owned);
    let rows = names.into_iter().chain((0..300).map(|number| number.to_string()));
    subject.merge(TENANT, rows.map(|name| (name, 0))).await?;
    subject.verify().await?;
    let written = &subject.written[TENANT];
    for key in written.keys().step_by(5).map(RowKey::as_bytes) {
        let prefixes = (0..=key.len()).map(|length| key[..length].to_vec());
        for from in prefixes.chain([[key, &[0x80]].concat(), vec![0xff; 5]]).map(RowKey::from_bytes) {
            let page = called("scan", subject.store.scan(TENANT, &from, 1).await)?;
            let found = page.first().map(key_of);
            let expected = written.range(&from..).next().map(|(key, _)| key.clone());
            require(found == expected, format!("`scan` from {from:?} returned {found:?} instead of {expected:?}"))?;
        }
    }
    Ok(())
}

async fn tenants<S: RowStore>(mut subject: Subject<'_, S>) -> Checked {
    let long = ["a", "b"].map(|end| "x".repeat(MAX_NAME - 1) + end);
    let paths = ["", "a", "A", "a ", "ab", "a/", "a/b", "a/../b", "b", "B", ".", "a\0b", "a%", "a_", "a:b"];
    let others = ["10", "9", "09", "ä", "a\u{308}", "\u{ffff}", "\u{10000}", &long[0], &long[1]];
    for (number, tenant) in (0..).zip(paths.into_iter().chain(others)) {
        subject.merge(tenant, [("shared".to_owned(), number % VERSIONS), (number.to_string(), 0)]).await?;
    }
    subject.written.entry("absent".to_owned()).or_default();
    subject.verify().await
}

async fn merging<S: RowStore>(mut subject: Subject<'_, S>) -> Checked {
    let pairs = || (0..VERSIONS).flat_map(|a| (0..VERSIONS).map(move |b| [a, b]));
    for turn in 0..2 {
        subject.merge(TENANT, pairs().map(|pair| (format!("apart {pair:?}"), pair[turn]))).await?;
    }
    subject.merge(TENANT, pairs().flat_map(|pair| pair.map(|version| (format!("together {pair:?}"), version)))).await?;
    subject.verify().await
}

async fn races<S: RowStore>(mut subject: Subject<'_, S>) -> Checked {
    for round in 0..PARALLEL_ROUNDS {
        let mut merges = |place: &str| {
            [round, round + 1 + round / VERSIONS].map(|version| {
                let rows = vec![subject.expect(TENANT, &format!("{place} {round}"), version % VERSIONS)];
                let store = subject.store.clone();
                async move { called("merge", store.merge(TENANT, rows).await) }.boxed()
            })
        };
        try_join_all(merges("task")).await?;
        let (first, second) = in_parallel(merges("threads")).await.map_err(|error| error.to_string())?;
        first.and(second)?;
    }
    subject.verify().await
}

async fn removal<S: RowStore>(mut subject: Subject<'_, S>) -> Checked {
    for tenant in ["a", "ab", "b", TENANT] {
        subject.merge(tenant, (0..30).map(|number| (number.to_string(), VERSIONS - 1))).await?;
    }
    let keys: Vec<RowKey> = subject.written[TENANT].keys().cloned().collect();
    let prefix = RowKey::from_bytes(keys[20].as_bytes().split_last().map_or(&[][..], |(_, prefix)| prefix));
    for (tenant, keys) in [("a", [&keys[..10], &keys[25..26], &[prefix]].concat()), ("b", keys)] {
        subject.written.entry(tenant.to_owned()).or_default().retain(|key, _| !keys.contains(key));
        called("remove", subject.store.remove(tenant, keys).await)?;
    }
    subject.verify().await?;
    subject.merge("b", [("0".to_owned(), 0)]).await?;
    subject.verify().await
}

async fn reopening<'a, S: RowStore>(open: &impl AsyncFn(&str) -> Subject<'a, S>) -> Checked {
    let mut written = BTreeMap::new();
    for version in [1, VERSIONS - 1, 0] {
        let mut subject = Subject { written, ..open("reopening").await };
        subject.verify().await?;
        for tenant in ["", TENANT] {
            subject.merge(tenant, [("row".to_owned(), version), (version.to_string(), version)]).await?;
        }
        written = subject.written;
    }
    Subject { written, ..open("reopening").await }.verify().await
}

async fn record<'a, S: RowStore>(open: &impl AsyncFn(&str) -> Subject<'a, S>) -> Checked {
    let expect = async |store: &S, expected: Option<&[u8]>, when: &str| {
        let found = called("load_record", store.load_record().await)?;
        let size = |record: Option<&[u8]>| record.map_or("none".to_owned(), |bytes| format!("{} bytes", bytes.len()));
        let sizes = format!("found {}, expected {}", size(found.as_deref()), size(expected));
        require(found.as_deref() == expected, format!("the record is wrong {when}: {sizes}"))
    };
    let bytes: Vec<u8> = (0..=u8::MAX).collect();
    for record in [bytes.clone(), bytes.repeat(2 * MAX_RECORD / bytes.len()), b"short".to_vec()] {
        let mut subject = open("record").await;
        called("save_record", subject.store.save_record(record.clone()).await)?;
        expect(&subject.store, Some(&record), "after `save_record`").await?;
        subject.written.entry(String::new()).or_default();
        subject.verify().await?;
        drop(subject);
        expect(&open("record").await.store, Some(&record), "after a reopening").await?;
    }
    expect(&open("no_record").await.store, None, "in a new store").await
}

async fn unreadable_rows<'a, S: RowStore>(
    open: &impl AsyncFn(&str) -> Subject<'a, S>,
    damage: &impl AsyncFn(&str, &str, &RowKey) -> bool,
) -> Checked {
    let mut subject = open("unreadable_rows").await;
    subject.merge(TENANT, (0..10).map(|number| (number.to_string(), 0))).await?;
    let key = (subject.row)("5", 0).key();
    drop(subject.store);
    if !damage("unreadable_rows", TENANT, &key).await {
        return Ok(());
    }
    let mut subject = Subject { written: subject.written, ..open("unreadable_rows").await };
    subject.written.entry(TENANT.to_owned()).or_default().insert(key, None);
    subject.verify().await?;
    subject.merge(TENANT, [("5".to_owned(), 1)]).await?;
    subject.verify().await
}

/// The store under test, and the rows that it must have.
struct Subject<'a, S: RowStore> {
    store: Arc<S>,
    row: &'a dyn Fn(&str, u8) -> S::Row,
    /// The rows by tenant and key. A damaged row is `None`.
    written: BTreeMap<String, BTreeMap<RowKey, Option<S::Row>>>,
}

impl<S: RowStore> Subject<'_, S> {
    /// Adds a version to the expected rows, and returns it.
    fn expect(&mut self, tenant: &str, name: &str, version: u8) -> S::Row {
        let row = (self.row)(name, version);
        match self.written.entry(tenant.to_owned()).or_default().entry(row.key()).or_default() {
            Some(written) => written.merge(row),
            absent => *absent = Some(row),
        }
        (self.row)(name, version)
    }

    async fn merge(&mut self, tenant: &str, versions: impl IntoIterator<Item = (String, u8)>) -> Checked {
        let rows = versions.into_iter().map(|(name, version)| self.expect(tenant, &name, version)).collect();
        called("merge", self.store.merge(tenant, rows).await)
    }

    /// Reads the whole store in pages of several sizes, and compares it with the written rows.
    async fn verify(&self) -> Checked {
        for limit in [1, 7, 1000] {
            for (tenant, written) in &self.written {
                let checked = self.verify_rows(tenant, written, limit).await;
                checked.map_err(|breach| format!("in tenant {tenant:?}, with a limit of {limit}: {breach}"))?;
            }
            self.verify_tenants(limit).await?;
        }
        Ok(())
    }

    async fn verify_rows(&self, tenant: &str, written: &BTreeMap<RowKey, Option<S::Row>>, limit: usize) -> Checked {
        let mut expected = written.iter();
        let mut from = RowKey::default();
        loop {
            let page = called("scan", self.store.scan(tenant, &from, limit).await)?;
            require(page.len() <= limit, format!("`scan` returned {} rows for a limit of {limit}", page.len()))?;
            if page.is_empty() {
                return expected.next().map_or(Ok(()), |(key, _)| Err(format!("`scan` ended before {key:?}")));
            }
            for scanned in page {
                let found = key_of(&scanned);
                let (key, row) = expected.next().ok_or_else(|| format!("`scan` returned an extra {found:?}"))?;
                require(found == *key, format!("`scan` returned {found:?} instead of {key:?}"))?;
                let state = if scanned.is_ok() { "the wrong content" } else { "an `UnreadableRow`" };
                let is_equal =
                    scanned.as_ref().ok().map(digest).transpose()? == row.as_ref().map(digest).transpose()?;
                require(is_equal, format!("`scan` returned {state} for {key:?}"))?;
                from = RowKey::from_bytes([key.as_bytes(), &[0]].concat());
            }
        }
    }

    async fn verify_tenants(&self, limit: usize) -> Checked {
        // The empty name is above no other, so a store never lists it.
        let mut listed = vec![String::new()];
        loop {
            let after = listed.last().cloned().unwrap_or_default();
            let page = called("tenants", self.store.tenants(&after, limit).await)?;
            if page.is_empty() {
                break;
            }
            listed.extend_from_slice(&page);
            let is_known = page.iter().all(|tenant| self.written.contains_key(tenant));
            let is_valid = is_known && page.len() <= limit && listed.is_sorted_by(|one, next| one < next);
            require(is_valid, format!("`tenants` after {after:?} with a limit of {limit} returned {page:?}"))?;
        }
        let omitted = self.written.iter().find(|(tenant, rows)| !rows.is_empty() && !listed.contains(tenant));
        omitted.map_or(Ok(()), |(tenant, _)| Err(format!("`tenants` with a limit of {limit} omitted {tenant:?}")))
    }
}

fn key_of<R: Row>(scanned: &ScannedRow<R>) -> RowKey {
    scanned.as_ref().map_or_else(|unreadable| unreadable.key.clone(), R::key)
}

/// Returns the digest by which replicas compare a row.
fn digest(row: &impl Row) -> Checked<u64> {
    Ok(Entry::encode(row, MAX_ROW).map_err(|row| row.reason)?.digest(TENANT, 0))
}

fn called<T>(method: &str, result: Result<T, impl Display>) -> Checked<T> {
    result.map_err(|error| format!("`{method}` failed: {error}"))
}

fn require(holds: bool, breach: String) -> Checked {
    if holds { Ok(()) } else { Err(breach) }
}
