//! Writes node events and problems to the log, each with a message, structured fields and the node's id.

use annulus_core::escape::printable;

use super::events::NodeEvent;
use super::problem_code::ProblemCode;

/// The `tracing` target of event and problem lines. It differs from the module path because existing log filters use
/// this name.
const TARGET: &str = "annulus::actors::events";

/// Logs an event. `unlogged` is the number of member events that the rate limit suppressed before this one.
pub(super) fn event(node: &str, event: &NodeEvent, unlogged: u64) {
    let unlogged = (unlogged > 0).then_some(unlogged);
    macro_rules! log {
        ($level:ident, $kind:literal, $message:literal, $($fields:tt)+) => {
            tracing::$level!(target: TARGET, kind = $kind, $($fields)+, unlogged, node, $message)
        };
    }
    match event {
        NodeEvent::MemberJoined { name } => log!(info, "member_joined", "member joined", member = name),
        NodeEvent::MemberUpdated { name } => log!(info, "member_updated", "member changed its metadata", member = name),
        NodeEvent::MemberSuspected { name } => {
            log!(info, "member_suspected", "member is suspected of having failed", member = name);
        }
        NodeEvent::MemberRecovered { name } => {
            log!(info, "member_recovered", "suspected member is alive", member = name);
        }
        NodeEvent::MemberFailed { name } => log!(warn, "member_failed", "member was declared dead", member = name),
        NodeEvent::MemberLeft { name } => log!(info, "member_left", "member left", member = name),
        NodeEvent::MemberConflict { name, other } => {
            log!(warn, "member_conflict", "rejected a second member with the same name", member = name, other);
        }
        NodeEvent::RingChanged { ring, instances } => log!(info, "ring_changed", "ring changed", ring, instances),
        NodeEvent::PartitionRingChanged { ring, partitions } => {
            log!(info, "partition_ring_changed", "partition ring changed", ring, partitions);
        }
        NodeEvent::InstanceState { ring, from, to } => {
            log!(info, "instance_state", "this node's instance changed state", ring, %from, %to);
        }
        NodeEvent::EntriesRefused { key, refused } => {
            let annulus_core::kv::Refused { future, undated, stale, removed, own_clock } = refused;
            log!(
                info,
                "entries_refused",
                "rejected entries because of their timestamps",
                key,
                future,
                undated,
                stale,
                removed,
                own_clock
            );
        }
        NodeEvent::RuntimeConfigChanged { hash } => {
            log!(info, "runtime_config_changed", "loaded a new runtime configuration", hash);
        }
        NodeEvent::RuntimeConfigRefused { reason } => {
            log!(info, "runtime_config_refused", "rejected the runtime configuration", reason);
        }
        NodeEvent::ActorRestarted { actor, death } => {
            log!(info, "actor_restarted", "actor was restarted", actor, reason = death.reason(), cause = %death);
        }
        // Problems and migration steps are logged by their sources. `Ended` exists only in event streams.
        NodeEvent::ProblemBegan { .. }
        | NodeEvent::ProblemEnded { .. }
        | NodeEvent::Migration { .. }
        | NodeEvent::Flipped { .. }
        | NodeEvent::Ended { .. } => {}
    }
}

/// Logs an active problem. `repeated` is `true` if it has been logged before.
pub(super) fn problem(node: &str, code: &str, subject: &str, text: &str, repeated: bool) {
    let help = ProblemCode::from_name(code).map(|code| format!("annulus explain {code}"));
    let prefix = if repeated { "still: " } else { "" };
    tracing::warn!(target: TARGET, problem = code, subject, help, node, "{prefix}{}", printable(text));
}

pub(super) fn problem_resolved(node: &str, code: &str, subject: &str) {
    tracing::info!(target: TARGET, problem = code, subject, node, "problem resolved");
}
