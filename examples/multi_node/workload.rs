//! The workload that runs on every node throughout: lookups, writes, removals and a check for missing instances.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use annulus::{Operation, key_hash};

use crate::fleet::Slot;
use crate::pace::Pace;
use crate::peer::{Peer, RING};
use crate::removals::Removals;

/// Counts of operations and failures.
#[derive(Default)]
pub struct Counts {
    pub lookups: AtomicU64,
    pub lookups_failed: AtomicU64,
    pub cas: AtomicU64,
    pub cas_failed: AtomicU64,
    /// The highest number of keys waiting to be mirrored on one node.
    pub outbox_max: AtomicU64,
    /// The messages of the first few failures.
    pub failures: Mutex<Vec<String>>,
}

impl Counts {
    pub fn failed(&self, counter: &AtomicU64, what: String) {
        counter.fetch_add(1, Ordering::Relaxed);
        if let Ok(mut failures) = self.failures.lock()
            && failures.len() < 20
        {
            failures.push(what);
        }
    }
}

/// Every write that was acknowledged: key → entry → value.
pub type Acknowledged = Arc<Mutex<BTreeMap<String, BTreeMap<String, u64>>>>;

pub struct Workload {
    pub counts: Arc<Counts>,
    pub acknowledged: Acknowledged,
    /// Instances that must be in the ring of every node whose `settled` flag is set.
    pub expected: Arc<Mutex<BTreeSet<String>>>,
    /// Pairs of a node and an instance that was missing from its ring.
    pub lost_instances: Arc<Mutex<BTreeSet<(String, String)>>>,
    stop: Arc<AtomicBool>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
    removals: tokio::task::JoinHandle<Removals>,
}

impl Workload {
    /// Starts the workload on all nodes.
    pub fn start(slots: &[Arc<Slot>]) -> Self {
        let counts = Arc::<Counts>::default();
        let acknowledged = Acknowledged::default();
        let stop = Arc::<AtomicBool>::default();
        let pace = Arc::<Pace>::default();
        let removals = Removals::run(slots.to_vec(), counts.clone(), acknowledged.clone(), pace.clone(), stop.clone());
        let mut workload = Self {
            removals: tokio::spawn(removals),
            counts,
            acknowledged,
            expected: Arc::new(Mutex::new(slots.iter().map(|slot| slot.id.clone()).collect())),
            lost_instances: Arc::default(),
            stop,
            tasks: Vec::new(),
        };
        for slot in slots {
            let tasks = [
                tokio::spawn(look_up(slot.clone(), workload.counts.clone(), pace.clone(), workload.stop.clone())),
                tokio::spawn(write(
                    slot.clone(),
                    workload.counts.clone(),
                    workload.acknowledged.clone(),
                    pace.clone(),
                    workload.stop.clone(),
                )),
                tokio::spawn(watch_outbox(slot.clone(), workload.counts.clone(), pace.clone(), workload.stop.clone())),
                tokio::spawn(watch_ring(
                    slot.clone(),
                    workload.expected.clone(),
                    workload.lost_instances.clone(),
                    pace.clone(),
                    workload.stop.clone(),
                )),
            ];
            workload.tasks.extend(tasks);
        }
        workload
    }

    /// Stops the workload and waits for operations in flight. Returns the removals, for their final check.
    pub async fn stop(&mut self) -> anyhow::Result<Removals> {
        self.stop.store(true, Ordering::Release);
        for task in self.tasks.drain(..) {
            let _ = task.await;
        }
        Ok((&mut self.removals).await?)
    }

