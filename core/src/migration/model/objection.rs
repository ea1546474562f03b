//! Reasons for a closed gate. Gate checks return an `Objection`, and its message is defined only here.

use serde::{Deserialize, Serialize};

use super::status::MAX_LISTED_KEYS;
use crate::kv::StoreName;
use crate::plural::{count, counted};
use crate::wording::{and_more, percent, rounded_millis};

/// The reason why a gate is closed or unknown: a blocker for the next migration step.
///
/// In JSON, `code` holds the variant name in snake case, next to the variant's fields. `Display` gives the message.
///
/// Fields ending in `_ms` are milliseconds. `moved_ppm` is the share of the token space, in parts per million, whose
/// first owner a flip would change. `such_as` lists the first few of the counted items.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "code", rename_all = "snake_case")]
#[non_exhaustive]
#[allow(missing_docs, reason = "the documentation of the type and of each variant explains the fields")]
pub enum Objection {
    /// Gate `mirror`: writes are not mirrored to the secondary store.
    MirrorOff,
    /// Gate `keys`: the secondary store cannot hold some key names.
    UnfitKeys { store: StoreName, keys: usize, such_as: String },
    /// Gate `size`: some values exceed the secondary store's size limit.
    TooLarge { store: StoreName, values: usize, such_as: String },
    /// Gate `size`: the size check has not finished, or it failed.
    SizesUnknown { store: StoreName, error: Option<String> },
    /// Gate `backfill`: the backfill is still running.
    BackfillRuns { store: StoreName, done: usize, keys: usize, waits_for: Option<String> },
    /// Gate `backfill`: the backfill skipped oversized values.
    BackfillLeftOut { store: StoreName, keys: usize },
    /// Gate `backfill`: no verified backfill has completed.
    BackfillNotVerified,
    /// Gate `outbox`: writes have been queued for longer than the mirror timeout.
    OutboxWaits { store: StoreName, keys: usize, oldest_ms: u64 },
    /// Gate `lag`: mirrored writes arrive too late.
    MirrorLags { lag_ms: u64, limit_ms: u64 },
    /// Gate `parity`: there is no recent comparison. `age_ms` is `None` if there is none at all.
    NotCompared { age_ms: Option<u64>, error: Option<String> },
    /// Gate `parity`: some keys cannot be read.
    Unreadable { keys: usize, such_as: String },
    /// Gate `parity`: the secondary store is missing data. `dated_ahead` lists instances with future timestamps.
    Missing { store: StoreName, keys: usize, instances: usize, values: usize, moved_ppm: u32, dated_ahead: Vec<String> },
    /// Gate `parity`: some keys exist only in the secondary store.
    ExtraKeys { store: StoreName, primary: StoreName, keys: usize, such_as: String, moved_ppm: u32 },
    /// Gate `parity`: some instances exist only in the secondary store.
    ExtraInstances { store: StoreName, primary: StoreName, instances: usize, such_as: String, moved_ppm: u32 },
    /// Gate `parity`: the primary store has removed or lost ring entries that a flip would bring back.
    RemovalsPending { store: StoreName, primary: StoreName, entries: usize, such_as: String },
    /// Gate `parity`: the stores disagree about token ownership.
    OwnersDiffer { store: StoreName, primary: StoreName, since_ms: u64, moved_ppm: u32 },
    /// Gate `parity`: a restore from the secondary store is in progress.
    RestoreRuns { store: StoreName, primary: StoreName, joined: usize, keys: usize, error: Option<String> },
    /// Gate `primary`: the primary store rejects this node's ring writes.
    WritesRefused { store: StoreName, since_ms: u64, error: String },
    /// Gate `members`: the size of the gossip cluster is not known yet.
    MembersUnknown,
    /// Gate `members`: some live instances are not gossip members.
    NotMembers { instances: usize, such_as: String },
    /// Gate `members`, unknown: some live instances cannot be matched to a member.
    MembersAmbiguous { instances: usize, such_as: String },
    /// Gate `heartbeats`: the secondary store has tombstones for instances that the primary store still has.
    RemovedInSecondary { store: StoreName, instances: usize, such_as: String },
    /// Gate `heartbeats`, unknown: the primary store was wiped or restored, and has not regained all its ring entries.
    PrimaryLostEntries { store: StoreName },
    /// Gate `heartbeats`, unknown: an observer sees no live instance in the primary store.
    NoLiveInstances { store: StoreName },
    /// Gate `heartbeats`: the heartbeats of some live instances do not reach the secondary store.
    HeartbeatsStalled { store: StoreName, instances: usize, such_as: String },
    /// Gate `heartbeats`, unknown: some live instances have not been seen writing to the secondary store yet.
    HeartbeatsAwaited { store: StoreName, instances: usize, such_as: String },
    /// Gate `heartbeats`: some instances recently wrote heartbeats only to the secondary store.
    ForeignHeartbeats { store: StoreName, instances: usize, such_as: String },
    /// Gate `mirroring` or `heartbeats`: some live instances report that they do not write to the secondary store.
    NotMirroring { store: StoreName, instances: usize, such_as: String },
    /// Gate `mirroring`, unknown: some live instances cannot report whether they mirror.
    MirroringUnknown { instances: usize, such_as: String },
    /// Gate `prefix`, unknown: the primary store has keys that this node neither mirrors nor compares.
    UnmirroredKeys { store: StoreName, keys: usize, such_as: String },
    /// Gate `prefix`, unknown: the listing has not finished, or it failed.
    PrefixNotListed { store: StoreName, prefix: String, error: Option<String> },
    /// Gate `propagation`: no beacon has arrived. Beacons are messages that measure gossip delay.
    NoBeacon,
    /// Gate `propagation`: beacons have stopped arriving.
    BeaconsOverdue { since_ms: u64 },
    /// Gate `propagation`: beacons arrive too slowly.
    SlowBeacons { worst_ms: u64, limit_ms: u64 },
    /// Gate `ready`: the node is not ready to serve.
    NotReady { problem: String },
    /// Gate `rollback`: the old store is missing data. `age_ms` is `None` if the duration is unknown.
    NoWayBack { age_ms: Option<u64> },
    /// Gate `islands`: some live instances are outside this node's gossip cluster.
    Islands { ring: String, instances: usize, such_as: String },
    /// Gate `steady`: the ring changed recently.
    RingChanges { ring: String, limit_ms: u64 },
    /// Gate `lookups`: recent lookups gave different results in the two stores.
    LookupsDiffer { ring: String, mismatches: u64 },
    /// Gate `window`: nodes would read different stores for too long during the flip.
    LongWindow { ring: String, window_ms: u64, timeout_ms: u64 },
    /// Gate `health`: more instances are unhealthy than before the canary flipped.
    MoreUnhealthy { ring: String, unhealthy: usize, before: usize },
    /// Gate `watch`: the canary stopped receiving other instances' heartbeats after its flip.
    StaleRing { ring: String, age_ms: u64 },
    /// Gate `skew`: the node's clock is too far from the leader's.
    ClockOff { ahead_ms: i64, limit_ms: u64 },
    /// Gate `versions`: the node runs a different major or minor version.
    OtherVersion { version: String, expected: String },
    /// Gate `parity`: application values differ. If `repairing` is set, the migration makes them equal by itself.
    ValuesDiffer { store: StoreName, primary: StoreName, keys: usize, such_as: String, repairing: bool },
    /// Any gate: the condition is violated, and there are no figures to report.
    Violated { reason: String },
    /// Any gate, unknown: the condition could not be checked.
    Unchecked { reason: String },
    /// A code that only another version of Annulus knows.
    #[serde(other)]
    Unknown,
}

