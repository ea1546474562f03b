//! Records in the node's history which instances joined, left, failed, recovered or changed their state.

use annulus_core::clock::Now;
use annulus_core::ring::{Operation, Snapshot};

use crate::actors::diagnostics::history::{History, Impact};

/// Records the differences between two successive snapshots of a ring. Returns early if only heartbeat timestamps
/// changed and no instance's health was affected.
pub(super) fn record(history: &History, now: Now, ring: &str, before: &Snapshot, after: &Snapshot) {
    let healthy = |snapshot: &Snapshot| snapshot.healthy_count(Operation::Reporting);
    let timed_out = before.next_health_change().is_some_and(|at| at <= after.health_at());
    if before.digest() == after.digest() && healthy(before) == healthy(after) && !timed_out {
        return;
    }
    let note = |impact, change: &str, id: &str| history.record(now, impact, &format!("{change} ring {ring}"), id);
    // Both snapshots list their instances in ID order.
    let mut known = before.heartbeats().peekable();
    for (instance, heartbeat) in after.heartbeats() {
        let id = &*instance.id;
        while let Some((gone, _)) = known.next_if(|(old, _)| *old.id < *id) {
            note(Impact::Neutral, "Removed from", &gone.id);
        }
        let was_fresh = match known.next_if(|(old, _)| *old.id == *id) {
            Some((old, old_heartbeat)) => {
                if old.state != instance.state {
                    note(Impact::Neutral, &format!("Became {} in", instance.state), id);
                }
                if old.read_only != instance.read_only {
                    let change = if instance.read_only { "Became read-only in" } else { "Became writable in" };
                    note(Impact::Neutral, change, id);
                }
                old_heartbeat.fresh
            }
            None => {
                // Say "First seen" rather than "Joined": in the first snapshot, this case also covers instances that
                // joined long ago.
                note(Impact::Neutral, "First seen in", id);
                true
            }
        };
        match (was_fresh, heartbeat.fresh) {
            (true, false) => note(Impact::Bad, "Unhealthy in", id),
            (false, true) => note(Impact::Good, "Healthy again in", id),
            _ => {}
        }
    }
    for (gone, _) in known {
        note(Impact::Neutral, "Removed from", &gone.id);
    }
}
