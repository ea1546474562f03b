//! Steps 2 and 3 with `--guided`: one node leads the migration and is killed half way.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use annulus::http::types::{GuideOrder, GuideStatus};
use annulus::migration::{Stage, Step};

use crate::multi_node::checks::{self, Precondition};
use crate::multi_node::fleet::{Fleet, Slot, Wiring};
use crate::multi_node::flip::owners;
use crate::multi_node::peer::peer;
use crate::multi_node::scenario::{wait_for_ring, wait_until};
use crate::multi_node::screen::{Screen, Summary};

/// How long the canary, the node that flips first, is observed before the other nodes flip.
const SOAK: Duration = Duration::from_secs(5);

pub async fn lead(fleet: &Fleet, screen: &Screen, summary: &mut Summary) -> anyhow::Result<()> {
    let [first, canary, other, ..] = &*fleet.slots else { anyhow::bail!("--guided needs at least three nodes") };
    screen.heading(&format!("steps 2 and 3: {} leads the migration (no restarts or file edits)", first.id));
    order(screen, first, GuideOrder::to(Stage::Shadow)).await?;
    wait_for_stage(fleet, first, Stage::Shadow).await?;
    screen.log("writes go to both stores, gossip has every key, and every node reports that a flip is safe");
    let compared = checks::check_fleet(&fleet.slots, screen, Precondition::All).await?;
    summary.parity_before_flip = compared.equal();
    summary.ownership_delta = compared.ownership_delta;

    let before = owners(&fleet.slots).await?;
    let flip = || GuideOrder { soak_ms: Some(SOAK.as_millis() as u64), ..GuideOrder::to(Stage::Flipped) };
    order(screen, first, GuideOrder { canary: [canary.id.clone()].into(), ..flip() }).await?;
    let reads_gossip =
        || async { Ok(peer(canary)?.migration().await?.is_some_and(|status| status.primary.as_str() == "memberlist")) };
    wait_until(reads_gossip, "the canary reads gossip").await?;
    screen.log(&format!("the canary {} reads gossip; killing the leader, {}", canary.id, first.id));
    crash(fleet, first).await?;
    screen.log(&format!("{} restarted and follows the recorded decision; any node can take over", first.id));
    let began = Instant::now();
    order(screen, other, flip()).await?;
    wait_for_stage(fleet, other, Stage::Flipped).await?;
    summary.flip_ms_max = began.elapsed().as_millis() as u64;
    let moved = summary.moved(&before, &owners(&fleet.slots).await?);
    screen.log(&format!("all nodes read gossip; owners changed by the flip: {moved}"));

    let began = Instant::now();
    order(screen, other, GuideOrder { back: true, ..GuideOrder::to(Stage::Shadow) }).await?;
    wait_for_stage(fleet, other, Stage::Shadow).await?;
    summary.rollback_ms = began.elapsed().as_millis() as u64;
    let old = fleet.old.name();
    let took = summary.rollback_ms;
    screen.log(&format!("rolled back: all nodes read {old} again after {took} ms; now migrating forward again"));
    for stage in [Stage::Flipped, Stage::Sealed, Stage::Clean] {
        order(screen, other, GuideOrder::to(stage)).await?;
        wait_for_stage(fleet, other, stage).await?;
    }
    summary.moved(&before, &owners(&fleet.slots).await?);
    screen.log(&format!("no node reads or writes {} any more", fleet.old.name()));
    Ok(())
}

async fn order(screen: &Screen, leader: &Slot, order: GuideOrder) -> anyhow::Result<()> {
    let canary = order.canary.iter().cloned().collect::<Vec<_>>().join(", ");
    let first = if canary.is_empty() { canary } else { format!(", with {canary} as the canary") };
    screen.log(&format!("{} leads the fleet to the stage {}{first}", leader.id, order.goal));
    peer(leader)?.guide(order).await
}

/// Waits until the node `observer` reports that the migration has reached `stage` and that every node has acknowledged
/// it.
async fn wait_for_stage(fleet: &Fleet, observer: &Slot, stage: Stage) -> anyhow::Result<()> {
    let is_there = |status: &GuideStatus| {
        let nodes = &status.fleet.nodes;
        status.epoch.as_ref().is_some_and(|epoch| epoch.step == Step::Rest && epoch.stage == stage)
            && nodes.len() == fleet.slots.len()
            && nodes.values().all(|ack| ack.as_ref().is_some_and(|ack| ack.stage == stage))
    };
    let arrived = || async { Ok(is_there(&peer(observer)?.guide_status().await?)) };
    wait_until(arrived, &format!("all nodes are at {stage}")).await
}

/// Kills a node and starts it again.
async fn crash(fleet: &Fleet, slot: &Slot) -> anyhow::Result<()> {
    slot.settled.store(false, Ordering::Release);
    {
        // Pause this node's workload. Its operations would fail, which would not be the ring's fault.
        let _idle = slot.working.write().await;
        peer(slot)?.kill().await;
        fleet.start(slot, Wiring::Both).await?;
    }
    wait_for_ring(slot, fleet.slots.len()).await?;
    slot.settled.store(true, Ordering::Release);
    Ok(())
}
