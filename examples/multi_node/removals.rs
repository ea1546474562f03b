//! The part of the workload that removes data. One node writes an entry, and later another node removes the entry or
//! deletes its key. All nodes keep reading the removed entries, to check that none returns.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::fleet::Slot;
use crate::pace::Pace;
use crate::peer::{Peer, peer};
use crate::screen::Summary;
use crate::workload::{Acknowledged, Counts};

/// The entry that is removed.
const TEMPORARY: &str = "temporary";

/// An entry beside it, which must survive unless the key is deleted.
const PERMANENT: &str = "permanent";

/// The time between a write and its removal. Many entries are therefore removed in a later step of the migration.
const LIFETIME: Duration = Duration::from_secs(2);

/// How long a node may still read a removed entry, while the mirror and gossip deliver the removal.
const MAX_LAG: Duration = Duration::from_secs(5);

/// The number of removed entries that a node reads in its turn.
const READS_PER_TURN: usize = 16;

/// A key with a temporary entry.
struct Item {
    key: String,
    writer: String,
    /// Whether the whole key is deleted, instead of the entry.
    whole_key: bool,
    /// When the write, or later the removal, was acknowledged.
    changed: Instant,
    /// A node that read the entry more than [`MAX_LAG`] after its removal.
    returned_on: Option<String>,
}

impl Item {
    /// Reads a removed entry on one node. Returns `false` if the removal may still be on its way there.
    async fn check(&mut self, slot: &Slot, peer: &Peer) -> anyhow::Result<bool> {
        let is_due = self.changed.elapsed() > MAX_LAG;
        let is_visible = peer.read(&self.key).await?.contains_key(TEMPORARY);
        if is_visible && is_due {
            self.returned_on.get_or_insert_with(|| slot.id.clone());
        }
        Ok(is_due || !is_visible)
    }
}

/// The entries that await removal, and the acknowledged removals.
#[derive(Default)]
pub struct Removals {
    written: VecDeque<Item>,
    removed: VecDeque<Item>,
}

impl Removals {
    /// Lets the nodes take turns to write, remove and read, until `stop` is set.
    pub async fn run(
        slots: Vec<Arc<Slot>>,
        counts: Arc<Counts>,
        writes: Acknowledged,
        pace: Arc<Pace>,
        stop: Arc<AtomicBool>,
    ) -> Self {
        let mut removals = Self::default();
        for (number, slot) in (0..).zip(slots.iter().cycle()) {
            if stop.load(Ordering::Acquire) {
                break;
            }
            pace.pause(Duration::from_millis(200)).await;
            let Ok(_working) = slot.working.try_read() else { continue };
            let is_alive = || !slot.killed.load(Ordering::Acquire);
            let peer = slot.peer.load_full().filter(|_| is_alive() && slot.settled.load(Ordering::Acquire));
            let Some(peer) = peer else { continue };
            let turn = async {
                removals.write(slot, &peer, number, &writes).await?;
                removals.remove(slot, &peer).await?;
                removals.read(slot, &peer).await
            };
            if let Err(error) = turn.await
                && is_alive()
            {
                counts.failed(&counts.cas_failed, format!("{}: removal: {error:#}", slot.id));
            }
        }
        removals
    }

    async fn write(&mut self, slot: &Slot, peer: &Peer, number: u64, writes: &Acknowledged) -> anyhow::Result<()> {
        let key = format!("removals-{number:04}");
        let whole_key = number.is_multiple_of(2);
        if !whole_key {
            peer.write(&key, PERMANENT, Some(number)).await?;
            if let Ok(mut writes) = writes.lock() {
                writes.entry(key.clone()).or_default().insert(PERMANENT.to_owned(), number);
            }
        }
        peer.write(&key, TEMPORARY, Some(number)).await?;
        let writer = slot.id.clone();
        self.written.push_back(Item { key, writer, whole_key, changed: Instant::now(), returned_on: None });
        Ok(())
    }

    /// Removes the entries that other nodes wrote long enough ago, and that this node has received.
    async fn remove(&mut self, slot: &Slot, peer: &Peer) -> anyhow::Result<()> {
        for _ in 0..self.written.len() {
            // An error drops the item, because an unacknowledged removal may or may not have happened.
            let Some(item) = self.written.pop_front() else { break };
            let is_due = item.writer != slot.id && item.changed.elapsed() > LIFETIME;
            if !is_due || !peer.read(&item.key).await?.contains_key(TEMPORARY) {
                self.written.push_back(item);
                continue;
            }
            if item.whole_key {
                peer.delete(&item.key).await?;
            } else {
                peer.write(&item.key, TEMPORARY, None).await?;
            }
            self.removed.push_back(Item { changed: Instant::now(), ..item });
        }
        Ok(())
    }

    /// Checks the removals that have gone unchecked for the longest time.
    async fn read(&mut self, slot: &Slot, peer: &Peer) -> anyhow::Result<()> {
        for _ in 0..READS_PER_TURN.min(self.removed.len()) {
            self.removed[0].check(slot, peer).await?;
            self.removed.rotate_left(1);
        }
        Ok(())
    }

    /// Checks every removal on every node, and adds the results of the whole run to the summary.
    pub async fn finish(self, slots: &[Arc<Slot>], summary: &mut Summary) -> anyhow::Result<()> {
        for mut item in self.removed {
            for slot in slots {
                while !item.check(slot, &*peer(slot)?).await? {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
            summary.keys_deleted += u64::from(item.whole_key);
            summary.entries_removed += u64::from(!item.whole_key);
            if let Some(node) = item.returned_on {
                summary.removals_undone += 1;
                eprintln!("undone: {node} read removed data in {}", item.key);
            }
        }
        Ok(())
    }
}
