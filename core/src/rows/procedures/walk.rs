//! Reads one page of the selected rows on a disk, across tenants. Its memory and its time are bounded.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use super::disk::page_from;
use super::replica::Replica;
use crate::rows::model::any_store::{Filter, Scan, Scanned};
use crate::rows::model::encoding::{Entry, key_of};
use crate::rows::model::message::{Failure, Page, TenantRows};
use crate::rows::model::row::ScannedRow;
use crate::rows::model::selection::{Position, Selection};
use crate::rows::model::view::View;

/// The maximum number of rows in a page.
pub(super) const MAX_PAGE_ROWS: usize = 512;

/// The size at which a page takes no further row.
pub(super) const MAX_PAGE_BYTES: usize = 512 << 10;

/// The number of rows or tenants for which one call asks the store.
pub(super) const SCAN_LIMIT: usize = 128;

/// The maximum number of scans for a page, which may find no selected row.
const MAX_SCANS: usize = 128;

/// The time after which a page takes no further scan, so that a slow disk still responds within a page's time limit.
const MAX_DURATION: Duration = Duration::from_secs(5);

impl Page {
    pub(super) fn rows(&self) -> u64 {
        self.tenants.iter().map(|part| part.rows.len() as u64).sum()
    }
}

/// A page that is being filled.
#[derive(Default)]
struct Filling {
    page: Page,
    rows: usize,
    bytes: usize,
}

impl Filling {
    const fn is_full(&self) -> bool {
        self.rows >= MAX_PAGE_ROWS || self.bytes >= MAX_PAGE_BYTES
    }

    fn push(&mut self, tenant: &str, row: ScannedRow<Entry>) {
        self.rows += 1;
        let row = match row {
            Ok(row) => row,
            Err(row) => {
                self.page.unreadable.push(Position { tenant: tenant.to_owned(), key: row.key });
                return;
            }
        };
        self.bytes += row.size();
        match self.page.tenants.last_mut() {
            Some(last) if last.tenant == tenant => last.rows.push(row),
            _ => self.page.tenants.push(TenantRows { tenant: tenant.to_owned(), rows: vec![row] }),
        }
    }

    /// Ends the page at `next`, or at `until` if that comes first. `None` is the end of the disk.
    fn end(self, next: Option<Position>, until: Option<&Position>) -> Page {
        Page { next: next.into_iter().chain(until.cloned()).min(), ..self.page }
    }
}

impl Replica {
    /// Returns the first page of the selected rows from `from`, and below `until`.
    pub(super) async fn walk(
        &self,
        view: &Arc<View>,
        selection: &Selection,
        from: Position,
        until: Option<&Position>,
    ) -> Result<Page, Failure> {
        if let Selection::Keys(keys) = selection {
            return self.walk_keys(keys, from, until).await;
        }
        let filter = Arc::new(Filter { view: view.clone(), selection: selection.clone() });
        let mut filling = Filling::default();
        let mut tenants = VecDeque::new();
        let mut at = from;
        let deadline = self.host.now().mono + MAX_DURATION;
        for scans in 0..MAX_SCANS {
            let is_past = until.is_some_and(|until| at >= *until);
            if is_past || filling.is_full() || (scans > 0 && self.host.now().mono >= deadline) {
                break;
            }
            let shards = view.shards(&at.tenant);
            let end = until.filter(|until| until.tenant == at.tenant);
            let scan = Scan {
                until: end.map(|end| end.key.clone()),
                max_bytes: MAX_PAGE_BYTES - filling.bytes,
                needs_expiry: true,
                filter: Some(filter.clone()),
                ..page_from(&at.tenant, at.key.clone(), SCAN_LIMIT.min(MAX_PAGE_ROWS - filling.rows))
            };
            let Scanned { rows, next, .. } = match selection.may_have_keys(view, &at.tenant, &shards) {
                true => self.disk.scan(scan).await?,
                false => Scanned::default(),
            };
            for row in rows.into_iter().filter(|row| selection.has_key(&shards, key_of(row).ring_key())) {
                filling.push(&at.tenant, row);
            }
            if let Some(key) = next.and_then(|key| selection.first_key(view, &shards, key)) {
                at.key = key;
                continue;
            }
            if end.is_some() {
                return Ok(filling.end(None, until));
            }
            if tenants.is_empty() {
                tenants = self.tenants_after(view, selection, &at.tenant).await?.into();
            }
            let Some(tenant) = tenants.pop_front() else { return Ok(filling.end(None, until)) };
            at = Position::first_of(tenant);
        }
        Ok(filling.end(Some(at), until))
    }

    /// Returns the next tenants of which a selection can have keys. The list is empty only at the end.
    pub(super) async fn tenants_after(
        &self,
        view: &View,
        selection: &Selection,
        after: &str,
    ) -> Result<Vec<String>, Failure> {
        let Some(tenants) = selection.tenants(view) else { return self.disk.tenants(after, SCAN_LIMIT).await };
        Ok(tenants.range::<str, _>((Bound::Excluded(after), Bound::Unbounded)).take(SCAN_LIMIT).cloned().collect())
    }

    async fn walk_keys(
        &self,
        keys: &BTreeSet<Position>,
        from: Position,
        until: Option<&Position>,
    ) -> Result<Page, Failure> {
        let mut rest = keys.range(from..).take_while(|at| until.is_none_or(|until| *at < until)).cloned();
        let wanted: Vec<Position> = rest.by_ref().take(MAX_PAGE_ROWS).collect();
        let mut filling = Filling::default();
        let found = self.disk.get_page(&wanted).await?;
        let next = wanted.get(found.len()).cloned().or_else(|| rest.next());
        for (at, row) in wanted.iter().zip(found) {
            row.into_iter().for_each(|row| filling.push(&at.tenant, row));
        }
        Ok(filling.end(next, until))
    }
}
