//! Raises problems for invalid or excess data received from peers.

use std::time::Duration;

use annulus_core::kv::gossip::GossipConfig;

use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;

/// Minimum lifetime of a problem about a future timestamp. The core reports one every ten seconds.
const MIN_FUTURE_TTL: Duration = Duration::from_secs(30);

/// Lifetime of the `gossip_store_full` problem: three default push/pull intervals.
const STORE_FULL_TTL: Duration = Duration::from_secs(90);

/// Returns the lifetime of a problem about a future timestamp. A peer that still has it sends it with each push/pull.
fn future_ttl(config: &GossipConfig) -> Duration {
    config.push_pull_interval.saturating_mul(3).max(MIN_FUTURE_TTL)
}

/// Reports that an entry was rejected because its timestamp is in the future.
pub(super) fn refused(events: &EventHub, config: &GossipConfig, key: &str, id: &str) {
    let text = format!(
        "entry {id} of {key}, received by gossip, is rejected because its timestamp is more than half an hour ahead \
         of this node's clock. Mimir, Loki and Tempo nodes may accept the entry, and count an instance as healthy. \
         Correct the clock of the node that wrote it"
    );
    events.raise_for(future_ttl(config), ProblemCode::FutureHeartbeat, &format!("{key}/{id}"), Severity::Warning, text);
}

/// Reports that data from peers was dropped because the store is full.
pub(super) fn store_full(events: &EventHub, key: &str, reason: &str) {
    let text = format!(
        "the gossip store is full and dropped data that peers sent for key {key}: {reason}. Delete unused keys, or raise \
         memberlist.max_keys and memberlist.max_bytes on all nodes"
    );
    events.raise_for(STORE_FULL_TTL, ProblemCode::GossipStoreFull, "", Severity::Warning, text);
}

/// Reports that local writes are refused for lack of memory. The subject shows that no data was dropped.
pub(super) fn memory_scarce(events: &EventHub, reason: String) {
    events.raise_for(STORE_FULL_TTL, ProblemCode::GossipStoreFull, "memory", Severity::Warning, reason);
}

/// Reports that a key's timestamp is in the future.
pub(super) fn future_timestamp(events: &EventHub, config: &GossipConfig, key: &str, ahead: Duration) {
    let ahead = humantime::format_duration(Duration::from_secs(ahead.as_secs()));
    let text = format!(
        "key {key} (and possibly others) has a creation or deletion time {ahead} ahead of this node's clock. Either the \
         writer's clock was wrong or this node's clock is. No data is lost. Compare the nodes' clocks"
    );
    events.raise_for(future_ttl(config), ProblemCode::KeyDatedAhead, "", Severity::Warning, text);
}
