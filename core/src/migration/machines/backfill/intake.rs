//! Admits the backfill's keys in groups: first to be read, and then to be copied.
//!
//! Groups bound the values in memory and in the outbox, and share their requests and their visit to the record. Each
//! node begins at a different key, so that the nodes divide the copying between them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use crate::migration::shared::Shared;
use crate::migration::shared::requests::budget::REQUESTS_PER_WRITE;
use crate::migration::shared::requests::job::Requester;

/// The maximum number of keys in a group.
const GROUP: usize = 256;
/// A copy reads the primary before and after it writes.
const READS_PER_COPY: usize = 2;
/// The most requests that a visit to the record sends to a store, unless it meets a conflict.
const REQUESTS_PER_VISIT: usize = 2 * REQUESTS_PER_WRITE;

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(super) struct Intake {
    /// The listed keys that have not been admitted yet.
    pub(super) unread: BTreeSet<Arc<str>>,
    /// The key at which reading continues.
    cursor: Option<Arc<str>>,
    /// The application values that the secondary lacks.
    pub(super) to_copy: BTreeSet<Arc<str>>,
    /// When the budget has covered the last group of copies.
    copy_at: Option<Instant>,
}

impl Intake {
    pub(super) fn is_empty(&self) -> bool {
        self.unread.is_empty() && self.to_copy.is_empty()
    }

    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.copy_at.filter(|at| *at > now && !self.to_copy.is_empty())
    }

    /// Returns the next keys to read, once the earlier ones have made room.
    pub(super) fn take_reads(&mut self, shared: &Shared) -> Vec<Arc<str>> {
        if self.to_copy.len() >= GROUP || shared.requests.has_untried(Requester::Backfill) {
            return Vec::new();
        }
        if self.cursor.is_none() && self.unread.len() > GROUP {
            let first = shared.config.seed as usize % self.unread.len();
            self.cursor = self.unread.iter().nth(first).cloned();
        }

        let cursor = self.cursor.clone().unwrap_or_default();
        let in_order = self.unread.range(cursor.clone()..).chain(self.unread.range(..cursor));
        let keys: Vec<_> = in_order.take(GROUP).cloned().collect();
        for key in &keys {
            self.unread.remove(key);
        }
        keys
    }

    /// Returns the next keys to copy, and pays for their requests. A group takes at most a second's budget.
    pub(super) fn take_copies(&mut self, shared: &mut Shared, now: Instant) -> Vec<Arc<str>> {
        let source = shared.durable.primary;
        let target = shared.other();
        let config = &shared.config;
        let batch = config.max_batch[source.index()];
        let by_reads =
            config.request_rate_of(source).map(|rate| (rate as usize).saturating_mul(batch) / READS_PER_COPY);
        let by_writes = config.request_rate_of(target).map(|rate| rate as usize / REQUESTS_PER_WRITE);
        let size = by_reads.into_iter().chain(by_writes).fold(GROUP, usize::min).max(1);

        let is_filling = self.to_copy.len() < size && shared.requests.is_progressing(Requester::Backfill);
        let must_wait = self.copy_at.is_some_and(|at| at > now) || shared.durable.outbox[target.index()].has_backlog();
        if self.to_copy.is_empty() || is_filling || must_wait {
            return Vec::new();
        }

        let keys: Vec<_> = std::iter::from_fn(|| self.to_copy.pop_first()).take(size).collect();
        let reads = READS_PER_COPY * keys.len().div_ceil(batch);
        let writes = REQUESTS_PER_WRITE * keys.len();
        let source_at = shared.requests.budget.spend(config, source, reads + REQUESTS_PER_VISIT, now);
        let target_at = shared.requests.budget.spend(config, target, writes + REQUESTS_PER_VISIT, now);
        self.copy_at = Some(source_at.max(target_at));
        keys
    }
}
