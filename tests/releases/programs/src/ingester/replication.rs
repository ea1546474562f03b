//! The service's use of the ring: its settings, writes, queries and hand-overs.

use std::collections::BTreeSet;
use std::time::Duration;

use annulus::config::RingConfig;
use annulus::instances::InstanceActors;
use annulus::ring::{KeyRange, RingInstance};
use annulus::{HandOver, HandOverReason, NodeBuilder, Operation, RingHandle, key_hash};
use anyhow::Result;

use crate::ingester::actor::{ACTOR, Adopt, PAGE, Push, Read, Tenants};
use crate::ingester::log::Line;

/// The ring's name.
pub const RING: &str = "ingester";

/// Returns the ring's settings. Ingesters join the ring, and distributors and queriers only read it.
pub fn ring_config(is_ingester: bool) -> RingConfig {
    RingConfig::named(RING).with(|ring| {
        ring.join = is_ingester;
        ring.replication_factor = 3;
        ring.zone_awareness_enabled = true;
        // A restarting ingester keeps its keys, because its disk has their lines.
        ring.unregister_on_shutdown = false;
        // Every node sees an ingester as JOINING or LEAVING before any node writes to the keys' new owners.
        ring.observe_period = Duration::from_secs(2);
        ring.final_sleep = Duration::from_secs(2);
    })
}

/// Adds the tenants' shard sizes to a node, and the actor and its hand-over to an ingester's node.
pub fn prepare(node: NodeBuilder) -> NodeBuilder {
    let node = node.shard_sizes(|_ring, tenant| if tenant.starts_with("big") { 6 } else { 3 });
    if node.config().ring(RING).is_some_and(|ring| ring.join) {
        node.instance_actor(RING, ACTOR).try_hand_over(RING, hand_over)
    } else {
        node
    }
}

/// The client of the ingesters, for distributors and queriers.
#[derive(Clone)]
pub struct Ingesters {
    /// The ingesters' ring.
    pub ring: RingHandle,
    /// The ingesters' actors.
    pub actors: InstanceActors,
    /// How long queries include a tenant's previous ingesters. It must outlast a join and the hand-overs after it.
    pub lookback: Duration,
}

impl Ingesters {
    /// Writes at most [`PAGE`] lines, and returns when two of each line's three replicas have it on disk.
    pub async fn push(&self, tenant: &str, lines: &[Line]) -> Result<()> {
        let keys: Vec<u32> = lines.iter().map(|line| key_hash(&line.stream)).collect();
        let send = |instance: &RingInstance, indices: &[usize]| {
            let lines = indices.iter().map(|index| lines[*index].clone()).collect();
            let stored = self.actors.ask(instance, Push { tenant: tenant.to_owned(), lines });
            async move { anyhow::Ok(stored.await??) }
        };
        let (written, rest) = self.ring.tenant_shard(tenant).batch(Operation::WriteNoExtend, &keys, send).await;
        // The third replicas finish in the background.
        tokio::spawn(rest);
        Ok(written?)
    }

    /// Returns all lines of a tenant, in order. Any two zones together have every acknowledged line.
    pub async fn query(&self, tenant: &str) -> Result<Vec<Line>> {
        let mut lines = Vec::new();
        loop {
            let ranges = vec![KeyRange { start: 0, end: u32::MAX }];
            let read = Read { tenant: tenant.to_owned(), ranges, after: lines.last().cloned() };
            let shard = self.ring.tenant_shard_with_lookback(tenant, self.lookback);
            // `Read` would also count a LEAVING ingester, which refuses hand-overs and so can lack lines.
            let replicas = shard.get_all(Operation::WriteNoExtend)?;
            let pages = replicas.quorum(|instance| self.actors.ask(instance, read.clone())).await?;

            // The merged lines have no gaps up to the length of a page.
            let merged: BTreeSet<Line> = pages.into_iter().flatten().collect();
            let is_last = merged.len() < PAGE;
            lines.extend(merged.into_iter().take(PAGE));
            if is_last {
                return Ok(lines);
            }
        }
    }
}

/// The node repeats the call if it fails.
async fn hand_over(hand_over: HandOver) -> Result<()> {
    // The log stays on disk through a restart, and the other two zones take the writes meanwhile.
    if matches!(hand_over.reason(), HandOverReason::Restarting | HandOverReason::Returning) {
        return Ok(());
    }
    let actors = hand_over.actors(ACTOR)?;
    Ok(())
}
