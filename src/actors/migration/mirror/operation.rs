//! Runs a caller's write operation on one store.

use std::sync::Arc;

use actix::Recipient;
use annulus_core::clock::Now;
use annulus_core::kv::codec::Scope;
use annulus_core::kv::{CasAction, CasFn, CasOutcome, Decide, Entry, StoreError, StoreKind, Value};
use annulus_core::migration::order::time_of;
use annulus_core::migration::values::{is_membership, with_leftovers};
use annulus_core::migration::{OpEffect, OpId, Side};
use annulus_core::ring::merge::future_timestamps;
use parking_lot::Mutex;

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
    let recorder = Recorder { id, env: shared.env.clone(), intents: intents.clone(), tombstones: Arc::default() };
    match request {
        UserWrite::Cas(f) => Ok(recorder.effect(store.cas(key, recorder.clone().wrap(f)).await?)),
        UserWrite::Decide(decide) => {
            Ok(recorder.effect(store.cas_with(key, recorder.clone().wrap_async(decide)).await?))
        }
        UserWrite::Join(delta) => {
            recorder.note_removal(Some(&delta), None);
            Ok(recorder.effect(store.join(key, delta).await?))
        }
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
        let began = time_of(shared.env.now());
        match store.get_latest(key).await {
            Ok(Some(Entry { value, version })) => {
                intents.do_send(WriteIntent { id, delta: value.clone() });
                if is_membership(&value) {
                    break;
                }
                let now = shared.env.now();
                effect = Effect::Removed { seen: Some(with_leftovers(value, copy.as_ref(), now)), at: time_of(now) };
                if store.replace(key, version, None).await? {
                    return Ok(effect);
                }
            }
            Ok(None) => {
                let elsewhere = delete_absent(shared, side.other(), key, began).await;
                // In gossip, another node may have just created the key.
                let may_exist = store.name() == StoreKind::Memberlist && Scope::of_key(&shared.codecs, key).is_some();
                // A key that was created while the other store was read must be deleted in both stores or in neither.
                let deletes = may_exist || matches!(elsewhere, Effect::Removed { .. });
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

/// Returns the effect of deleting a key that only the store `other` may have, at the time `at`.
async fn delete_absent(shared: &MirrorShared, other: Side, key: &str, at: i64) -> Effect {
    if !shared.views.borrow().mirror_enabled {
        return Effect::Cas(CasOutcome::Unchanged);
    }
    match shared.peek(other, key).await {
        Ok(Some(value)) if !is_membership(&value) => Effect::Removed { seen: Some(value), at },
        Ok(Some(_)) | Err(StoreError::Decode { .. } | StoreError::Panicked { .. }) => Effect::Deleted,
        // A write of the value may still be on its way to both copies that this node has read.
        Ok(None) | Err(_) if Scope::of_key(&shared.codecs, key).is_some() => Effect::Removed { seen: None, at },
        Ok(None) | Err(_) => Effect::Cas(CasOutcome::Unchanged),
    }
}

/// The result of an operation. It converts to both the `Store` trait's result type and the migration core's.
pub(super) enum Effect {
    Cas(CasOutcome),
    /// The write changed nothing, because the store lacked the entries of these tombstones.
    RemovedAbsent(Value),
    Deleted,
    Removed {
        seen: Option<Value>,
        at: i64,
    },
}

impl Effect {
    pub(super) fn for_core(&self) -> OpEffect {
        match self {
            Self::Cas(CasOutcome::Written { delta, .. }) => OpEffect::Written(delta.clone()),
            Self::Cas(CasOutcome::Unchanged) | Self::RemovedAbsent(_) => OpEffect::Unchanged,
            Self::Deleted => OpEffect::Deleted,
            Self::Removed { seen, at } => OpEffect::Removed { seen: seen.clone(), at: *at },
        }
    }

    pub(super) fn outcome(self) -> CasOutcome {
        match self {
            Self::Cas(outcome) => outcome,
            Self::RemovedAbsent(_) | Self::Deleted | Self::Removed { .. } => CasOutcome::Unchanged,
        }
    }
}

/// Observes the actions of an operation's callback.
#[derive(Clone)]
struct Recorder {
    id: OpId,
    env: Env,
    intents: Recipient<WriteIntent>,
    /// The delta of the last action, if it only removes absent entries.
    tombstones: Arc<Mutex<Option<Value>>>,
}

impl Recorder {
    /// Wraps a callback so that the mirror receives its delta before the store can acknowledge the write.
    fn wrap(self, f: SharedCas) -> CasFn {
        Box::new(move |current| {
            let action = (f.lock())(current);
            self.record(&action, current);
            action
        })
    }

    /// Like `wrap`, for an asynchronous callback.
    fn wrap_async(self, decide: SharedDecide) -> Decide {
        Box::new(move |current| {
            let deciding = decide.lock()(current.clone());
            let recorder = self.clone();
            Box::pin(async move {
                let action = deciding.await;
                recorder.record(&action, current.as_ref());
                action
            })
        })
    }

    fn record(&self, action: &CasAction, current: Option<&Value>) {
        let delta = intended_delta(action, current, self.env.now());
        if !self.note_removal(delta.as_ref(), current)
            && let Some(delta) = delta
        {
            self.intents.do_send(WriteIntent { id: self.id, delta });
        }
    }

    /// Keeps `delta` and returns `true` if it only removes entries that `current` lacks.
    fn note_removal(&self, delta: Option<&Value>, current: Option<&Value>) -> bool {
        let removal = delta.filter(|delta| !is_membership(delta) && delta.removes_only_absent(current, self.env.now()));
        *self.tombstones.lock() = removal.cloned();
        removal.is_some()
    }

    fn effect(&self, outcome: CasOutcome) -> Effect {
        match (outcome, self.tombstones.lock().take()) {
            (CasOutcome::Unchanged, Some(tombstones)) => Effect::RemovedAbsent(tombstones),
            (outcome, _) => Effect::Cas(outcome),
        }
    }
}

/// Returns the delta that `action` would apply to `current`.
pub(super) fn intended_delta(action: &CasAction, current: Option<&Value>, now: Now) -> Option<Value> {
    match action {
        CasAction::Write(value) => future_timestamps::delta(value, current, now).ok().flatten(),
        CasAction::Join(delta) => match current {
            Some(current) => future_timestamps::merge(current, delta, now).ok()?.change,
            None => Some(delta.clone()),
        },
        CasAction::Keep | CasAction::Abort(_) => None,
    }
}
