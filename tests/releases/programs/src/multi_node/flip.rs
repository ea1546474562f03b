//! Step 3: flips the nodes, and measures how long that takes and whether any key changes owners.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::bail;
use futures_util::future::try_join_all;

use crate::multi_node::checks::{self, Precondition};
use crate::multi_node::fleet::{Fleet, Slot};
use crate::multi_node::peer::peer;
use crate::multi_node::scenario::{WAIT_TIMEOUT, names, pause, rewrite};
use crate::multi_node::screen::{Screen, Summary, mark};
use crate::multi_node::workload::{Counts, sample_owners};

const GOSSIP: &str = "memberlist";

/// Flips half of the nodes, then rolls them back.
pub async fn flip_half_and_roll_back(
    fleet: &Fleet,
    counts: &Counts,
    screen: &Screen,
    summary: &mut Summary,
) -> anyhow::Result<()> {
    let (half, rest) = fleet.slots.split_at(fleet.slots.len() / 2);
    let old = fleet.old.name();
    let before = owners(&fleet.slots).await?;
    let lookups = counts.lookups.load(Ordering::Relaxed);
    let took = swap(fleet, screen, half, GOSSIP).await?;
    summary.flipped(&took);
    screen.log(&format!("{} read gossip, {} still read {old}; all write to both", names(half), names(rest)));
    summary.moved(&before, &owners(&fleet.slots).await?);
    pause(fleet).await;
    checks::check_fleet(half, screen, Precondition::All).await?;
    let safe = checks::can_roll_back(half).await?;
    screen.log(&format!("rollback {} {old} is {}", mark(safe), if safe { "up to date" } else { "stale" }));

    let took = swap(fleet, screen, half, old).await?;
    summary.rollback_ms = slowest(&took);
    let moved = summary.moved(&before, &owners(&fleet.slots).await?);
    screen.log(&format!("rolled back: all nodes read {old} again after {} ms", summary.rollback_ms));
    let lookups = counts.lookups.load(Ordering::Relaxed) - lookups;
    let failed = counts.lookups_failed.load(Ordering::Relaxed);
    screen.log(&format!("owners changed by flip and rollback: {moved}; {failed} of {lookups} lookups failed"));
    Ok(())
}

/// Flips all nodes.
pub async fn all(fleet: &Fleet, screen: &Screen, summary: &mut Summary) -> anyhow::Result<()> {
    let before = owners(&fleet.slots).await?;
    let took = swap(fleet, screen, &fleet.slots, GOSSIP).await?;
    summary.flipped(&took);
    let each: Vec<_> = took.iter().map(|took| took.as_millis().to_string()).collect();
    screen.log(&format!("all nodes read gossip, {} ms after the file changed", each.join(", ")));
    let moved = summary.moved(&before, &owners(&fleet.slots).await?);
    screen.log(&format!("owners changed by the flip: {moved}"));
    Ok(())
}

/// Makes `store` the primary on these nodes, and returns how long each took to switch.
async fn swap(fleet: &Fleet, screen: &Screen, slots: &[Arc<Slot>], store: &str) -> anyhow::Result<Vec<Duration>> {
    rewrite(fleet, screen, slots, &format!("multi_kv_config: {{ mirror_enabled: true, primary: {store} }}\n"))?;
    let changed = Instant::now();
    let swaps = slots.iter().map(|slot| async move {
        let peer = peer(slot)?;
        while peer.migration().await?.is_none_or(|view| view.primary.as_str() != store) {
            if changed.elapsed() > WAIT_TIMEOUT {
                bail!("timed out waiting for {} to read from {store}", slot.id);
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(changed.elapsed())
    });
    try_join_all(swaps).await
}

pub async fn owners(slots: &[Arc<Slot>]) -> anyhow::Result<Vec<Vec<Vec<String>>>> {
    try_join_all(slots.iter().map(|slot| async { sample_owners(&*peer(slot)?).await })).await
}

impl Summary {
    fn flipped(&mut self, took: &[Duration]) {
        self.flip_ms_max = self.flip_ms_max.max(slowest(took));
    }

    /// Counts, for each node, the sampled keys whose owners differ between `before` and `after`. Records and returns
    /// the highest count.
    pub fn moved(&mut self, before: &[Vec<Vec<String>>], after: &[Vec<Vec<String>>]) -> u64 {
        let on_one = |(before, after): (&Vec<Vec<String>>, &Vec<Vec<String>>)| {
            before.iter().zip(after).filter(|(before, after)| before != after).count() as u64
        };
        let moved = before.iter().zip(after).map(on_one).max().unwrap_or(0);
        self.owners_changed_by_flip = self.owners_changed_by_flip.max(moved);
        moved
    }
}

fn slowest(took: &[Duration]) -> u64 {
    took.iter().max().map_or(0, |slowest| slowest.as_millis() as u64)
}
