//! The published state of catching up. Store operations, readiness and the leave wait on it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use annulus_core::kv::codec::Scope;
use annulus_core::kv::gossip::durability::Holder;
use annulus_core::kv::gossip::transfer::{Saving, ScopeStatus};
use annulus_core::kv::{Codecs, StoreError, StoreKind, StoreName};

use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::task::watch;

/// The value of `CatchUp::complete_at` while a scope is catching up.
const INCOMPLETE: u64 = u64::MAX;

/// The keys that an operation reads or writes.
#[derive(Clone, Copy)]
pub(crate) enum Keys<'a> {
    One(&'a str),
    Prefix(&'a str),
}

impl Keys<'_> {
    /// Returns the scopes that these keys belong to.
    pub(crate) fn scopes(self, codecs: &Codecs) -> Vec<Scope> {
        match self {
            Self::One(key) => Vec::from_iter(Scope::of_key(codecs, key)),
            Self::Prefix(prefix) => Scope::of_prefix(codecs, prefix),
        }
    }
}

#[derive(Default)]
struct Published {
    scopes: BTreeMap<Scope, ScopeStatus>,
    /// The count of registrations that `scopes` covers.
    registered: u64,
    /// Whether the gossip actor has ended.
    closed: bool,
}

/// See the [module](self).
pub(crate) struct CatchUp {
    codecs: Arc<Codecs>,
    published: watch::Sender<Published>,
    /// The count of registrations at which all scopes had caught up. It spares most operations the lock.
    complete_at: AtomicU64,
}

impl CatchUp {
    pub(super) fn new(codecs: Arc<Codecs>) -> Self {
        Self { codecs, published: watch::Sender::default(), complete_at: AtomicU64::new(INCOMPLETE) }
    }

    /// Publishes the state and updates the problems. The keys that have arrived must be published first.
    pub(super) fn publish(&self, events: &EventHub, registered: u64, scopes: BTreeMap<Scope, ScopeStatus>) {
        self.report(events, &scopes, ProblemCode::CatchUpStalled, |status| &status.stalled);
        self.report(events, &scopes, ProblemCode::CatchUpIncomplete, |status| &status.incomplete);

        let is_complete = scopes.values().all(|status| status.progress.is_none());
        self.complete_at.store(if is_complete { registered } else { INCOMPLETE }, Ordering::Release);
        self.published.send_replace(Published { scopes, registered, closed: false });
    }

    fn report(&self, events: &EventHub, scopes: &BTreeMap<Scope, ScopeStatus>, code: ProblemCode, text: Field) {
        for (scope, earlier) in &self.published.borrow().scopes {
            if text(earlier).is_some() && scopes.get(scope).is_none_or(|status| text(status).is_none()) {
                events.clear(code, &scope.name);
            }
        }
        for (scope, status) in scopes {
            if let Some(text) = text(status) {
                events.raise(code, &scope.name, Severity::Warning, text);
            }
        }
    }

    /// Ends all waits.
    pub(super) fn close(&self) {
        self.published.send_modify(|published| published.closed = true);
    }

    /// Returns `true` if an operation on these keys need not wait.
    pub(crate) fn has(&self, keys: Keys<'_>) -> bool {
        self.complete_at.load(Ordering::Acquire) == self.codecs.registered()
            || matches!(self.outcome(&self.published.borrow(), keys), Some(Ok(())))
    }

    /// Returns `true` if the key's scope has been catching up for more than a moment.
    pub(crate) fn is_far_behind(&self, key: &str) -> bool {
        let published = self.published.borrow();
        let scope = Scope::of_key(&self.codecs, key);
        scope.and_then(|scope| published.scopes.get(&scope)).is_some_and(|status| status.is_far_behind)
    }

    /// Returns whether changes of these keys would reach a disk.
    pub(crate) fn saving(&self, keys: Keys<'_>) -> Saving {
        self.saving_in(&self.published.borrow(), keys)
    }

    /// Like [`CatchUp::saving`], once that is known.
    pub(super) async fn await_saving(&self, keys: Keys<'_>) -> Saving {
        let known = |published: &Published| {
            Some(self.saving_in(published, keys)).filter(|saving| *saving != Saving::Unknown || published.closed)
        };
        self.until(known).await
    }

    fn saving_in(&self, published: &Published, keys: Keys<'_>) -> Saving {
        let of_scope = |scope: &Scope| published.scopes.get(scope).map_or(Saving::Unknown, |status| status.saving);
        keys.scopes(&self.codecs).iter().map(of_scope).max().unwrap_or_default()
    }

