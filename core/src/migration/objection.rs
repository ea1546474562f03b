//! Why a gate is closed: a code with figures. Whoever judges a gate returns one of these, and has no words of its own
//! for it.

use serde::{Deserialize, Serialize};

use crate::kv::StoreKind;

/// Why a gate is closed. In JSON the variant is `code`, in snake case, beside its figures; `Display` has the words.
///
/// Fields that end in `_ms` are milliseconds, `moved_ppm` is the millionths of the ring whose first owner a flip would
/// change, and `such_as` names the first few of what is counted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[serde(tag = "code", rename_all = "snake_case")]
#[non_exhaustive]
#[allow(missing_docs, reason = "the words of each variant say what its fields are")]
pub enum Objection {
    /// Gate `mirror`.
    #[error("mirroring is off")]
    MirrorOff,
    /// Gate `keys`.
    #[error("{store} can never hold {keys} keys: {such_as}; delete them, or write them under other names")]
    UnfitKeys { store: StoreKind, keys: usize, such_as: String },
    /// Gate `size`.
    #[error(
        "{} too large for {store}: {such_as}; make {} smaller (fewer tokens or instances), or delete what nobody needs",
        values_are(*.values), if *.values == 1 { "it" } else { "them" }
    )]
    TooLarge { store: StoreKind, values: usize, such_as: String },
    /// Gate `size`.
    #[error(
        "it is not known {}whether all values fit {store}{}", if Option::is_none(.error) { "yet " } else { "" },
        behind(": ", .error)
    )]
    SizesUnknown { store: StoreKind, error: Option<String> },
    /// Gate `backfill`.
    #[error("the backfill of {store} runs: {done} of {keys} keys{}", behind("; it waits for ", .waits_for))]
    BackfillRuns { store: StoreKind, done: usize, keys: usize, waits_for: Option<String> },
    /// Gate `backfill`.
    #[error("the backfill is not verified: {keys} keys are too large for {store}")]
    BackfillLeftOut { store: StoreKind, keys: usize },
    /// Gate `backfill`.
    #[error("the backfill is not verified")]
    BackfillNotVerified,
    /// Gate `outbox`.
    #[error("{keys} keys wait for {store}, the oldest for {} s", .oldest_ms / 1000)]
    OutboxWaits { store: StoreKind, keys: usize, oldest_ms: u64 },
    /// Gate `lag`.
    #[error("the mirror lags by {lag_ms} ms, at most {limit_ms} ms")]
    MirrorLags { lag_ms: u64, limit_ms: u64 },
    /// Gate `parity`. No age: they never were.
    #[error(
        "the stores were not compared {}{}", if Option::is_some(.age_ms) { "lately" } else { "yet" },
        behind(": ", .error)
    )]
    NotCompared { age_ms: Option<u64>, error: Option<String> },
    /// Gate `parity`.
    #[error(
        "{keys} keys cannot be read in one of the stores, such as {such_as:?}: mend or delete them, or see to the \
         rights"
    )]
    Unreadable { keys: usize, such_as: String },
    /// Gate `parity`.
    #[error(
        "{store} lacks {keys} keys, {instances} instances, something of {values} other values: {}{}",
        would_move(*.moved_ppm), not_brought_over(.dated_ahead)
    )]
    Missing { store: StoreKind, keys: usize, instances: usize, values: usize, moved_ppm: u32, dated_ahead: Vec<String> },
    /// Gate `parity`.
    #[error(
        "{store} has {keys} keys that {primary} has not ({such_as}): {}. If they are ours, take them over with \
         `annulus migrate restore`; if nobody needs them, delete them", would_move(*.moved_ppm)
    )]
    ExtraKeys { store: StoreKind, primary: StoreKind, keys: usize, such_as: String, moved_ppm: u32 },
    /// Gate `parity`.
    #[error(
        "{store} has {instances} instances that {primary} has not ({such_as}): a flip would give them a part of the \
         ring, {}. Are they of another cluster? `annulus ring forget` removes them there; if they are ours, \
         `annulus migrate restore` takes them over", would_move(*.moved_ppm)
    )]
    ExtraInstances { store: StoreKind, primary: StoreKind, instances: usize, such_as: String, moved_ppm: u32 },
    /// Gate `parity`.
    #[error("{store} says something else than {primary}, for {} s now: {}", .since_ms / 1000, would_move(*.moved_ppm))]
    OwnersDiffer { store: StoreKind, primary: StoreKind, since_ms: u64, moved_ppm: u32 },
    /// Gate `parity`.
    #[error("what only {store} has is not in {primary} yet, {joined} of {keys} keys{}", behind(": ", .error))]
    RestoreRuns { store: StoreKind, primary: StoreKind, joined: usize, keys: usize, error: Option<String> },
    /// Gate `primary`.
    #[error(
        "{store} has not taken what this node writes into its rings for {} s: {error}. A flip does not wait for this \
         gate, but there would be no way back into {store}", .since_ms / 1000
    )]
    WritesRefused { store: StoreKind, since_ms: u64, error: String },
    /// Gate `members`.
    #[error("the members are not known yet")]
    MembersUnknown,
    /// Gate `members`.
    #[error("only {members} members for {instances} instances")]
    FewMembers { members: usize, instances: usize },
    /// Gate `propagation`.
    #[error("no beacon of another node has come yet")]
    NoBeacon,
    /// Gate `propagation`.
    #[error("no beacon of another node has come for {} s", .since_ms / 1000)]
    BeaconsOverdue { since_ms: u64 },
    /// Gate `propagation`.
    #[error("beacons take up to {worst_ms} ms, of at most {limit_ms} ms")]
    SlowBeacons { worst_ms: u64, limit_ms: u64 },
    /// Gate `ready`.
    #[error("{problem}")]
    NotReady { problem: String },
    /// Gate `rollback`. No age: it is not known since when.
    #[error("the old store lacks something{} (`annulus problems` there says why)", behind(", for ", &Option::map(*.age_ms, seconds)))]
    NoWayBack { age_ms: Option<u64> },
    /// Gate `islands`.
    #[error(
        "{instances} instances write heartbeats into ring {ring} and are not in this node's gossip cluster: {such_as}"
    )]
    Islands { ring: String, instances: usize, such_as: String },
    /// Gate `steady`.
    #[error(
        "ring {ring} has changed, or this node has started, within the last {} (migration.steady_for)",
        seconds(*.limit_ms)
    )]
    RingChanges { ring: String, limit_ms: u64 },
    /// Gate `lookups`.
    #[error("the two stores name other owners for lookups in ring {ring}, {mismatches} times so far")]
    LookupsDiffer { ring: String, mismatches: u64 },
    /// Gate `window`.
    #[error(
        "nodes would read different stores for {window_ms} ms, more than a quarter of the heartbeat_timeout of ring \
         {ring}, {timeout_ms} ms"
    )]
    LongWindow { ring: String, window_ms: u64, timeout_ms: u64 },
    /// Gate `health`.
    #[error("{unhealthy} instances of ring {ring} are unhealthy, {before} were before the flip")]
    MoreUnhealthy { ring: String, unhealthy: usize, before: usize },
    /// Gate `watch`.
    #[error("the newest heartbeat of others in ring {ring} is {} old", seconds(*.age_ms))]
    StaleRing { ring: String, age_ms: u64 },
    /// Gate `skew`.
    #[error("its clock differs from the leader's by {ahead_ms:+} ms or more, of at most {limit_ms} ms")]
    ClockOff { ahead_ms: i64, limit_ms: u64 },
    /// Gate `versions`.
    #[error("it runs {version}, the node that was asked {expected}: finish the upgrade first")]
    OtherVersion { version: String, expected: String },
    /// A code of a newer version.
    #[error("a reason that this version does not know")]
    #[serde(other)]
    Unknown,
}

