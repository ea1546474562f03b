//! Rows that a disk cannot read. Such a row may be the acknowledged version, so its disk does not count for that key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Rows;
use super::compare::PAGE_TIMEOUT;
use super::disk::MAX_UNREADABLE;
use super::exchange::id_of;
use super::replica::Replica;
use crate::rows::model::layout::DiskId;
use crate::rows::model::message::{Failure, TenantRows, describe_row};
use crate::rows::model::selection::Position;
use crate::rows::model::view::View;

/// The number of unreadable keys that one comparison tracks.
const MAX_TRACKED: usize = 10_000;

/// The keys that a comparison has found unreadable, with the disks on which they are.
#[derive(Default)]
pub(super) struct Unreadable(BTreeMap<Position, BTreeSet<DiskId>>);

impl Unreadable {
    /// Fails if there are so many that the disk cannot be a source.
    pub(super) fn note(&mut self, disk: DiskId, keys: Vec<Position>) -> Result<(), Failure> {
        for key in keys {
            self.0.entry(key).or_default().insert(disk);
        }
        if self.0.len() > MAX_TRACKED {
            self.0.retain(|_, disks| !disks.remove(&disk) || !disks.is_empty());
            return Err(Failure::BadRow(format!("more than {MAX_TRACKED} rows cannot be read")));
        }
        Ok(())
    }

    /// Describes a key that a pull from the `compared` disks has not made safe.
    ///
    /// A key is safe if a majority of its replicas could read it. It is also safe if its reads fail in the pending
    /// layout too, because they then return nothing wrong, and its copies stay.
    pub(super) fn obstacle(&self, view: &View, compared: &BTreeSet<DiskId>) -> Option<String> {
        let is_safe = |at: &Position, disks: &BTreeSet<DiskId>| {
            let shards = view.shards(&at.tenant);
            let before = shards.installed.need_for_key(at.key.ring_key());
            let after = shards.latest().need_for_key(at.key.ring_key());
            let has_read = |disk| compared.contains(&disk) && !disks.contains(&disk);
            before.is_met(has_read) || !after.is_met(|disk| !disks.contains(&disk))
        };
        let (at, disks) = self.0.iter().find(|(at, disks)| !is_safe(at, disks))?;
        let reason = format!("{} cannot read it, and it could be lost; write it again", id_of(view, *disks.first()?));
        Some(describe_row(&at.tenant, &at.key, &reason))
    }
}

impl Rows {
    /// Replaces this disk's unreadable rows with the versions of a majority. One source alone could be stale.
    pub(super) async fn restore_unreadable(self: &Arc<Self>, replica: &Replica, view: &View) {
        let keys = replica.disk.unreadable_keys();
        for at in &keys {
            // A row that cannot be restored stays in the report, and a failing disk reports itself.
            let Ok(rows) = self.versions_of(at, PAGE_TIMEOUT).await else { return };
            let _ =
                replica.merge_copies(Some(view.stamp()), vec![TenantRows { tenant: at.tenant.clone(), rows }]).await;
        }
        // The disk may have had more than it remembers. A repair finds them.
        if keys.len() == MAX_UNREADABLE && replica.disk.unreadable_keys().len() < MAX_UNREADABLE {
            replica.state.lock().notes.doubt_all();
            replica.demand_repair();
        }
    }
}
