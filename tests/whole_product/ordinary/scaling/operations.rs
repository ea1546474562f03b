//! What an autoscaler, a deploy and a cloud do to a fleet.

use anyhow::Result;
use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use super::pods::{Disks, Pods, SEEDS, WINDOW};
use crate::SECOND;

const WEEK_SECS: u32 = 7 * 24 * 3600;

#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    /// Starts or stops the difference at once.
    ScaleTo(usize),
    /// Scales to a random size.
    Scale,
    /// Stops one node after the other, down to a random size.
    ScaleDownInTurn,
    /// Restarts each node on its volume, perhaps under a new name.
    Deploy,
    /// Replaces each node by one that starts before it stops.
    Surge,
    /// Kills a node for good, and replaces it by one with a new name and volume.
    KillSpot,
    /// Kills a node, and starts it again with the same name and an empty volume.
    ReplaceDisk,
    /// Stops all nodes, perhaps for weeks, and starts them again, perhaps under new names.
    FullStop,
    OutlastWindow,
}

impl Operation {
    pub(super) const ALL: &[Self] = &[
        Self::ScaleTo(1),
        Self::ScaleTo(2),
        Self::ScaleTo(7),
        Self::Scale,
        Self::Scale,
        Self::ScaleDownInTurn,
        Self::Deploy,
        Self::Surge,
        Self::KillSpot,
        Self::KillSpot,
        Self::ReplaceDisk,
        Self::FullStop,
        Self::OutlastWindow,
    ];

    /// Does nothing if the fleet is too small for the operation, or lacks the disks.
    pub(super) fn run(self, pods: &mut Pods) -> Result<()> {
        pods.count(format!("operation: {self:?}"));
        match self {
            Self::ScaleTo(size) => scale(pods, size),
            Self::Scale => {
                let size = pods.rng.random_range(1..=9);
                scale(pods, size)
            }
            Self::ScaleDownInTurn => {
                let size = pods.rng.random_range(1..=pods.slots().len());
                (size..pods.slots().len()).rev().try_for_each(|size| scale(pods, size))
            }
            Self::Deploy if pods.slots().len() > 1 => deploy(pods),
            Self::Deploy => Ok(()),
            Self::Surge => surge(pods),
            Self::KillSpot => kill_spot(pods),
            Self::ReplaceDisk => replace_disk(pods),
            Self::FullStop if pods.disks != Disks::None => full_stop(pods),
            Self::FullStop => Ok(()),
            Self::OutlastWindow => pods.pass(WINDOW + 120 * SECOND),
        }
    }
}

fn scale(pods: &mut Pods, size: usize) -> Result<()> {
    let mut slots = pods.slots();
    slots.shuffle(&mut pods.rng);
    // The seeds are the last to go.
    slots.sort_by_key(|slot| *slot >= SEEDS);
    for _ in slots.len()..size {
        pods.add();
    }
    pods.retire(slots.get(size..).unwrap_or_default())?;
    pods.await_ready()
}

fn deploy(pods: &mut Pods) -> Result<()> {
    let renames = pods.rng.random();
    for slot in pods.slots() {
        pods.leave(&[slot])?;
        pods.restart(slot, renames);
        pods.await_ready()?;
    }
    Ok(())
}

/// The seeds keep their addresses, so they stop before their replacements start, unless they are alone.
fn surge(pods: &mut Pods) -> Result<()> {
    let slots = pods.slots();
    for slot in slots.iter().filter(|slot| slots.len() == 1 || **slot >= SEEDS) {
        pods.add();
        pods.await_ready()?;
        pods.retire(&[*slot])?;
    }
    pods.await_ready()
}

fn kill_spot(pods: &mut Pods) -> Result<()> {
    let counted = pods.counted_slots();
    let mut candidates = pods.slots();
    candidates.retain(|slot| counted.len() > 2 || !counted.contains(slot));
    let Some(&slot) = candidates.choose(&mut pods.rng) else { return Ok(()) };

    let id = pods.kill(slot)?;
    pods.pass(30 * SECOND)?;
    pods.forget(&id)?;
    pods.add();
    pods.await_ready()
}

fn replace_disk(pods: &mut Pods) -> Result<()> {
    let counted = pods.counted_slots();
    let Some(&slot) = counted.choose(&mut pods.rng).filter(|_| counted.len() > 1) else { return Ok(()) };
    pods.kill(slot)?;
    let downtime = *[0, 5, 30].choose(&mut pods.rng).unwrap();
    pods.pass(downtime * SECOND)?;
    pods.empty_volume(slot);
    pods.restart(slot, false);
    pods.await_ready()
}

fn full_stop(pods: &mut Pods) -> Result<()> {
    pods.stop_clients()?;
    let mut slots = pods.slots();
    slots.shuffle(&mut pods.rng);
    match pods.rng.random_range(0..3) {
        0 => pods.leave(&slots)?,
        1 => slots.iter().try_for_each(|slot| pods.leave(&[*slot]))?,
        _ => pods.cut_power()?,
    }

    let downtime = *[1, 600, 3 * WEEK_SECS].choose(&mut pods.rng).unwrap();
    pods.cluster.advance(downtime * SECOND);
    let renames = pods.rng.random();
    slots.shuffle(&mut pods.rng);
    for slot in slots {
        pods.restart(slot, renames);
        let delay = *[0, 0, 1, 3].choose(&mut pods.rng).unwrap();
        pods.cluster.advance(delay * SECOND);
    }
    pods.await_ready()?;
    pods.start_clients();
    Ok(())
}
