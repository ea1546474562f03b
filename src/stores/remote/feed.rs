//! The interface through which a watch task reports its server's responses and failures.

use std::fmt::Display;

use annulus_core::kv::{KeyChange, StoreKind, StoreName};

use super::Pair;
use super::mailbox::Sender;
use super::view::WatchView;
use crate::env::Env;
use crate::stores::target::Target;

/// Converts the responses for one watch into changes, delivers them, and tracks outages.
pub(in crate::stores) struct Feed {
    pub(in crate::stores) env: Env,
    pub(in crate::stores) target: Target,
    pub(in crate::stores) view: WatchView,
    store: StoreName,
    reader: Sender,
    unreachable: bool,
}

impl Feed {
    pub(super) fn new(env: Env, store: StoreName, target: Target, view: WatchView, reader: Sender) -> Self {
        Self { env, target, view, store, reader, unreachable: false }
    }

    /// Returns the store's name for log messages.
    pub(super) fn store(&self) -> &str {
        if self.store == StoreKind::Consul { "Consul" } else { self.store.as_str() }
    }

    /// Records a response, whether or not it contained changes.
    pub(in crate::stores) fn responded(&self) {
        self.reader.record_response(self.env.now());
    }

    /// Records a failed request. The first one marks the last known values as not fresh.
    pub(in crate::stores) fn failed(&mut self, error: &dyn Display) {
        if !std::mem::replace(&mut self.unreachable, true) {
            tracing::warn!(target = &**self.target.name(), %error, "watch cannot reach {}; retrying", self.store());
            self.deliver(self.view.out_of_reach());
        }
    }

    /// Records that the server has reverted to an earlier state, for example after a restore. Call this before passing
    /// the reverted data to `snapshot`.
    pub(in crate::stores) fn restored(&mut self) {
        tracing::warn!(
            target = &**self.target.name(),
            "{} was restored or replaced; merging with the last known values",
            self.store()
        );
        self.view.index_went_back(self.env.now());
    }

    /// Applies a response that contains all keys of the target. The caller must have ruled out a lagging server.
    pub(in crate::stores) fn snapshot(&mut self, pairs: Vec<Pair>) {
        // A restore need not lower the index of the whole store.
        if pairs.iter().any(|pair| pair.version < self.view.index_of(&pair.key)) {
            self.restored();
        }
        self.responded();
        let was_unreachable = std::mem::take(&mut self.unreachable);
        if was_unreachable {
            tracing::info!(target = &**self.target.name(), "watch reconnected to {}", self.store());
        }
        let changes = self.view.found(pairs, was_unreachable, self.env.now());
        self.deliver(changes);
    }

    /// Applies a write to one key, or a deletion if `pair` is `None`.
    #[cfg(feature = "etcd")]
    pub(in crate::stores) fn changed(&mut self, key: &str, pair: Option<Pair>) {
        let change = self.view.changed(key, pair, self.env.now());
        self.deliver(change);
    }

    fn deliver(&self, changes: impl IntoIterator<Item = KeyChange>) {
        changes.into_iter().for_each(|change| self.reader.send(change));
        self.reader.retains(self.view.retained());
    }
}