impl std::error::Error for Objection {}

impl std::fmt::Display for Objection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let message = match self {
            Self::MirrorOff => "mirroring is off".to_owned(),
            Self::UnfitKeys { store, keys, such_as } => format!(
                "{store} cannot store {}: {such_as}; delete or rename {}",
                count(keys, "key"),
                if *keys == 1 { "it" } else { "them" }
            ),
            Self::TooLarge { store, values, such_as } => format!(
                "{} too large for {store}: {such_as}; make {} smaller (fewer tokens or instances), or delete unused keys",
                values_are(*values),
                if *values == 1 { "it" } else { "them" }
            ),
            Self::SizesUnknown { store, error } => format!(
                "it is not known {}whether all values fit {store}{}",
                if Option::is_none(error) { "yet " } else { "" },
                prefixed(": ", error)
            ),
            Self::BackfillRuns { store, done, keys, waits_for } => format!(
                "the backfill of {store} is running: {done} of {} copied{}",
                count(keys, "key"),
                prefixed("; blocked by ", waits_for)
            ),
            Self::BackfillLeftOut { store, keys } => {
                format!("the backfill is not verified: {} too large for {store}", counted(keys, "key is", "keys are"))
            }
            Self::BackfillNotVerified => "the backfill is not verified".to_owned(),
            Self::OutboxWaits { store, keys, oldest_ms } => format!(
                "{} queued for {store}, the oldest for {}",
                counted(keys, "key is", "keys are"),
                rounded_millis(*oldest_ms)
            ),
            Self::MirrorLags { lag_ms, limit_ms } => format!("the mirror lags by {lag_ms} ms (limit {limit_ms} ms)"),
            Self::NotCompared { age_ms, error } => format!(
                "{}{}",
                if age_ms.is_some() {
                    "waiting for a new comparison of the stores"
                } else {
                    "the stores have not been compared yet"
                },
                prefixed(": ", error)
            ),
            Self::Unreadable { keys, such_as } => format!(
                "{} cannot be read in one of the stores, such as {such_as:?}: repair or delete them, or check the \
                 store's permissions",
                count(keys, "key")
            ),
            Self::Missing { store, keys, instances, values, moved_ppm, dated_ahead } => format!(
                "{store} is missing {}, {} and parts of {}: {}{}",
                count(keys, "key"),
                count(instances, "instance"),
                count(values, "other value"),
                would_move(*moved_ppm),
                describe_future_dated(dated_ahead)
            ),
            Self::ExtraKeys { store, primary, keys, such_as, moved_ppm } => format!(
                "{store} has {} that {primary} lacks ({such_as}): {}. If they belong to this cluster, keep or \
                 discard each with `annulus migrate resolve`, or copy all with `annulus migrate restore`",
                count(keys, "key"),
                would_move(*moved_ppm)
            ),
            Self::ValuesDiffer { store, primary, keys, such_as, repairing } => format!(
                "{} between {primary} and {store} ({such_as}). {}",
                counted(keys, "value differs", "values differ"),
                if *repairing {
                    "The migration is repairing its copies"
                } else {
                    "If every node mirrors, a store was restored or a change was not mirrored: decide with \
                     `annulus migrate resolve`"
                }
            ),
            Self::ExtraInstances { store, primary, instances, such_as, moved_ppm } => format!(
                "{store} has {} that {primary} lacks ({such_as}): a flip would give them a part of the \
                 ring, and {}. If they belong to another cluster, remove them from that store with `annulus ring forget`; \
                 otherwise copy them with `annulus migrate restore`",
                count(instances, "instance"),
                would_move(*moved_ppm)
            ),
            Self::RemovalsPending { store, primary, entries, such_as } => format!(
                "{primary} no longer has {such_as}{}, which a flip to {store} would bring back. This resolves itself: an entry \
                 returns with its next heartbeat, or is removed from {store} after a heartbeat timeout without one",
                and_more(entries.saturating_sub(MAX_LISTED_KEYS))
            ),
            Self::OwnersDiffer { store, primary, since_ms, moved_ppm } => format!(
                "{store} and {primary} have disagreed on owners for {}: {}",
                rounded_millis(*since_ms),
                would_move(*moved_ppm)
            ),
            Self::RestoreRuns { store, primary, joined, keys, error } => format!(
                "restoring from {store} into {primary}: {joined} of {} copied{}",
                count(keys, "key"),
                prefixed(": ", error)
            ),
            Self::WritesRefused { store, since_ms, error } => format!(
                "this node's ring writes to {store} have been failing for {}: {error}. This gate does not block a flip, but \
                 a rollback to {store} would not be possible",
                rounded_millis(*since_ms)
            ),
            Self::MembersUnknown => "the gossip members are not known yet".to_owned(),
            Self::NotMembers { instances, such_as } => format!(
                "{} not in the gossip cluster: {such_as}",
                counted(instances, "live instance is", "live instances are")
            ),
            Self::MembersAmbiguous { instances, such_as } => format!(
                "{} no gossip member by name or by an unshared address: {such_as}. Check that \
                 they have joined, and name their members after their instance IDs",
                counted(instances, "live instance matches", "live instances match")
            ),
            Self::RemovedInSecondary { store, instances, such_as } => format!(
                "{} marked as LEFT in {store}, so a flip would remove {}: {such_as}",
                counted(instances, "instance is", "instances are"),
                if *instances == 1 { "it" } else { "them" }
            ),
            Self::NoLiveInstances { store } => {
                format!("this observer sees no live instance in {store}; check kv.prefix and the rings' keys")
            }
            Self::PrimaryLostEntries { store } => format!(
                "{store} was wiped or restored, and this node still shows ring entries that it lost. They return with their \
                 next heartbeat, or expire after left_ingesters_timeout"
            ),
            Self::HeartbeatsStalled { store, instances, such_as } => {
                format!("the heartbeats of {} do not reach {store}: {such_as}", count(instances, "live instance"))
            }
            Self::HeartbeatsAwaited { store, instances, such_as } => {
                format!("waiting for {} to write heartbeats to {store}: {such_as}", count(instances, "live instance"))
            }
            Self::ForeignHeartbeats { store, instances, such_as } => {
                format!("{} recently wrote heartbeats only to {store}: {such_as}", count(instances, "instance"))
            }
            Self::NotMirroring { store, instances, such_as } => format!(
                "{} not mirror to {store}: {such_as}",
                counted(instances, "live instance reports that it does", "live instances report that they do")
            ),
            Self::MirroringUnknown { instances, such_as } => format!(
                "{}: {such_as}. Check their runtime configuration, then use --override mirroring=REASON",
                counted(
                    instances,
                    "live instance does not report whether it mirrors",
                    "live instances do not report whether they mirror"
                )
            ),
            Self::UnmirroredKeys { store, keys, such_as } => format!(
                "{store} has {} that this node neither mirrors nor compares: {such_as}. Check that they are unused or \
                 mirrored by their writers, then use --override prefix=REASON",
                count(keys, "key")
            ),
            Self::PrefixNotListed { store, prefix, error } => {
                format!("the keys under {prefix:?} in {store} have not been listed yet{}", prefixed(": ", error))
            }
            Self::NoBeacon => "no gossip beacon has arrived from another node yet".to_owned(),
            Self::BeaconsOverdue { since_ms } => {
                format!("no gossip beacon has arrived from another node for {}", rounded_millis(*since_ms))
            }
            Self::SlowBeacons { worst_ms, limit_ms } => {
                format!("gossip beacons take up to {worst_ms} ms (limit {limit_ms} ms)")
            }
            Self::NotReady { problem: reason } | Self::Violated { reason } | Self::Unchecked { reason } => {
                reason.clone()
            }
            Self::NoWayBack { age_ms } => format!(
                "the old store is missing data{} (run `annulus problems` on that node for details)",
                prefixed(", for ", &Option::map(*age_ms, rounded_millis))
            ),
            Self::Islands { ring, instances, such_as } => format!(
                "{} heartbeats to ring {ring} but {} not in this node's gossip cluster: {such_as}",
                counted(instances, "instance writes", "instances write"),
                if *instances == 1 { "is" } else { "are" }
            ),
            Self::RingChanges { ring, limit_ms } => format!(
                "ring {ring} has changed, or this node has started, within the last {} s (migration.steady_for)",
                limit_ms / 1000
            ),
            Self::LookupsDiffer { ring, mismatches } => {
                format!("the two stores returned different owners for {} in ring {ring}", count(mismatches, "lookup"))
            }
            Self::LongWindow { ring, window_ms, timeout_ms } => format!(
                "nodes would read different stores for {window_ms} ms, more than a quarter of the heartbeat_timeout of ring \
                 {ring} ({timeout_ms} ms)"
            ),
            Self::MoreUnhealthy { ring, unhealthy, before } => format!(
                "{} of ring {ring} {} unhealthy, up from {before} before the flip",
                count(unhealthy, "instance"),
                if *unhealthy == 1 { "is" } else { "are" }
            ),
            Self::StaleRing { ring, age_ms } => {
                format!("the newest heartbeat from another instance in ring {ring} is {} old", rounded_millis(*age_ms))
            }
            Self::ClockOff { ahead_ms, limit_ms } => {
                format!("the node's clock differs from the leader's by {ahead_ms:+} ms or more (limit {limit_ms} ms)")
            }
            Self::OtherVersion { version, expected } => {
                format!("it runs {version}, but the queried node runs {expected}: finish the upgrade first")
            }
            Self::Unknown => "unknown reason, reported by another version".to_owned(),
        };
        f.write_str(&message)
    }
}

