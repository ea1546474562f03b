//! Passes changes of the ring and of the nodes' shard claims to a table's state machine.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use annulus_core::claims::Board;
use annulus_core::kv::KeyChange;
use annulus_core::ring::InstanceState;
use annulus_core::sharding::{Input, Pulse, RingView};
use futures_util::StreamExt as _;

use super::epoch_file;
use super::registry::Registry;
use super::table::Table;
use crate::actors::diagnostics::exit::ended;
use crate::actors::gossip::catch_up::Keys;
use crate::actors::membership::seed_tracker::{SeedOutcome, SeedStatus};

/// The shortest and the longest interval between two readings of the ring. Large rings change with every heartbeat.
const MIN_RING_INTERVAL: Duration = Duration::from_millis(50);
const MAX_RING_INTERVAL: Duration = Duration::from_secs(1);

/// Passes changes to the table's state machine until the node ends or the table is replaced. Then cancels
/// `table.ended`, which cancels the table's shards.
pub(super) async fn run(registry: Arc<Registry>, table: Arc<Table>) {
    let _end_table = table.ended.clone().drop_guard();
    epoch_file::load(&registry, &table);
    let mut exit = registry.exit.clone();
    tokio::select! {
        biased;
        _ = ended(&mut exit) => {}
        () = table.ended.cancelled() => {}
        () = watch_ring(&registry, &table) => {}
        () = watch_board(&registry, &table) => {}
        () = epoch_file::keep_saved(&registry, &table) => {}
    }
}

async fn watch_board(registry: &Registry, table: &Table) {
    let mut changes = registry.store.watch_key(&table.key);
    while let Some(KeyChange { entry, fresh, .. }) = changes.next().await {
        let board = entry.map_or_else(|| Some(Board::new()), |entry| entry.value.downcast_ref::<Board>().cloned());
        table.send(board.filter(|_| fresh).map_or(Input::BoardUnavailable, Input::Board));
    }
}

async fn watch_ring(registry: &Registry, table: &Table) {
    let mut published = table.ring.published.subscribe();
    let mut last = RingView::default();
    let mut has_cluster = !table.leases.is_empty();
    loop {
        published.mark_unchanged();
        registry.update_fast_rejoin();
        has_cluster = has_cluster || has_found_cluster(registry);
        let ring = read_ring(registry, table, has_cluster);
        if ring != last {
            last.clone_from(&ring);
            table.send(Input::Ring(ring));
        }
        tokio::time::sleep(MIN_RING_INTERVAL).await;
        // The end of a catch-up does not change the ring.
        if !last.catching_up {
            let _ = tokio::time::timeout(MAX_RING_INTERVAL, published.changed()).await;
        }
    }
}

fn read_ring(registry: &Registry, table: &Table, has_cluster: bool) -> RingView {
    let snapshot = table.ring.snapshot.load();
    let own = snapshot.instance(&table.own_id);
    let pulses = snapshot.heartbeats().map(|(instance, heartbeat)| {
        (instance.id.clone(), Pulse { heartbeat: heartbeat.timestamp, healthy: heartbeat.fresh })
    });
    let membership = registry.primary_gossip().map(|(_, membership)| membership);
    let awaits_name = membership.is_some_and(|one| one.awaits_name());
    // While the previous process may be running, the instance and its claim are not this node's.
    let is_second = awaits_name && membership.is_some_and(|one| one.may_have_twin.load(Ordering::Acquire));
    RingView {
        instances: pulses.collect(),
        joined: has_cluster && !is_second && own.is_some_and(|own| own.state == InstanceState::Active),
        alone: membership.is_some() && !has_peer(registry),
        awaits_name,
        read_only: own.is_some_and(|own| own.read_only),
        catching_up: registry.primary_gossip().is_some_and(|(gossip, _)| !gossip.catch_up.has(Keys::Prefix(""))),
    }
}

/// Returns `false` while a gossip node has reached none of its seeds and knows no peer. Such a node forms a cluster of
/// its own and would take every shard. That is allowed only if the node has no seeds other than itself.
fn has_found_cluster(registry: &Registry) -> bool {
    let Some((_, membership)) = registry.primary_gossip() else { return true };
    let seeds = membership.seed_status();
    registry.config.memberlist.join_members.is_empty()
        || has_peer(registry)
        || seeds.iter().any(SeedStatus::is_reached)
        || (!seeds.is_empty() && seeds.iter().all(|seed| seed.is(SeedOutcome::Ourselves)))
}

fn has_peer(registry: &Registry) -> bool {
    registry.members.load().list.iter().filter(|member| member.is_live()).nth(1).is_some()
}
