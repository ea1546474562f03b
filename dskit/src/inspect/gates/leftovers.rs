//! The gate `leftovers`, which finds uses of the old store outside the inspected rings.
//!
//! The tables of each program's rings and readers may have gaps. This gate does not depend on them: it checks every
//! `kvstore` block in a process's configuration, and every store client in its metrics.

use std::collections::BTreeSet;

use crate::inspect::check::{Check, group};
use crate::inspect::fleet::{Fleet, Node};
use crate::inspect::input::{Program, StoreBlock, StoreClient};
use crate::inspect::report::GateReport;
use crate::inspect::stage::Stage;
use annulus_core::kv::StoreKind;
use annulus_core::migration::GateState::{Closed, Unknown};
use annulus_core::migration::gate_table::LEFTOVERS;
use annulus_core::plural::counted;

/// Maximum number of blocks that are listed for one store.
const MAX_PATHS: usize = 32;

const OTHER_SERVER: &str = "If that is another server, use --override leftovers=REASON";

const MOVE_HA_TRACKER: &str =
    "to move it, take distributor.ha_tracker.kvstore through the five steps, and restart the distributors for each";

/// The blocks and clients that belong to no inspected ring of their process, but use the old store.
#[derive(Default)]
struct Leftovers<'a> {
    blocks: Vec<(Node<'a>, &'a StoreBlock)>,
    clients: Vec<(Node<'a>, &'a StoreClient)>,
}

impl<'a> Leftovers<'a> {
    fn of(fleet: &Fleet<'a>) -> Self {
        // One server can have several names, so addresses are not compared. If the rings' blocks no longer mention the
        // old store, both Consul and etcd count.
        let ring_blocks = fleet
            .users()
            .flat_map(|user| user.node.process.blocks.iter().filter(move |block| block.path == user.ring.path));
        let old: BTreeSet<_> = ring_blocks.map(|block| (block.store, block.has_default_address)).collect();
        let is_old = |store: StoreKind| old.is_empty() || old.iter().any(|(kind, _)| *kind == store);
        let mut found = Self::default();
        for &node in &fleet.nodes {
            let rings: Vec<_> = node.rings().filter(|ring| fleet.has_ring(&ring.spec.key)).collect();
            for block in node.process.blocks.iter().filter(|block| block.is_selected && is_old(block.store)) {
                // In Cortex and Loki, a block that was never configured selects Consul at the default address.
                let is_configured = !block.has_default_address || old.contains(&(block.store, true));
                if is_configured && rings.iter().all(|ring| ring.path != block.path) {
                    found.blocks.push((node, block));
                }
            }
            let Some(metrics) = node.endpoint.metrics() else { continue };
            for client in metrics.store_clients.iter().filter(|client| client.store.is_remote() && is_old(client.store))
            {
                // The gate `stage` checks the clients of a multi store.
                let is_multi = metrics.clients.iter().any(|multi| multi.name == client.name);
                if !is_multi && !rings.iter().any(|ring| client.is_of(ring)) {
                    found.clients.push((node, client));
                }
            }
        }
        found
    }
}

pub(super) fn evaluate(fleet: &Fleet<'_>) -> Option<GateReport> {
    if fleet.nodes.is_empty() || !fleet.has_reached(Stage::Flipped) {
        return None;
    }
    let mut check = Check::of_fleet(LEFTOVERS);
    let Leftovers { blocks, clients } = Leftovers::of(fleet);
    let is_final = !fleet.is_partial && fleet.stages.is_some_and(|stages| stages.low == Stage::Finished);

    for (client, names) in group(clients.iter().map(|(node, client)| (*client, node.name()))) {
        let describe = |_: usize, list: String| {
            format!(
                "the store client {:?} of {list} uses {}, and belongs to no inspected ring. Migrate its kvstore block \
                 too. {OTHER_SERVER}",
                client.name, client.store
            )
        };
        if is_final {
            check.blame(Closed, names, describe);
        } else if client.is_ha_tracker || (fleet.is_partial && client.ring.is_some()) {
            // The seal does not affect the keys of this client.
            check.warn(names, describe);
        } else {
            check.blame(Unknown, names, describe);
        }
    }

    for (store, names) in group(blocks.iter().map(|(node, block)| (block.store, node.name()))) {
        let paths: BTreeSet<_> =
            blocks.iter().filter(|(_, block)| block.store == store).map(|(_, block)| &block.path).collect();
        let subject = counted(paths.len(), "other block still selects", "other blocks still select");
        let lines = paths.iter().take(MAX_PATHS).map(|path| format!("block {path}"));
        if is_final {
            check.blame(Closed, names, |_, list| format!("{subject} {store} on {list}"));
            let remedy = format!("set store: memberlist in the unused blocks, and migrate the others. {OTHER_SERVER}");
            lines.chain([remedy]).for_each(|line| check.fail(Closed, line));
        } else {
            check.warn(names, |_, list| format!("{subject} {store} on {list}"));
            lines.chain([format!("keep {store} running until none is left")]).for_each(|line| check.note(line));
        }
    }

    let trackers = clients.iter().filter(|(_, client)| client.is_ha_tracker).map(|(node, _)| node);
    let configured = blocks.iter().filter(|(_, block)| block.path.contains(".ha_tracker.")).map(|(node, _)| node);
    if let Some(release) = trackers.chain(configured).find_map(|node| ha_tracker_gossips_since(node.process.program)) {
        check.note(format!(
            "the HA tracker supports memberlist from {release} on. An earlier version must keep its store"
        ));
        check.note(MOVE_HA_TRACKER.to_owned());
    }

    if !is_final {
        let migrating: BTreeSet<_> = fleet.users().map(|user| &user.ring.path).collect();
        let may_read = blocks.iter().filter(|(node, block)| {
            let is_wired = node.process.other_rings.iter().any(|ring| ring.path == block.path && ring.has_gossip());
            let has_evidence = node.endpoint.metrics().is_some_and(|metrics| !metrics.store_clients.is_empty());
            migrating.contains(&block.path) && !is_wired && !has_evidence
        });
        for (path, names) in group(may_read.map(|(node, block)| (&block.path, node.name()))) {
            check.blame(Unknown, names, |_, list| {
                format!(
                    "{path} is not wired on {list}, and no metric shows whether that ring is read there. Give the \
                     block the same settings as on the other processes"
                )
            });
        }
    }
    Some(check.finish("no other kvstore block or store client blocks this step"))
}

/// Returns the first release whose HA tracker can use memberlist, or `None` if the program has no HA tracker.
const fn ha_tracker_gossips_since(program: Program) -> Option<&'static str> {
    match program {
        Program::Cortex => Some("Cortex 1.21 (experimental)"),
        Program::Mimir => Some("Mimir 2.17"),
        Program::Loki | Program::Tempo => None,
    }
}

/// Returns the paths of the rings' blocks that select the old store although no process uses them. Returns none if a
/// process that was not queried, or a ring that was not inspected, may depend on one.
pub(in crate::inspect) fn unused_blocks<'a>(fleet: &Fleet<'a>) -> Vec<&'a str> {
    let Leftovers { blocks, clients } = Leftovers::of(fleet);
    let is_sealed = fleet.rings.iter().all(|ring| ring.stages.is_some_and(|stages| stages.low >= Stage::Sealed));
    if fleet.is_partial || !is_sealed || clients.iter().any(|(_, client)| !client.is_ha_tracker) {
        return Vec::new();
    }
    blocks.into_iter().filter(|(_, block)| block.is_ring).map(|(_, block)| block.path.as_str()).collect()
}