impl Objection {
    /// Returns `true` if the condition could not be checked, and `false` if it is known to be violated.
    #[must_use]
    pub const fn is_unknown(&self) -> bool {
        matches!(
            self,
            Self::SizesUnknown { .. }
                | Self::NotCompared { .. }
                | Self::MembersUnknown
                | Self::MembersAmbiguous { .. }
                | Self::HeartbeatsAwaited { .. }
                | Self::NoLiveInstances { .. }
                | Self::PrimaryLostEntries { .. }
                | Self::MirroringUnknown { .. }
                | Self::UnmirroredKeys { .. }
                | Self::PrefixNotListed { .. }
                | Self::NoBeacon
                | Self::Unchecked { .. }
        )
    }
}

/// Converts a fraction from 0 to 1 to parts per million.
pub fn ppm(share: f64) -> u32 {
    (share * 1e6).round() as u32
}

/// Describes a share of the ring, in parts per million, that would change its owner.
pub fn would_move(ppm: u32) -> String {
    format!("{} of the ring would move", percent(f64::from(ppm) / 1e6))
}

fn prefixed(lead: &str, text: &Option<String>) -> String {
    text.as_ref().map(|text| format!("{lead}{text}")).unwrap_or_default()
}

fn values_are(count: usize) -> String {
    if count == 1 { "a value is".to_owned() } else { format!("{count} values are") }
}

fn describe_future_dated(ids: &[String]) -> String {
    if ids.is_empty() {
        return String::new();
    }
    let ids = ids.join(", ");
    format!("; instances with future timestamps are not copied: {ids}. Fix their clocks or forget the instances")
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json, to_value};

    use super::*;

    #[test]
    fn objection_serializes_with_code_and_fields_and_unknown_codes_are_tolerated() {
        let lag = Objection::MirrorLags { lag_ms: 5, limit_ms: 3 };
        assert_eq!(to_value(&lag).ok(), Some(json!({"code": "mirror_lags", "lag_ms": 5, "limit_ms": 3})));
        assert_eq!(lag.to_string(), "the mirror lags by 5 ms (limit 3 ms)");
        assert_eq!(from_value(json!({"code": "full_moon", "days": 2})).ok(), Some(Objection::Unknown));
    }
}