/// A share from 0 to 1 in millionths.
pub(super) fn ppm(share: f64) -> u32 {
    (share * 1e6).round() as u32
}

pub(super) fn would_move(ppm: u32) -> String {
    format!("{:.2} % of the ring would move", f64::from(ppm) / 1e4)
}

fn seconds(millis: u64) -> String {
    format!("{} s", millis / 1000)
}

fn behind(lead: &str, text: &Option<String>) -> String {
    text.as_ref().map(|text| format!("{lead}{text}")).unwrap_or_default()
}

fn values_are(count: usize) -> String {
    if count == 1 { "a value is".to_owned() } else { format!("{count} values are") }
}

fn not_brought_over(ids: &[String]) -> String {
    if ids.is_empty() {
        return String::new();
    }
    let ids = ids.join(", ");
    format!("; instances dated ahead of the clock are not brought over: {ids}. Set their clocks, or forget them")
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json, to_value};

    use super::*;

    #[test]
    fn programs_get_a_code_with_figures_and_a_newer_code_is_no_error() {
        let few = Objection::FewMembers { members: 3, instances: 5 };
        assert_eq!(to_value(&few).ok(), Some(json!({"code": "few_members", "members": 3, "instances": 5})));
        assert_eq!(few.to_string(), "only 3 members for 5 instances");
        assert_eq!(from_value(json!({"code": "full_moon", "days": 2})).ok(), Some(Objection::Unknown));
    }
}
