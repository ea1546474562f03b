//! Removes entries from one store on account of the other: mirrors deletes, and retracts writes.
//!
//! [`annulus_core::migration::order`] has the rules.

use annulus_core::kv::{CasAction, CasOutcome, StoreError, Value};
use annulus_core::migration::order::{Removal, Retraction, lacking, rewritten};
use annulus_core::migration::{Record, Side, TaskResult};

use super::overwrite;
use super::shared::MirrorShared;

/// Runs [`Task::Remove`](annulus_core::migration::Task::Remove) on the store `side`.
pub(super) async fn remove(
    shared: &MirrorShared,
    side: Side,
    key: &str,
    removal: &Removal,
) -> Result<TaskResult, StoreError> {
    let env = &shared.env;
    let store = &*shared.side(side);
    let seen = removal.seen.as_ref();
    let gossip = removal.period.as_ref().zip(shared.ordering_gossip(side, key, seen));
    if let Some((period, gossip)) = gossip {
        gossip.write(key, |store, now| store.delete_mirrored(now, key, seen, period.end)).await?;
    }

    let found = store.get_latest(key).await?;
    let before = found.as_ref().map(|entry| entry.value.clone());
    // Seen entries outlast the delete in gossip only if a copy or a fast clock has created the key after it.
    if gossip.is_some() && !removal.has_seen(before.as_ref(), env.now()) {
        return Ok(TaskResult::Done);
    }
    let missed = match removal.missed(before.as_ref(), env.now()) {
        Some(missed) if !shared.is_gossip(side) => preceding(shared, side, key, missed).await,
        _ => None,
    };
    if let Some(overwrite) = removal.overwrite(missed.as_ref(), env.now()) {
        overwrite::run_from(found, store, key, &overwrite, env).await?;
    }
    Ok(match missed {
        Some(missed) => TaskResult::Removed(missed),
        None if shared.is_gossip(side) => TaskResult::Value(before),
        None => TaskResult::Done,
    })
}

/// Returns those of the `missed` entries in `side` that were written before the delete in the other store.
///
/// If that store has such an entry, either its mirrored write has arrived after the delete, or its writer has a slow
/// clock. Gossip rules out the former, and so does a fleet that reads only that store.
async fn preceding(shared: &MirrorShared, side: Side, key: &str, missed: Value) -> Option<Value> {
    if !shared.is_gossip(side.other()) && may_be_split(shared, side.other()).await.ok()? {
        return Some(missed);
    }
    let source = shared.peek(side.other(), key).await.ok()?;
    lacking(&missed, source.as_ref(), shared.env.now())
}

/// Runs [`Task::Retract`](annulus_core::migration::Task::Retract) on the store `side`.
pub(super) async fn retract(
    shared: &MirrorShared,
    side: Side,
    key: &str,
    retraction: &Retraction,
) -> Result<TaskResult, StoreError> {
    let env = &shared.env;
    let store = &*shared.side(side);
    let read_original = async || {
        let unchecked = |error| StoreError::Aborted(format!("a retraction of {key:?} cannot be confirmed: {error}"));
        shared.peek(side.other(), key).await.map_err(unchecked)
    };
    // The usual case needs no request to this store.
    if lacking(&retraction.change, read_original().await?.as_ref(), env.now()).is_none() {
        return Ok(TaskResult::Done);
    }

    let Some(copy) = store.get_latest(key).await? else { return Ok(TaskResult::Done) };
    // The original is read again, so that it has every write that was mirrored into the copy.
    let original = read_original().await?;
    let Some(overwrite) = retraction.overwrite(original.as_ref(), &copy.value, env.now()) else {
        return Ok(TaskResult::Done);
    };
    if retraction.only_if_split && !may_be_split(shared, side).await? {
        return keep(shared, side, key, overwrite.seen, original).await;
    }
    overwrite::run_from(Some(copy), store, key, &overwrite, env).await?;
    Ok(TaskResult::Removed(overwrite.seen))
}

/// Lets the `entries` of `side`, which all nodes read, outlast their removal from the `other` store's value.
async fn keep(
    shared: &MirrorShared,
    side: Side,
    key: &str,
    entries: Value,
    other: Option<Value>,
) -> Result<TaskResult, StoreError> {
    let env = shared.env.clone();
    let kept = entries.clone();
    let rewrite = move |holds: Option<&Value>| {
        rewritten(&kept, holds, other.as_ref(), env.now()).map_or(CasAction::Keep, CasAction::Join)
    };
    Ok(match shared.side(side).cas(key, Box::new(rewrite)).await? {
        CasOutcome::Written { delta, .. } => TaskResult::Kept(delta),
        CasOutcome::Unchanged => TaskResult::Kept(entries),
    })
}

/// Returns whether some node may have written through the other store instead of `side`. Reads the record in that
/// store, because a node records its flip there before it writes a value.
async fn may_be_split(shared: &MirrorShared, side: Side) -> Result<bool, StoreError> {
    let config = &shared.config;
    let Some(key) = &config.record_key else { return Ok(false) };
    let record = shared.peek(side.other(), key).await?;
    let record = record.as_ref().and_then(Value::downcast_ref::<Record>);
    Ok(record.is_some_and(|record| record.may_be_split(config.name(side), config.in_flight, shared.env.now())))
}