    /// Waits until every node has every acknowledged write, or until the timeout. Returns the highest number of writes
    /// missing on any node.
    pub async fn lost_writes(&self, slots: &[Arc<Slot>], timeout: Duration) -> anyhow::Result<u64> {
        let acknowledged = self.acknowledged.lock().map(|acknowledged| acknowledged.clone()).unwrap_or_default();
        let deadline = Instant::now() + timeout;
        let mut worst = 0;
        for slot in slots {
            let Some(peer) = slot.peer.load_full() else { continue };
            loop {
                let missing = missing(&peer, &acknowledged).await?;
                if missing == 0 || Instant::now() > deadline {
                    worst = worst.max(missing);
                    break;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(worst)
    }
}

async fn missing(peer: &Peer, acknowledged: &BTreeMap<String, BTreeMap<String, u64>>) -> anyhow::Result<u64> {
    let mut missing = 0;
    for (key, entries) in acknowledged {
        let found = peer.read(key).await?;
        missing += entries.iter().filter(|(entry, value)| found.get(*entry) != Some(value)).count() as u64;
    }
    Ok(missing)
}

/// Looks up varying keys: thousands per second in this process, or one HTTP request at a time on an agent.
async fn look_up(slot: Arc<Slot>, counts: Arc<Counts>, pace: Arc<Pace>, stop: Arc<AtomicBool>) {
    let mut number = 0_u64;
    while !stop.load(Ordering::Acquire) && !slot.killed.load(Ordering::Acquire) {
        pace.pause(Duration::from_millis(2)).await;
        let _working = slot.working.read().await;
        let Some(peer) = slot.peer.load_full().filter(|_| slot.settled.load(Ordering::Acquire)) else { continue };
        match &*peer {
            Peer::Local(node) => {
                let ring = node.ring(RING).expect("the ring is configured");
                for _ in 0..100 {
                    number = number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    let key = (number >> 32) as u32;
                    match ring.get(key, Operation::Write) {
                        Ok(set) if !set.is_empty() => _ = counts.lookups.fetch_add(1, Ordering::Relaxed),
                        Ok(_) => counts.failed(&counts.lookups_failed, format!("{}: no owner of {key}", slot.id)),
                        Err(_) if slot.killed.load(Ordering::Acquire) => return,
                        Err(error) => counts.failed(&counts.lookups_failed, format!("{}: {error}", slot.id)),
                    }
                }
            }
            Peer::Agent(_) => {
                number += 1;
                match peer.owners(&format!("{}-{number}", slot.id)).await {
                    Ok(owners) if !owners.is_empty() => _ = counts.lookups.fetch_add(1, Ordering::Relaxed),
                    _ if slot.killed.load(Ordering::Acquire) => return,
                    Ok(_) => counts.failed(&counts.lookups_failed, format!("{}: no owner", slot.id)),
                    Err(error) => counts.failed(&counts.lookups_failed, format!("{}: lookup: {error:#}", slot.id)),
                }
            }
        }
    }
}

/// Runs compare-and-swaps on keys that all nodes share. A new key every second keeps the values small.
async fn write(
    slot: Arc<Slot>,
    counts: Arc<Counts>,
    acknowledged: Acknowledged,
    pace: Arc<Pace>,
    stop: Arc<AtomicBool>,
) {
    let started = Instant::now();
    let mut number = 0_u64;
    while !stop.load(Ordering::Acquire) && !slot.killed.load(Ordering::Acquire) {
        pace.pause(Duration::from_millis(40)).await;
        let _working = slot.working.read().await;
        let Some(peer) = slot.peer.load_full().filter(|_| slot.settled.load(Ordering::Acquire)) else { continue };
        number += 1;
        let key = format!("writes-{:04}", started.elapsed().as_secs());
        let entry = format!("{}-{number}", slot.id);
        let begun = Instant::now();
        match peer.write(&key, &entry, Some(number)).await {
            Ok(()) => {
                pace.record_write(begun.elapsed());
                counts.cas.fetch_add(1, Ordering::Relaxed);
                if let Ok(mut acknowledged) = acknowledged.lock() {
                    acknowledged.entry(key).or_default().insert(entry, number);
                }
            }
            Err(_) if slot.killed.load(Ordering::Acquire) => return,
            Err(error) => counts.failed(&counts.cas_failed, format!("{}: write: {error:#}", slot.id)),
        }
    }
}

/// Checks that a settled node's ring always contains every expected instance.
async fn watch_ring(
    slot: Arc<Slot>,
    expected: Arc<Mutex<BTreeSet<String>>>,
    lost: Arc<Mutex<BTreeSet<(String, String)>>>,
    pace: Arc<Pace>,
    stop: Arc<AtomicBool>,
) {
    while !stop.load(Ordering::Acquire) && !slot.killed.load(Ordering::Acquire) {
        pace.pause(Duration::from_millis(50)).await;
        let _working = slot.working.read().await;
        let Some(peer) = slot.peer.load_full().filter(|_| slot.settled.load(Ordering::Acquire)) else { continue };
        let wanted = expected.lock().map(|expected| expected.clone()).unwrap_or_default();
        let Ok(ring) = peer.ring().await else { continue };
        let present: BTreeSet<_> = ring.into_iter().map(|instance| instance.id).collect();
        // Reload the expected set: an instance that was removed from it while the ring was being read is not lost.
        let still = expected.lock().map(|expected| expected.clone()).unwrap_or_default();
        if let Ok(mut lost) = lost.lock() {
            lost.extend(
                wanted.difference(&present).filter(|id| still.contains(*id)).map(|id| (slot.id.clone(), id.clone())),
            );
        }
    }
}

/// Tracks the largest mirror outbox.
async fn watch_outbox(slot: Arc<Slot>, counts: Arc<Counts>, pace: Arc<Pace>, stop: Arc<AtomicBool>) {
    while !stop.load(Ordering::Acquire) && !slot.killed.load(Ordering::Acquire) {
        pace.pause(Duration::from_millis(20)).await;
        let Some(peer) = slot.peer.load_full() else { continue };
        if let Ok(Some(view)) = peer.migration().await {
            counts.outbox_max.fetch_max(view.outbox_len as u64, Ordering::Relaxed);
        }
    }
}

/// Returns the owners of a fixed sample of keys as one node sees them.
pub async fn sample_owners(peer: &Peer) -> anyhow::Result<Vec<Vec<String>>> {
    let size = match peer {
        Peer::Local(_) => 4096,
        Peer::Agent(_) => 128,
    };
    let mut owners = Vec::with_capacity(size);
    for number in 0..size {
        owners.push(peer.owners(&format!("sample-{}-{}", number, key_hash(number.to_string()))).await?);
    }
    Ok(owners)
}
