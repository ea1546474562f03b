//! The scenario: configure both stores, mirror writes, flip half of the nodes and roll them back, flip all nodes, then
//! remove the old store and clean up. Finally, kill a node, make an actor panic, and stop all nodes at once.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use annulus::Operation;
use annulus::http::types::{InstanceState, InstanceStatus, MemberState, MigrationStatus};
use annulus::ring::{Plan, PlannedChange, Snapshot};
use anyhow::Context;
use futures_util::StreamExt;
use futures_util::future::try_join_all;

use crate::multi_node::checks::{self, Precondition};
use crate::multi_node::fleet::{Fleet, Slot, Wiring};
use crate::multi_node::flip;
use crate::multi_node::guided;
use crate::multi_node::peer::{Peer, peer};
use crate::multi_node::screen::{Screen, Summary};
use crate::multi_node::workload::{Workload, sample_owners};

/// The timeout for any single condition.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn run(fleet: Fleet, screen: Screen, serve: bool) -> anyhow::Result<Summary> {
    let fleet = Arc::new(fleet);
    let mut summary = Summary { nodes: fleet.slots.len(), phase: "starting".to_owned(), ..Summary::default() };

    let store = fleet.old.name();
    screen.heading(&format!("step 0: {} nodes, three zones, replication factor 3, ring in {store}", summary.nodes));
    for slot in &fleet.slots {
        fleet.start(slot, Wiring::Old).await?;
    }
    for slot in &fleet.slots {
        wait_for_ring(slot, fleet.slots.len()).await?;
        slot.settled.store(true, Ordering::Release);
    }
    screen.log(&format!("each node serves live status pages; {} is at {}", fleet.slots[0].id, fleet.slots[0].page()));
    screen.log("every node sees the whole ring; lookups, writes and removals now run until the end");
    let mut workload = Workload::start(&fleet.slots);
    let ticker = tokio::spawn(show_status(fleet.clone(), workload.counts.clone(), screen.clone()));
    pause(&fleet).await;

    screen.heading("step 1: configure both stores (a rolling restart with `store: multi`)");
    rollout(&fleet, Wiring::Both, &screen).await?;
    for slot in &fleet.slots {
        let members = fleet.slots.len();
        wait_until(|| async { Ok(live_members(&*peer(slot)?).await? == members) }, "all members see each other")
            .await?;
    }
    screen.log("gossip is running but holds no ring yet; all reads and writes still use the old store");
    checks::check_fleet(&fleet.slots, &screen, Precondition::Members).await?;
    pause(&fleet).await;

    if fleet.guided {
        guided::lead(&fleet, &screen, &mut summary).await?;
    } else {
        migrate_by_runtime_file(&fleet, &workload, &screen, &mut summary).await?;
    }

    screen.heading("step 4: remove the old store (a rolling restart with `store: memberlist`)");
    // Keep `multi_kv_config` until every node uses only gossip. A node that crashes and restarts with its old static
    // configuration needs it to know which store to read. Gossip-only nodes ignore it.
    rollout(&fleet, Wiring::Gossip { teardown: true }, &screen).await?;
    for slot in &fleet.slots {
        anyhow::ensure!(migration(slot).await?.is_none(), "{} still has two stores", slot.id);
    }
    screen.log(&format!("no node uses {} any more, so multi_kv_config can be removed", fleet.old.name()));
    rewrite(&fleet, &screen, &fleet.slots, "# multi_kv_config was removed\n")?;
    tokio::time::sleep(fleet.timings.reload * 2).await;

    screen.heading("step 5: clean up (a rolling restart without the teardown flag; any later rollout will do)");
    rollout(&fleet, Wiring::Gossip { teardown: false }, &screen).await?;
    pause(&fleet).await;

    kill(&fleet, &workload, &screen, &mut summary).await?;
    pause(&fleet).await;
    panic(&fleet, &workload, &screen).await?;
    pause(&fleet).await;

    let removals = workload.stop().await?;
    ticker.abort();
    for slot in fleet.live_slots() {
        summary.actor_restarts += peer(&slot)?.restarts().await?;
    }
    if cfg!(feature = "durable") {
        full_stop(&fleet, &screen, &mut summary).await?;
    }

    screen.heading("checking that every acknowledged write is still there, and that removed data stayed removed");
    summary.lost_writes = workload.lost_writes(&fleet.live_slots(), Duration::from_secs(20)).await?;
    removals.finish(&fleet.live_slots(), &mut summary).await?;
    let counts = &workload.counts;
    summary.lookups = counts.lookups.load(Ordering::Relaxed);
    summary.lookups_failed = counts.lookups_failed.load(Ordering::Relaxed);
    summary.cas = counts.cas.load(Ordering::Relaxed);
    summary.cas_failed = counts.cas_failed.load(Ordering::Relaxed);
    let lost = workload.lost_instances.lock().map(|lost| lost.clone()).unwrap_or_default();
    summary.instances_lost = lost.len() as u64;
    for (node, instance) in lost {
        eprintln!("lost: {node} did not see {instance}");
    }
    for failure in counts.failures.lock().map(|failures| failures.clone()).unwrap_or_default() {
        eprintln!("failed: {failure}");
    }
    summary.outbox_max = counts.outbox_max.load(Ordering::Relaxed);
    summary.phase = "done".to_owned();
    screen.log(&format!("{} writes were acknowledged, {} are missing", summary.cas, summary.lost_writes));
    screen.log(&format!(
        "{} entries were removed and {} keys deleted, {} came back",
        summary.entries_removed, summary.keys_deleted, summary.removals_undone
    ));
    if serve {
        screen.log(&format!("the nodes keep running until Ctrl-C; open {}", fleet.slots[0].page()));
        tokio::signal::ctrl_c().await?;
    }
    for slot in fleet.live_slots() {
        if let Some(peer) = slot.peer.swap(None) {
            peer.kill().await;
        }
    }
    fleet.clean_up().await?;
    Ok(summary)
}

