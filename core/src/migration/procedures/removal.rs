//! Removes entries from one store on account of the other: mirrors deletes, and retracts writes.
//!
//! [`order`](crate::migration::order) has the rules.

use super::host::Host;
use super::overwrite;
use super::requests::{orders_mirrored, peek};
use crate::escape::quoted;
use crate::kv::{CasAction, CasOutcome, StoreError, Value};
use crate::migration::model::config::side::Side;
use crate::migration::model::message::TaskResult;
use crate::migration::model::order::{Removal, Removes, Retraction, lacking, rewritten};
use crate::migration::model::record::Record;

/// Runs [`Task::Remove`](crate::migration::Task::Remove) on the store `side`.
pub(super) async fn remove(
    host: &impl Host,
    side: Side,
    key: &str,
    removal: &Removal,
) -> Result<TaskResult, StoreError> {
    let store = host.store(side);
    let seen = removal.seen.as_ref();
    let period_in_gossip = removal.period.as_ref().filter(|_| orders_mirrored(host, side, key, seen));
    if let Some(period) = period_in_gossip {
        host.write_gossip(key, |store, now| store.delete_mirrored(now, key, seen, period.end)).await?;
    }

    let found = store.get_latest(key).await?;
    let before = found.as_ref().map(|entry| entry.value.clone());
    // Seen entries outlast the delete in gossip only if a copy or a fast clock has created the key after it.
    if period_in_gossip.is_some() && !removal.has_seen(before.as_ref(), host.now()) {
        return Ok(TaskResult::Done);
    }
    let missed = match removal.missed(before.as_ref(), host.now()) {
        Some(missed) if !host.config().is_gossip(side) => preceding(host, side, key, missed).await,
        _ => None,
    };
    if let Some(overwrite) = removal.overwrite(missed.as_ref(), host.now()) {
        overwrite::run_from(found, host, side, key, &overwrite).await?;
    }
    Ok(match missed {
        Some(missed) => TaskResult::Removed(missed),
        None if host.config().is_gossip(side) => TaskResult::Value(before),
        None => TaskResult::Done,
    })
}

/// Returns those of the `missed` entries in `side` that were written before the delete in the other store.
///
/// If that store has such an entry, either its mirrored write has arrived after the delete, or its writer has a slow
/// clock. Gossip rules out the former, and so does a fleet that reads only that store.
async fn preceding(host: &impl Host, side: Side, key: &str, missed: Value) -> Option<Value> {
    if !host.config().is_gossip(side.other()) && may_be_split(host, side.other()).await.ok()? {
        return Some(missed);
    }
    let source = peek(host, side.other(), key).await.ok()?;
    lacking(&missed, source.as_ref(), host.now())
}

/// Runs [`Task::Retract`](crate::migration::Task::Retract) on the store `side`.
pub(super) async fn retract(
    host: &impl Host,
    side: Side,
    key: &str,
    retraction: &Retraction,
) -> Result<TaskResult, StoreError> {
    let store = host.store(side);
    let read_original = async || {
        let unchecked =
            |error| StoreError::Aborted(format!("a retraction of {} cannot be confirmed: {error}", quoted(key)));
        peek(host, side.other(), key).await.map_err(unchecked)
    };
    // The usual case needs no request to this store.
    if lacking(&retraction.change, read_original().await?.as_ref(), host.now()).is_none() {
        return Ok(TaskResult::Done);
    }

    let Some(copy) = store.get_latest(key).await? else { return Ok(TaskResult::Done) };
    // The original is read again, so that it has every write that was mirrored into the copy.
    let original = read_original().await?;
    let Some(overwrite) = retraction.overwrite(original.as_ref(), &copy.value, host.now()) else {
        return Ok(TaskResult::Done);
    };
    let removes = match retraction.removes {
        Removes::Always => true,
        Removes::IfSplit if may_be_split(host, side).await? => true,
        Removes::IfSplit if host.config().is_gossip(side.other()) => return Ok(TaskResult::Undecided),
        Removes::IfSplit | Removes::Never => false,
    };
    if !removes {
        return keep(host, side, key, overwrite.seen, original).await;
    }
    overwrite::run_from(Some(copy), host, side, key, &overwrite).await?;
    Ok(TaskResult::Removed(overwrite.seen))
}

/// Lets the `entries` of `side` outlast their removal from the `other` store's value.
async fn keep(
    host: &impl Host,
    side: Side,
    key: &str,
    entries: Value,
    other: Option<Value>,
) -> Result<TaskResult, StoreError> {
    let clock = host.clock();
    let kept = entries.clone();
    let rewrite = move |holds: Option<&Value>| {
        rewritten(&kept, holds, other.as_ref(), clock()).map_or(CasAction::Keep, CasAction::Join)
    };
    Ok(match host.store(side).cas(key, Box::new(rewrite)).await? {
        CasOutcome::Written { delta, .. } => TaskResult::Kept(delta),
        CasOutcome::Unchanged => TaskResult::Kept(entries),
    })
}

/// Returns whether some node may have written through the other store instead of `side`. Reads the record in that
/// store, because a node records its flip there before it writes a value.
async fn may_be_split(host: &impl Host, side: Side) -> Result<bool, StoreError> {
    let config = host.config();
    let Some(key) = &config.record_key else { return Ok(false) };
    let record = peek(host, side.other(), key).await?;
    let record = record.as_ref().and_then(Value::downcast_ref::<Record>);
    Ok(record.is_some_and(|record| record.may_be_split(config.name(side), config.in_flight, host.now())))
}
