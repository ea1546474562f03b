//! The problems that the partition ring actor raises about partitions and their owners.

use annulus_core::ring::Snapshot;
use annulus_core::ring::partition::{PartitionFaults, PartitionRing};
use annulus_core::ring::tokens::SPREAD_INSTANCES;
use annulus_core::wording::list;

use super::shared::PartitionRingShared;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;

/// Maximum partitions listed in a problem's text, and maximum owners listed for each.
const MAX_LISTED: usize = 8;

/// Raises the problems for these faults, and clears the others.
pub(super) fn faults(
    shared: &PartitionRingShared,
    ring: &PartitionRing,
    instances: Option<&Snapshot>,
    faults: &PartitionFaults,
) {
    let report = |code: ProblemCode, text: Option<String>| match text {
        Some(text) => shared.events.raise(code, &shared.name, Severity::Warning, text),
        None => shared.events.clear(code, &shared.name),
    };
    let none_active = faults.none_active.then(|| {
        format!(
            "no partition is ACTIVE, so no key can be written. Start the owners of a partition, or activate one with \
             `annulus partitions state`. If the owners are running, check that they use the key {:?}",
            shared.key
        )
    });
    report(ProblemCode::NoActivePartition, none_active);
    let unserved = describe_partitions(ring, instances, &faults.unserved).map(|list| {
        format!(
            "these ACTIVE partitions have no live owner: {list}. Keys are still written to them, but cannot be read. \
             Start an owner, or make the partitions INACTIVE with `annulus partitions state`"
        )
    });
    report(ProblemCode::PartitionWithoutOwner, unserved);
    let retained = describe_partitions(ring, instances, &faults.retained).map(|list| {
        format!(
            "these INACTIVE partitions are past delete_inactive_partition_after, but stay in the ring because of \
             owners that are not running: {list}. Reads of all partitions fail meanwhile. If the owners will not \
             return, remove them with `annulus partitions forget`"
        )
    });
    report(ProblemCode::PartitionNotRemoved, retained);
    let unknown_tokens = (!faults.unknown_tokens.is_empty()).then(|| {
        format!(
            "cannot derive the tokens of these partitions: {}. Their token scheme is unknown, or their number is not \
             below {SPREAD_INSTANCES}. This node gives their keys to other partitions. Upgrade Annulus, or have their \
             owners store the tokens in the ring",
            list(&faults.unknown_tokens, MAX_LISTED)
        )
    });
    report(ProblemCode::PartitionTokensUnknown, unknown_tokens);
    let dated_ahead = (!faults.dated_ahead.is_empty()).then(|| {
        format!(
            "in this partition ring, these timestamps are more than half an hour ahead of this node's clock: {}. \
             Members can disagree about such entries. Compare the nodes' clocks. Once they agree, a node that owns a \
             partition resets the timestamps. Otherwise repeat the change with `annulus partitions state` or `lock`, \
             or remove the owner with `annulus partitions forget`",
            list(&faults.dated_ahead, MAX_LISTED)
        )
    });
    report(ProblemCode::FutureHeartbeat, dated_ahead);
}

/// Lists partitions with their owners, as in `1 (ingester-1 is missing)`. Returns `None` if there are none.
fn describe_partitions(ring: &PartitionRing, instances: Option<&Snapshot>, partitions: &[i32]) -> Option<String> {
    let describe = |partition: &i32| {
        let owners = ring.owner_health(*partition, instances).map(|(id, health)| format!("{id} is {health}"));
        let owners = list(owners, MAX_LISTED);
        format!("{partition} ({})", if owners.is_empty() { "no owners" } else { &owners })
    };
    (!partitions.is_empty()).then(|| list(partitions.iter().map(describe), MAX_LISTED))
}
