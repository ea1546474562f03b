//! The readiness check.

use std::sync::atomic::Ordering;

use annulus_core::plural::count;

use super::{Exit, NotReady, Severity};
use crate::actors::gossip::catch_up::CatchUp;
use crate::actors::system::System;

/// Returns all reasons why the node is not ready. See [`Node::ready`](super::Node::ready) for the rules.
pub(super) fn missing(system: &System) -> Vec<NotReady> {
    match system.tree.exit().borrow().clone() {
        Some(Exit::Stopped) => return vec![NotReady::Stopped],
        Some(Exit::Failed { actor, cause }) => return vec![NotReady::Failed { actor, cause }],
        None if system.leaving.load(Ordering::Relaxed) => return vec![NotReady::Leaving],
        None => {}
    }
    let rings = system.rings.iter().filter_map(|ring| {
        let reason = ring.heartbeat.as_ref()?.own.load().not_ready.clone()?;
        Some(NotReady::Ring { ring: ring.config.name.clone(), reason })
    });
    #[cfg(feature = "messages")]
    let rings = rings.chain(system.rings.iter().flat_map(|ring| {
        let not_ready = |reason| NotReady::Ring { ring: ring.config.name.clone(), reason };
        ring.rows.why_not_ready().into_iter().map(not_ready)
    }));
    let rings = unread_rings(system).chain(rings);
    let joining = system.is_joining().then_some(NotReady::Joining);
    let scopes = system.primary_catch_up().filter(|_| joining.is_none()).map(CatchUp::scopes).unwrap_or_default();
    let progress = scopes.into_iter().filter(|scope| scope.blocks_readiness).filter_map(|scope| scope.progress);
    let catching_up = progress.map(|progress| NotReady::CatchingUp { progress });
    let problems =
        system.events.current_problems().into_iter().filter(|problem| problem.severity == Severity::NotReady);
    let waits = rings.chain(joining).chain(awaiting_name(system)).chain(catching_up).chain(restoring(system));
    waits.chain(problems.map(NotReady::Problem)).collect()
}

/// Returns a reason for each ring that the node has never read. A joined ring is left out, because its instance is
/// ready only when the ring shows it.
fn unread_rings(system: &System) -> impl Iterator<Item = NotReady> {
    let rings = system.rings.iter().filter(|ring| ring.heartbeat.is_none()).map(|ring| &ring.shared);
    let rings = rings.filter(|ring| !ring.is_read.load(Ordering::Acquire)).map(|ring| &ring.name);
    let partitioned = system.partition_rings.iter().map(|ring| &ring.shared);
    let partitioned = partitioned.filter(|ring| !ring.is_read.load(Ordering::Acquire)).map(|ring| &ring.name);
    rings.chain(partitioned).map(|name| NotReady::Ring {
        ring: name.clone(),
        reason: "this node has not read the ring from its store yet".to_owned(),
    })
}

/// Returns a reason if the node reads gossip, but its peers do not accept it yet.
fn awaiting_name(system: &System) -> Option<NotReady> {
    let membership = &system.gossip.as_ref()?.shared;
    let waits = membership.awaits_name() && !membership.is_name_overdue() && system.primary_catch_up().is_some();
    waits.then_some(NotReady::AwaitingName)
}

/// Returns the progress of a restore that holds the node's operations.
fn restoring(system: &System) -> Option<NotReady> {
    let mirror = system.mirror.as_ref().filter(|_| !system.is_joining())?;
    let view = mirror.view.load();
    let status = mirror.status.load();
    let restore = status.restore.as_ref().filter(|_| view.waiting_for_runtime)?;

    let store = mirror.config.name(view.primary.other());
    let progress = match restore.keys {
        0 => format!("{store}: looking for missing keys"),
        keys => format!("{store}: {} of {}", restore.joined, count(keys, "key")),
    };
    Some(NotReady::Restoring { progress })
}