/// Runs steps 2 and 3 by editing the runtime files, as an operator would.
async fn migrate_by_runtime_file(
    fleet: &Fleet,
    workload: &Workload,
    screen: &Screen,
    summary: &mut Summary,
) -> anyhow::Result<()> {
    screen.heading("step 2: mirror writes to gossip (no restart)");
    rewrite(fleet, screen, &fleet.slots, "multi_kv_config: { mirror_enabled: true }\n")?;
    for slot in &fleet.slots {
        let mirrored = |view: &MigrationStatus| view.mirror_enabled && view.backfill.verified && view.outbox_len == 0;
        wait_until(|| async { Ok(migration(slot).await?.as_ref().is_some_and(mirrored)) }, "the mirror is complete")
            .await?;
    }
    screen.log("all keys were copied to gossip and verified; every write now goes to both stores");
    let compared = checks::check_fleet(&fleet.slots, screen, Precondition::All).await?;
    summary.parity_before_flip = compared.equal();
    summary.ownership_delta = compared.ownership_delta;

    screen.heading("step 3, rehearsal: flip half of the nodes to read gossip, then roll back (no restart)");
    flip::flip_half_and_roll_back(fleet, &workload.counts, screen, summary).await?;
    let compared = checks::check_fleet(&fleet.slots, screen, Precondition::All).await?;
    summary.parity_before_flip &= compared.equal();
    summary.ownership_delta = summary.ownership_delta.max(compared.ownership_delta);

    screen.heading("step 3: flip all nodes to read gossip (no restart)");
    flip::all(fleet, screen, summary).await?;
    pause(fleet).await;
    checks::check_fleet(&fleet.slots, screen, Precondition::All).await?;
    Ok(())
}

/// Kills a node without a graceful leave.
async fn kill(fleet: &Fleet, workload: &Workload, screen: &Screen, summary: &mut Summary) -> anyhow::Result<()> {
    let victim = fleet.slots.last().context("no node to kill")?.clone();
    screen.heading(&format!("{} is killed", victim.id));
    let witness = peer(&fleet.slots[0])?;
    let owned_before = owned_by(&witness, &victim.id).await?;
    let ring_before = witness.handle().map(|ring| ring.snapshot());
    if let Ok(mut expected) = workload.expected.lock() {
        expected.remove(&victim.id);
    }
    victim.killed.store(true, Ordering::Release);
    let dying = peer(&victim)?;
    let killed = Instant::now();
    dying.kill().await;
    for slot in fleet.live_slots() {
        let gone = || async {
            Ok(peer(&slot)?.members().await?.get(&victim.id).is_none_or(|state| *state == MemberState::Dead))
        };
        wait_until(gone, "the dead member is detected").await?;
    }
    summary.detect_ms = killed.elapsed().as_millis() as u64;
    screen.log(&format!("all other nodes detected the failure after {} ms", summary.detect_ms));
    // Lookups skip an instance as soon as gossip declares its member dead.
    wait_until(|| async { Ok(owned_by(&witness, &victim.id).await? == 0) }, "its keys have other owners").await?;
    anyhow::ensure!(owned_before > 0, "the killed node owned none of the sampled keys");
    screen.log(&format!(
        "its keys have new owners after {} ms ({owned_before} of the sampled keys moved)",
        killed.elapsed().as_millis()
    ));
    for slot in fleet.live_slots() {
        let forgotten = || async { Ok(!peer(&slot)?.ring().await?.iter().any(|instance| instance.id == victim.id)) };
        wait_until(forgotten, "the dead instance is taken out of the ring").await?;
    }
    match ring_before {
        Some(before) => ranges(&fleet.live_slots(), &before, &victim.id, screen).await,
        None => Ok(()),
    }
}

