//! Reads one page of the selected rows on a disk, across tenants. Its memory and its time are bounded.

use std::collections::VecDeque;
use std::time::Duration;

use super::disk::page_from;
use super::replica::Replica;
use crate::rows::model::any_store::{Scan, Scanned};
use crate::rows::model::encoding::{Entry, key_of};
use crate::rows::model::message::{Failure, Page, TenantRows};
use crate::rows::model::row::{RowKey, ScannedRow};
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
        view: &View,
        selection: &Selection,
        from: Position,
        until: Option<&Position>,
    ) -> Result<Page, Failure> {
        let is_past = |at: &Position| until.is_some_and(|until| at >= until);
        let mut filling = Filling::default();
        let mut tenants = VecDeque::new();
        let mut at = from;
        let deadline = self.host.now().mono + MAX_DURATION;
        for scans in 0..MAX_SCANS {
            if is_past(&at) || filling.is_full() || (scans > 0 && self.host.now().mono >= deadline) {
                break;
            }
            let shards = view.shards(&at.tenant);
            let scan = Scan { needs_expiry: true, ..page_from(&at.tenant, at.key.clone(), SCAN_LIMIT) };
            let Scanned { rows, next, .. } = match selection.may_have_keys(&shards) {
                true => self.disk.scan(scan).await?,
                false => Scanned::default(),
            };
            let next_key = next.and_then(|key| selection.first_key(view, &shards, key));
            for row in rows.into_iter().filter(|row| selection.has_key(&shards, key_of(row).ring_key())) {
                at.key.clone_from(key_of(&row));
                if is_past(&at) || filling.is_full() {
                    return Ok(filling.end(Some(at), until));
                }
                filling.push(&at.tenant, row);
            }
            if let Some(key) = next_key {
                at.key = key;
                continue;
            }
            if tenants.is_empty() {
                tenants = self.disk.tenants(&at.tenant, SCAN_LIMIT).await?.into();
            }
            let Some(tenant) = tenants.pop_front() else { return Ok(filling.end(None, until)) };
            at = Position { tenant, key: RowKey::default() };
        }
        Ok(filling.end(Some(at), until))
    }
}
