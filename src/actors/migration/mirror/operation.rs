//! Runs a caller's write operation on one store.

use actix::Recipient;
use annulus_core::clock::Now;
use annulus_core::kv::codec::Scope;
use annulus_core::kv::{CasAction, CasFn, CasOutcome, Decide, Entry, StoreError, StoreKind, Value};
use annulus_core::migration::values::{is_membership, with_leftovers};
use annulus_core::migration::{OpEffect, OpId, Side};
use annulus_core::ring::merge::future_timestamps;

use super::overwrite::ATTEMPTS;
use super::shared::MirrorShared;
use crate::actors::protocol::{SharedCas, SharedDecide, UserWrite, WriteIntent};
use crate::env::Env;

/// Runs an operation. The intended delta is sent to `intents` before the store can acknowledge the write.
/// `is_split` is set if some node reads the other store.
pub(super) async fn run(
    (id, request): (OpId, UserWrite),
    shared: &MirrorShared,
    side: Side,
    key: &str,
    is_split: bool,
    intents: Recipient<WriteIntent>,
) -> Result<Effect, StoreError> {
    let store = shared.side(side);
    let env = shared.env.clone();
    match request {
        UserWrite::Cas(f) => store.cas(key, record_intents(id, f, env, intents)).await.map(Effect::Cas),
        UserWrite::Decide(decide) => {
            store.cas_with(key, record_decided(id, decide, env, intents)).await.map(Effect::Cas)
        }
        UserWrite::Join(delta) => store.join(key, delta).await.map(Effect::Cas),
        // This store cannot hold such a key, so there is nothing to delete. The other store may still have it.
        UserWrite::Delete if store.refuses_key(key).is_some() => Ok(Effect::Deleted),
        UserWrite::Delete if shared.config.rings.contains_key(key) => store.delete(key).await.map(|()| Effect::Deleted),
        UserWrite::Delete => delete(id, shared, side, key, is_split, intents).await,
    }
}

/// Deletes a key, and returns the entries that it held, so that the other store loses no others.
async fn delete(
    id: OpId,
    shared: &MirrorShared,
    side: Side,
    key: &str,
    is_split: bool,
    intents: Recipient<WriteIntent>,
) -> Result<Effect, StoreError> {
    let store = shared.side(side);
    let copy = if is_split { shared.peek(side.other(), key).await.ok().flatten() } else { None };
    let mut effect = Effect::Deleted;
    for _ in 0..ATTEMPTS {
        match store.get_latest(key).await {
            Ok(Some(Entry { value, version })) => {
                intents.do_send(WriteIntent { id, delta: value.clone() });
                if is_membership(&value) {
                    break;
                }
                effect = Effect::Removed(with_leftovers(value, copy.as_ref(), shared.env.now()));
                if store.replace(key, version, None).await? {
                    return Ok(effect);
                }
            }
            Ok(None) => {
                let elsewhere = delete_absent(shared, side.other(), key).await;
                // In gossip, another node may have just created the key.
                let may_exist = store.name() == StoreKind::Memberlist && Scope::of_key(&shared.codecs, key).is_some();
                // A key that was created while the other store was read must be deleted in both stores or in neither.
                let deletes = may_exist || matches!(elsewhere, Effect::Removed(_));
                if deletes && store.get_latest(key).await?.is_some() {
                    continue;
                }
                if may_exist || shared.has_folder(side, key).await? {
                    store.delete(key).await?;
                }
                return Ok(elsewhere);
            }
            Err(StoreError::Decode { .. } | StoreError::NoCodec { .. } | StoreError::Panicked { .. }) => {
                break;
            }
            Err(error) => return Err(error),
        }
    }
    // Like a single store's, this delete succeeds even if the key is unreadable or keeps changing.
    store.delete(key).await.map(|()| effect)
}

/// Returns the effect of deleting a key that only the store `other` may have.
async fn delete_absent(shared: &MirrorShared, other: Side, key: &str) -> Effect {
    if !shared.views.borrow().mirror_enabled {
        return Effect::Cas(CasOutcome::Unchanged);
    }
    match shared.peek(other, key).await {
        Ok(Some(value)) if !is_membership(&value) => Effect::Removed(value),
        Ok(Some(_)) | Err(StoreError::Decode { .. } | StoreError::Panicked { .. }) => Effect::Deleted,
        Ok(None) | Err(_) => Effect::Cas(CasOutcome::Unchanged),
    }
}

/// The result of an operation. It converts to both the `Store` trait's result type and the migration core's.
pub(super) enum Effect {
    Cas(CasOutcome),
    Deleted,
    Removed(Value),
}

impl Effect {
    pub(super) fn for_core(&self) -> OpEffect {
        match self {
            Self::Cas(CasOutcome::Written { delta, .. }) => OpEffect::Written(delta.clone()),
            Self::Cas(CasOutcome::Unchanged) => OpEffect::Unchanged,
            Self::Deleted => OpEffect::Deleted,
            Self::Removed(seen) => OpEffect::Removed(seen.clone()),
        }
    }

    pub(super) fn outcome(self) -> CasOutcome {
        match self {
            Self::Cas(outcome) => outcome,
            Self::Deleted | Self::Removed(_) => CasOutcome::Unchanged,
        }
    }
}

/// Wraps a callback so that the mirror receives its delta before the store can acknowledge the write.
fn record_intents(id: OpId, f: SharedCas, env: Env, intents: Recipient<WriteIntent>) -> CasFn {
    Box::new(move |current| {
        let action = (f.lock())(current);
        if let Some(delta) = intended_delta(&action, current, env.now()) {
            intents.do_send(WriteIntent { id, delta });
        }
        action
    })
}

/// Like `record_intents`, for an asynchronous callback.
fn record_decided(id: OpId, decide: SharedDecide, env: Env, intents: Recipient<WriteIntent>) -> Decide {
    Box::new(move |current| {
        let deciding = decide.lock()(current.clone());
        let env = env.clone();
        let intents = intents.clone();
        Box::pin(async move {
            let action = deciding.await;
            if let Some(delta) = intended_delta(&action, current.as_ref(), env.now()) {
                intents.do_send(WriteIntent { id, delta });
            }
            action
        })
    })
}

/// Returns the delta that `action` would apply to `current`.
pub(super) fn intended_delta(action: &CasAction, current: Option<&Value>, now: Now) -> Option<Value> {
    match action {
        CasAction::Write(value) => {
            let delta = future_timestamps::delta(value, current, now).ok().flatten();
            delta.filter(|delta| is_membership(delta) || !delta.removes_only_absent(current, now))
        }
        CasAction::Join(delta) => match current {
            Some(current) => future_timestamps::merge(current, delta, now).ok()?.change,
            None => Some(delta.clone()),
        },
        CasAction::Keep | CasAction::Abort(_) => None,
    }
}