/// Sums the key ranges that the surviving nodes gain from the instance `gone`. Checks the sum against a plan that
/// removes `gone` from the ring `before`.
async fn ranges(living: &[Arc<Slot>], before: &Arc<Snapshot>, gone: &str, screen: &Screen) -> anyhow::Result<()> {
    let plan = Plan::of(before.desc(), before.options(), &[PlannedChange::Remove { id: gone.to_owned() }])?;
    let mut ranges = 0;
    let mut keys = 0;
    for slot in living {
        let ring = peer(slot)?.handle().context("the node runs in another process")?;
        let expected = plan.instances.iter().any(|one| *one.id == *slot.id && (one.gained > 0 || one.lost > 0));
        if expected {
            let mut changes = ring.ranges_since(before.clone(), Operation::WriteNoExtend);
            let change = tokio::time::timeout(WAIT_TIMEOUT, changes.next()).await?.context("the node has ended")?;
            ranges += change.gained().count();
            keys += change.gained().map(|moved| moved.range.keys()).sum::<u64>();
        }
    }
    screen.log(&format!(
        "the survivors must copy {ranges} key ranges, {:.1} % of all data; `annulus ring plan` predicted {:.1} %",
        100.0 * plan.share_to_copy * keys as f64 / plan.keys_to_copy as f64,
        100.0 * plan.share_to_copy
    ));
    anyhow::ensure!(keys == plan.keys_to_copy, "{keys} keys moved, but the plan predicted {}", plan.keys_to_copy);
    Ok(())
}

async fn owned_by(peer: &Peer, id: &str) -> anyhow::Result<usize> {
    Ok(sample_owners(peer).await?.iter().filter(|owners| owners.iter().any(|owner| owner == id)).count())
}

/// Makes an actor panic under load.
async fn panic(fleet: &Fleet, workload: &Workload, screen: &Screen) -> anyhow::Result<()> {
    let slot = &fleet.slots[1];
    screen.heading(&format!("the gossip store actor of {} panics", slot.id));
    let before = peer(slot)?.restarts().await?;
    let writes = workload.counts.cas.load(Ordering::Relaxed);
    peer(slot)?.panic("gossip").await?;
    wait_until(|| async { Ok(peer(slot)?.restarts().await? > before) }, "the actor has restarted").await?;
    wait_until(|| async { Ok(workload.counts.cas.load(Ordering::Relaxed) > writes + 20) }, "writes continue").await?;
    screen.log("the actor restarted with its state intact; writes and lookups continued");
    Ok(())
}

/// Stops all nodes, and starts them again. In between, the values exist only on their disks.
async fn full_stop(fleet: &Fleet, screen: &Screen, summary: &mut Summary) -> anyhow::Result<()> {
    screen.heading("all nodes stop, and start again from their disks (`memberlist.durable`)");
    let slots = fleet.live_slots();
    for slot in &slots {
        peer(slot)?.leave().await.with_context(|| format!("{} did not leave cleanly", slot.id))?;
    }
    screen.log("no node is running");

    let stopped = Instant::now();
    try_join_all(slots.iter().map(|slot| fleet.start(slot, Wiring::Gossip { teardown: false }))).await?;
    try_join_all(slots.iter().map(|slot| wait_for_ring(slot, slots.len()))).await?;
    let millis = stopped.elapsed().as_millis() as u64;
    summary.cold_start_ms = Some(millis);
    screen.log(&format!("{} nodes formed the ring again after {millis} ms", slots.len()));
    Ok(())
}

/// Formats node ids as `node-1, node-2`.
pub fn names(slots: &[Arc<Slot>]) -> String {
    slots.iter().map(|slot| slot.id.as_str()).collect::<Vec<_>>().join(", ")
}

/// Restarts the nodes one at a time with a new static configuration.
async fn rollout(fleet: &Fleet, wiring: Wiring, screen: &Screen) -> anyhow::Result<()> {
    for slot in fleet.live_slots() {
        slot.settled.store(false, Ordering::Release);
        {
            // Drain the node as a load balancer would: send no new work, and wait for operations in flight.
            let _drained = slot.working.write().await;
            peer(&slot)?.leave().await.with_context(|| format!("{} did not leave cleanly", slot.id))?;
            fleet.start(&slot, wiring).await?;
        }
        wait_for_ring(&slot, fleet.live_slots().len()).await?;
        slot.settled.store(true, Ordering::Release);
        for other in fleet.live_slots() {
            let back = || async {
                let ring = peer(&other)?.ring().await?;
                Ok(ring.iter().any(|instance| instance.id == slot.id && serves(instance)))
            };
            wait_until(back, "the restarted instance is ACTIVE everywhere").await?;
        }
        screen.log(&format!("{} restarted", slot.id));
    }
    Ok(())
}