    /// Returns the members of the roster of a key's scope, if it counts disks.
    pub(crate) fn holders(&self, key: &str) -> Vec<Holder> {
        let published = self.published.borrow();
        let status = Scope::of_key(&self.codecs, key).and_then(|scope| published.scopes.get(&scope));
        status.map(|status| status.holders.clone()).unwrap_or_default()
    }

    /// Returns `true` if a type was registered that the gossip actor has not seen yet.
    pub(crate) fn is_outdated(&self) -> bool {
        self.published.borrow().registered != self.codecs.registered()
    }

    /// Waits until the keys have caught up. Fails if catching up stalls or the node ends.
    pub(super) async fn wait(&self, keys: Keys<'_>) -> Result<(), StoreError> {
        self.until(|published| self.outcome(published, keys)).await
    }

    /// Like [`CatchUp::wait`], but keeps waiting during a stall.
    pub(super) async fn wait_through_stalls(&self, keys: Keys<'_>) -> Result<(), StoreError> {
        self.until(|published| self.outcome(published, keys).filter(|outcome| outcome.is_ok() || published.closed))
            .await
    }

    /// Returns the reason if keys under `prefix` may still be missing after a wait of at most `limit`.
    #[cfg(feature = "http")]
    pub(crate) async fn check_complete(&self, prefix: &str, limit: std::time::Duration) -> Result<(), String> {
        _ = tokio::time::timeout(limit, self.wait(Keys::Prefix(prefix))).await;

        let published = self.published.borrow();
        let reason = Scope::of_prefix(&self.codecs, prefix).iter().find_map(|scope| {
            let status = published.scopes.get(scope)?.clone();
            let waiting = |progress| format!("this node is catching up on {progress}. Wait with `annulus kv catch-up`");
            status.stalled.or(status.progress.map(waiting)).or(status.incomplete)
        });
        reason.map_or(Ok(()), Err)
    }

    /// Waits until no scope delays the leave.
    pub(crate) async fn offloaded(&self) {
        let is_over = |published: &Published| published.scopes.values().all(|status| status.delays_leave.is_none());
        self.until(|published| is_over(published).then_some(())).await;
    }

    /// Returns the state of every scope.
    pub(crate) fn scopes(&self) -> Vec<ScopeStatus> {
        self.published.borrow().scopes.values().cloned().collect()
    }

    /// Returns a test for the keys whose broadcasts a leaving node need not send.
    pub(crate) fn shared_keys(&self) -> impl Fn(&str) -> bool + Send + use<> {
        let mut scopes = self.published.borrow().scopes.clone();
        scopes.retain(|_, status| status.is_shared);
        let codecs = self.codecs.clone();
        move |key| Scope::of_key(&codecs, key).is_some_and(|scope| scopes.contains_key(&scope))
    }

    /// Returns the scopes that are being served.
    pub(crate) fn caught_up(&self) -> Vec<Scope> {
        let published = self.published.borrow();
        let served = published.scopes.iter().filter(|(_, status)| status.progress.is_none());
        served.map(|(scope, _)| scope.clone()).collect()
    }

    async fn until<T>(&self, check: impl Fn(&Published) -> Option<T>) -> T {
        let mut published = self.published.subscribe();
        loop {
            let outcome = check(&published.borrow_and_update());
            if let Some(outcome) = outcome {
                return outcome;
            }
            // This cannot fail, because `self` holds the sender.
            let _ = published.changed().await;
        }
    }

    /// Returns how a wait for these keys ends, or `None` if it continues.
    fn outcome(&self, published: &Published, keys: Keys<'_>) -> Option<Result<(), StoreError>> {
        let scopes = keys.scopes(&self.codecs);
        let mut statuses = scopes.iter().map(|scope| published.scopes.get(scope));
        if statuses.clone().all(|status| status.is_some_and(|status| status.progress.is_none())) {
            return Some(Ok(()));
        }
        if published.closed {
            return Some(Err(StoreError::Closed(StoreName::MEMBERLIST)));
        }
        let reason = statuses.find_map(|status| status?.stalled.as_ref())?;
        Some(Err(StoreError::unavailable(StoreKind::Memberlist, reason)))
    }
}

/// Selects one of the texts of a status.
type Field = fn(&ScopeStatus) -> &Option<String>;
