//! Chooses the disk's next task for all scopes, and handles the outcomes that concern the whole file.

use std::collections::BTreeMap;
use std::time::Duration;

use super::local_copy::LocalCopy;
use super::record::Record;
use super::saved::Phase;
use super::task::{Batch, Selection, Task};
use super::{Disk, Running, Work};
use crate::clock::Now;
use crate::cold::CollectMap as _;
use crate::kv::codec::Scope;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::state::legacy_roster::LegacyRoster;

/// Interval at which changes are written if nobody waits for them.
const WRITE_INTERVAL: Duration = Duration::from_millis(750);

/// Interval at which the records are written while no key changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// Interval at which a failed disk renews the trace of its unsaved changes.
const TRACE_INTERVAL: Duration = Duration::from_millis(500);

impl Disk {
    /// Starts the next task, unless one is running.
    pub(crate) fn poll(
        &mut self,
        now: Now,
        store: &GossipStore,
        copies: &mut BTreeMap<Scope, impl AsRef<LocalCopy> + AsMut<LocalCopy>>,
    ) -> Option<Task> {
        let (work, task) = self.next_task(now, store, copies).or_else(|| self.next_trace(now, store))?;
        self.running = Some(Running { since: now.mono, work });
        Some(task)
    }

    /// Handles the records that were found on the disk.
    pub(crate) fn opened(&mut self, now: Now, store: &GossipStore, records: Vec<Record>) {
        self.succeeded();
        // Format 5 has no roster. If it was the last to be written, the one in the file of doubts is out of date.
        if !records.is_empty() && records.iter().all(|record| record.run == 0) {
            store.contents.lock().doubts.record.roster = LegacyRoster::default();
        }
        for record in &records {
            self.hold_expiry_for(now, &store.config, record);
            store.contents.merge_doubts(&record.doubts);
        }
        self.records = Some(records.into_iter().map(|record| (record.scope.clone(), record)).collect_map());
    }

    /// Starts again with an empty file, because the earlier one was damaged.
    pub(crate) fn lost(
        &mut self,
        now: Now,
        store: &GossipStore,
        text: &str,
        copies: &mut BTreeMap<Scope, impl AsRef<LocalCopy> + AsMut<LocalCopy>>,
    ) {
        let is_loaded = |scope| copies.get(scope).map(AsRef::as_ref).is_some_and(|copy| !copy.saved.is_pending());
        let is_in_memory = self
            .records
            .as_ref()
            .is_some_and(|records| records.values().all(|record| !record.has_keys || is_loaded(&record.scope)));
        self.found_damage(now, text, is_in_memory);
        self.records = Some(BTreeMap::new());
        copies.values_mut().map(AsMut::as_mut).for_each(|copy| copy.begin_new(now, store, self));
    }

    fn next_task(
        &mut self,
        now: Now,
        store: &GossipStore,
        copies: &mut BTreeMap<Scope, impl AsRef<LocalCopy> + AsMut<LocalCopy>>,
    ) -> Option<(Work, Task)> {
        let is_due = self.next_check <= now.mono;
        if is_due {
            self.next_check = now.mono + WRITE_INTERVAL;
        }
        if self.running.is_some() {
            return None;
        }
        if self.records.is_none() {
            return is_due.then_some((Work::Open, Task::Open));
        }

        let has_changes =
            || self.next_idle_write <= now.mono || store.contents.journal(|journal| !journal.changed.is_empty());
        let is_awaited = !self.waiters.is_empty() && self.failure.is_none();
        let should_write = is_awaited || (is_due && has_changes());

        let read = copies.values().map(AsRef::as_ref).find_map(|copy: &LocalCopy| match &copy.saved.phase {
            Phase::Loading(loading) if is_due || !copy.saved.is_unreadable => {
                let keys = Selection { scope: copy.scope.clone(), codecs: store.codecs.clone() };
                Some((Work::Read(copy.scope.clone()), Task::Read { keys, after: loading.after.clone() }))
            }
            _ => None,
        });

        // A disk that is full can still be read.
        let loads_first = self.failure.is_some() && read.is_some();
        if should_write && !loads_first {
            return self.next_write(now, store, copies).or(read);
        }
        read
    }

    fn next_trace(&mut self, now: Now, store: &GossipStore) -> Option<(Work, Task)> {
        if self.failure.is_none() || now.mono < self.next_trace {
            return None;
        }
        self.next_trace = now.mono + TRACE_INTERVAL;
        let mark = store.contents.journal(|journal| (!journal.changed.is_empty()).then_some(journal.mark))?;
        (self.running.is_none() && mark != self.traced).then_some((Work::Trace { mark }, Task::Trace))
    }

    fn next_write(
        &mut self,
        now: Now,
        store: &GossipStore,
        copies: &mut BTreeMap<Scope, impl AsRef<LocalCopy> + AsMut<LocalCopy>>,
    ) -> Option<(Work, Task)> {
        let mut batch = Batch::default();
        for copy in copies.values_mut().map(AsMut::as_mut).filter(|copy| copy.saved.phase == Phase::Writing) {
            batch.replaced.extend(copy.saved.replaced.clone());
            batch.records.push(copy.record(now, store, self));
        }

        let is_writable = |key: &str| {
            let copy = Scope::shared_by(&store.codecs, key).and_then(|scope| copies.get(&*scope)).map(AsRef::as_ref);
            copy.is_some_and(|copy| copy.saved.phase == Phase::Writing)
        };
        // A caller whose key is still loading, or was just deleted, gets no response, and asks again.
        let mut waiters = std::mem::take(&mut self.waiters);
        waiters.retain(|waiter| waiter.key.as_deref().is_none_or(is_writable) && !waiter.is_overtaken(store));
        if batch.records.is_empty() && waiters.is_empty() {
            return None;
        }

        batch.rows = store.contents.take_rows(is_writable);
        self.next_idle_write = now.mono + IDLE_INTERVAL;
        Some((Work::Write { records: batch.records.clone(), waiters }, Task::Write(batch)))
    }
}