/// Waits until a node sees at least this many healthy ACTIVE instances.
pub async fn wait_for_ring(slot: &Slot, instances: usize) -> anyhow::Result<()> {
    let complete = || async {
        let ring = peer(slot)?.ring().await?;
        Ok(ring.iter().filter(|instance| serves(instance)).count() >= instances)
    };
    wait_until(complete, "the ring is complete").await.with_context(|| slot.id.clone())
}

pub fn rewrite(fleet: &Fleet, screen: &Screen, slots: &[Arc<Slot>], text: &str) -> anyhow::Result<()> {
    let of = if slots.len() == fleet.slots.len() { String::new() } else { format!(" of {}", names(slots)) };
    screen.log(&format!("runtime.yaml{of} is now: {}", text.trim_end()));
    fleet.write_runtime(slots, text)
}

fn serves(instance: &InstanceStatus) -> bool {
    instance.state == InstanceState::Active && instance.healthy
}

async fn migration(slot: &Slot) -> anyhow::Result<Option<MigrationStatus>> {
    peer(slot)?.migration().await
}

async fn live_members(peer: &Peer) -> anyhow::Result<usize> {
    Ok(peer.members().await?.values().filter(|state| **state == MemberState::Alive).count())
}

/// Waits for a condition, with a deadline.
pub async fn wait_until<F>(condition: impl Fn() -> F, what: &str) -> anyhow::Result<()>
where
    F: Future<Output = anyhow::Result<bool>>,
{
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !condition().await? {
        anyhow::ensure!(Instant::now() < deadline, "timed out after {WAIT_TIMEOUT:?} waiting until {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

pub async fn pause(fleet: &Fleet) {
    tokio::time::sleep(fleet.timings.pause).await;
}

/// Prints a status line every second: phases, members, ring size, rates and mirror lag.
async fn show_status(fleet: Arc<Fleet>, counts: Arc<crate::multi_node::workload::Counts>, screen: Screen) {
    let mut lookups = 0;
    let mut cas = 0;
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    loop {
        ticks.tick().await;
        let mut phases = Vec::new();
        let mut members = Vec::new();
        let mut active = Vec::new();
        let mut lag = 0;
        for slot in fleet.live_slots() {
            let Some(peer) = slot.peer.load_full() else { continue };
            match peer.migration().await {
                Ok(Some(view)) => {
                    lag = lag.max(view.mirror_lag_ms);
                    phases.push(view.phase.as_str());
                }
                Ok(None) => phases.push("single"),
                Err(_) => phases.push("away"),
            }
            members.push(live_members(&peer).await.unwrap_or(0));
            let ring = peer.ring().await.unwrap_or_default();
            active.push(ring.iter().filter(|instance| serves(instance)).count());
        }
        let now = (counts.lookups.load(Ordering::Relaxed), counts.cas.load(Ordering::Relaxed));
        let failed = counts.lookups_failed.load(Ordering::Relaxed) + counts.cas_failed.load(Ordering::Relaxed);
        screen.status(&format!(
            "{}  members {}  ring {} ACTIVE  {} lookups/s  {} cas/s  lag {lag} ms  failed {failed}",
            grouped(&phases),
            range(&members),
            range(&active),
            now.0 - lookups,
            now.1 - cas,
        ));
        (lookups, cas) = now;
    }
}

/// Formats phases as `dual×3 wired×2`.
fn grouped(phases: &[&'static str]) -> String {
    let mut groups: Vec<(&str, usize)> = Vec::new();
    for phase in phases {
        match groups.iter_mut().find(|(name, _)| name == phase) {
            Some((_, count)) => *count += 1,
            None => groups.push((phase, 1)),
        }
    }
    groups.iter().map(|(name, count)| format!("{name}×{count}")).collect::<Vec<_>>().join(" ")
}

/// Formats counts as `5`, or as `4-5` while the nodes disagree.
fn range(counts: &[usize]) -> String {
    match (counts.iter().min(), counts.iter().max()) {
        (Some(low), Some(high)) if low != high => format!("{low}-{high}"),
        (Some(low), _) => low.to_string(),
        _ => "-".to_owned(),
    }
}
