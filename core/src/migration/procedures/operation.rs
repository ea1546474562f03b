//! Runs a caller's write operation on one store.

use std::sync::Arc;

use parking_lot::Mutex;

use super::host::{Clock, Host};
use super::overwrite::ATTEMPTS;
use super::requests::{has_folder, peek};
use crate::clock::Now;
use crate::kv::codec::Scope;
use crate::kv::{CasAction, CasFn, CasOutcome, Decide, Entry, StoreError, StoreKind, Value};
use crate::migration::model::atomic_delete::lacks_atomic_delete;
use crate::migration::model::config::side::Side;
use crate::migration::model::message::{Input, OpEffect, OpId, OpKind};
use crate::migration::model::order::time_of;
use crate::migration::model::values::{is_membership, with_leftovers};
use crate::ring::merge::future_timestamps;

/// A compare-and-swap callback, shared so that the caller can retry if an actor crashes.
pub type SharedCas = Arc<Mutex<CasFn>>;

/// Like [`SharedCas`], for an asynchronous callback.
pub type SharedDecide = Arc<Mutex<Decide>>;

/// The change that a caller requests.
#[derive(Clone)]
pub enum UserWrite {
    /// A compare-and-swap with one of the node's own callbacks.
    Cas(SharedCas),
    /// A compare-and-swap with a callback that runs in the caller's task.
    Decide(SharedDecide),
    /// A merge of this value into the key.
    Join(Value),
    /// A delete of the key.
    Delete,
}

impl UserWrite {
    /// Returns the kind for [`Input::Op`].
    #[must_use]
    pub fn kind(&self) -> OpKind {
        match self {
            Self::Cas(_) | Self::Decide(_) => OpKind::Cas,
            Self::Join(delta) => OpKind::Join(delta.clone()),
            Self::Delete => OpKind::Delete,
        }
    }
}

/// One attempt of an operation.
pub struct Attempt {
    /// The operation's ID.
    pub id: OpId,
    /// The store to run it on.
    pub side: Side,
    /// The key.
    pub key: Arc<str>,
    /// The change.
    pub request: UserWrite,
    /// See [`MultiCore::is_split`](crate::migration::MultiCore::is_split).
    pub is_split: bool,
}

/// The end of an attempt.
pub struct Finished {
    /// The result for the caller, if the core replies that the operation is done.
    pub outcome: Result<CasOutcome, StoreError>,
    /// The inputs for the core, in order.
    pub inputs: Vec<Input>,
}

/// Runs an attempt. Calls `intend` with the delta for [`Input::Intent`] before the store can acknowledge the write.
pub async fn run(host: &impl Host, attempt: Attempt, intend: impl Fn(Value) + Send + Sync + 'static) -> Finished {
    let Attempt { id, side, key, request, is_split } = attempt;
    let recorder = Recorder { clock: host.clock(), intend: Box::new(intend), tombstones: Mutex::default() };
    let result = apply(host, side, &key, request, is_split, Arc::new(recorder)).await;

    let mut inputs = Vec::new();
    if let Ok(Effect::RemovedAbsent(tombstones)) = &result {
        inputs.push(Input::Amended { key, side, delta: tombstones.clone() });
    }
    inputs.push(Input::OpDone { id, side, result: result.as_ref().map_err(Clone::clone).map(Effect::for_core) });
    Finished { outcome: result.map(Effect::outcome), inputs }
}

async fn apply(
    host: &impl Host,
    side: Side,
    key: &str,
    request: UserWrite,
    is_split: bool,
    recorder: Arc<Recorder>,
) -> Result<Effect, StoreError> {
    let store = host.store(side);
    // Another program may have stored a key that this node cannot address.
    if let (UserWrite::Delete, Some(reason)) = (&request, store.refuses_key(key)) {
        return Err(StoreError::refused(store.name(), "delete", key, reason));
    }
    match request {
        UserWrite::Cas(f) => Ok(recorder.effect(store.cas(key, recorder.clone().wrap(f)).await?)),
        UserWrite::Decide(decide) => {
            Ok(recorder.effect(store.cas_with(key, recorder.clone().wrap_async(decide)).await?))
        }
        UserWrite::Join(delta) => {
            recorder.note_removal(Some(&delta), None);
            Ok(recorder.effect(store.join(key, delta).await?))
        }
        UserWrite::Delete if host.config().rings.contains_key(key) => store.delete(key).await.map(|()| Effect::Deleted),
        UserWrite::Delete => delete(host, side, key, is_split, &recorder).await,
    }
}

