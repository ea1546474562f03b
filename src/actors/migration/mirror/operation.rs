//! Runs a caller's write operation on one store.

use actix::Recipient;
use annulus_core::clock::Now;
use annulus_core::kv::{CasAction, CasFn, CasOutcome, Decide, Store, StoreError, Value};
use annulus_core::migration::{OpEffect, OpId};
use annulus_core::ring::merge::future_timestamps;

use crate::actors::protocol::{SharedCas, SharedDecide, UserWrite, WriteIntent};
use crate::env::Env;

/// Runs an operation. The intended delta is sent to `intents` before the store can acknowledge the write.
pub(super) async fn run(
    (id, request): (OpId, UserWrite),
    store: &dyn Store,
    key: &str,
    env: Env,
    intents: Recipient<WriteIntent>,
) -> Result<Effect, StoreError> {
    match request {
        UserWrite::Cas(f) => store.cas(key, record_intents(id, f, env, intents)).await.map(Effect::Cas),
        UserWrite::Decide(decide) => {
            store.cas_with(key, record_decided(id, decide, env, intents)).await.map(Effect::Cas)
        }
        UserWrite::Join(delta) => store.join(key, delta).await.map(Effect::Cas),
        // This store cannot hold such a key, so there is nothing to delete. The other store may still have it.
        UserWrite::Delete if store.refuses_key(key).is_some() => Ok(Effect::Deleted),
        UserWrite::Delete => store.delete(key).await.map(|()| Effect::Deleted),
    }
}

/// The result of an operation. It converts to both the `Store` trait's result type and the migration core's.
pub(super) enum Effect {
    Cas(CasOutcome),
    Deleted,
}

impl Effect {
    pub(super) fn for_core(&self) -> OpEffect {
        match self {
            Self::Cas(CasOutcome::Written { delta, .. }) => OpEffect::Written(delta.clone()),
            Self::Cas(CasOutcome::Unchanged) => OpEffect::Unchanged,
            Self::Deleted => OpEffect::Deleted,
        }
    }

    pub(super) fn outcome(self) -> CasOutcome {
        match self {
            Self::Cas(outcome) => outcome,
            Self::Deleted => CasOutcome::Unchanged,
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
        let (env, intents) = (env.clone(), intents.clone());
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
        CasAction::Write(value) => future_timestamps::delta(value, current, now).ok().flatten(),
        CasAction::Join(delta) => match current {
            Some(current) => future_timestamps::join(current, delta, now).ok()?.change,
            None => Some(delta.clone()),
        },
        CasAction::Keep | CasAction::Abort(_) => None,
    }
}