/// Deletes a key, and returns the entries that it held, so that the other store loses no others.
async fn delete(
    host: &impl Host,
    side: Side,
    key: &str,
    is_split: bool,
    recorder: &Recorder,
) -> Result<Effect, StoreError> {
    let store = host.store(side);
    let copy = if is_split { peek(host, side.other(), key).await.ok().flatten() } else { None };
    let mut effect = Effect::Deleted;
    for _ in 0..ATTEMPTS {
        let began = time_of(host.now());
        match store.get_latest(key).await {
            Ok(Some(Entry { value, version })) => {
                (recorder.intend)(value.clone());
                if is_membership(&value) {
                    break;
                }
                let now = host.now();
                effect = Effect::Removed { seen: Some(with_leftovers(value, copy.as_ref(), now)), at: time_of(now) };
                match store.replace(key, version, None).await {
                    Ok(true) => return Ok(effect),
                    Ok(false) => {}
                    Err(error) if lacks_atomic_delete(&error) => break,
                    Err(error) => return Err(error),
                }
            }
            Ok(None) => {
                let elsewhere = delete_absent(host, side.other(), key, began).await;
                // In gossip, another node may have just created the key.
                let may_exist = store.name() == StoreKind::Memberlist && Scope::of_key(host.codecs(), key).is_some();
                // A key that was created while the other store was read must be deleted in both stores or in neither.
                let deletes = may_exist || matches!(elsewhere, Effect::Removed { .. });
                if deletes && store.get_latest(key).await?.is_some() {
                    continue;
                }
                if may_exist || has_folder(store, key).await? {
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
    // Like a single store's, this delete succeeds even if the key is unreadable or keeps changing, or if the store
    // has no conditional delete.
    store.delete(key).await.map(|()| effect)
}

/// Returns the effect of deleting a key that only the store `other` may have, at the time `at`.
async fn delete_absent(host: &impl Host, other: Side, key: &str, at: i64) -> Effect {
    if !host.is_mirroring() {
        return Effect::Cas(CasOutcome::Unchanged);
    }
    match peek(host, other, key).await {
        Ok(Some(value)) if !is_membership(&value) => Effect::Removed { seen: Some(value), at },
        Ok(Some(_)) | Err(StoreError::Decode { .. } | StoreError::Panicked { .. }) => Effect::Deleted,
        // A write of the value may still be on its way to both copies that this node has read.
        Ok(None) | Err(_) if Scope::of_key(host.codecs(), key).is_some() => Effect::Removed { seen: None, at },
        Ok(None) | Err(_) => Effect::Cas(CasOutcome::Unchanged),
    }
}

/// The result of an operation. It converts to both the `Store` trait's result type and the migration core's.
enum Effect {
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
    fn for_core(&self) -> OpEffect {
        match self {
            Self::Cas(CasOutcome::Written { delta, .. }) => OpEffect::Written(delta.clone()),
            Self::Cas(CasOutcome::Unchanged) | Self::RemovedAbsent(_) => OpEffect::Unchanged,
            Self::Deleted => OpEffect::Deleted,
            Self::Removed { seen, at } => OpEffect::Removed { seen: seen.clone(), at: *at },
        }
    }

    fn outcome(self) -> CasOutcome {
        match self {
            Self::Cas(outcome) => outcome,
            Self::RemovedAbsent(_) | Self::Deleted | Self::Removed { .. } => CasOutcome::Unchanged,
        }
    }
}

/// Observes the actions of an operation's callback.
struct Recorder {
    clock: Clock,
    intend: Box<dyn Fn(Value) + Send + Sync>,
    /// The delta of the last action, if it only removes absent entries.
    tombstones: Mutex<Option<Value>>,
}

impl Recorder {
    /// Wraps a callback so that the mirror receives its delta before the store can acknowledge the write.
    fn wrap(self: Arc<Self>, f: SharedCas) -> CasFn {
        Box::new(move |current| {
            let action = (f.lock())(current);
            self.record(&action, current);
            action
        })
    }

    /// Like `wrap`, for an asynchronous callback.
    fn wrap_async(self: Arc<Self>, decide: SharedDecide) -> Decide {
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
        let delta = intended_delta(action, current, (self.clock)());
        if !self.note_removal(delta.as_ref(), current)
            && let Some(delta) = delta
        {
            (self.intend)(delta);
        }
    }

    /// Keeps `delta` and returns `true` if it only removes entries that `current` lacks.
    fn note_removal(&self, delta: Option<&Value>, current: Option<&Value>) -> bool {
        let removal = delta.filter(|delta| !is_membership(delta) && delta.removes_only_absent(current, (self.clock)()));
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
#[must_use]
pub fn intended_delta(action: &CasAction, current: Option<&Value>, now: Now) -> Option<Value> {
    match action {
        CasAction::Write(value) => future_timestamps::delta(value, current, now).ok().flatten(),
        CasAction::Join(delta) => match current {
            Some(current) => future_timestamps::merge(current, delta, now).ok()?.change,
            None => Some(delta.clone()),
        },
        CasAction::Keep | CasAction::Abort(_) => None,
    }
}
