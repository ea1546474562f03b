//! Describes the state of a scope for readiness, problems and errors.

use std::time::Duration;

use super::replica::{Expected, Replica, Saving, View};
use crate::kv::gossip::durability::report::Standing;
use crate::kv::gossip::durability::roster::{Holder, Roster};
use crate::plural::count;

/// How long catching up may make no progress before operations fail instead of waiting.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The time in which a small store catches up.
const BRIEF_WAIT: Duration = Duration::from_secs(1);

/// The state of this node's copy of a scope. The default is a copy that has caught up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScopeStatus {
    /// The progress, while operations on the scope are held back.
    pub progress: Option<String>,
    /// Whether the node is not ready because of this scope.
    pub blocks_readiness: bool,
    /// Whether catching up has already taken so long that background work should not wait for it.
    pub is_far_behind: bool,
    /// The cause and the remedy, if catching up makes no progress.
    pub stalled: Option<String>,
    /// The reason why a copy that is being served may lack keys.
    pub incomplete: Option<String>,
    /// What is at risk if the node leaves now.
    pub delays_leave: Option<String>,
    /// Whether the node is leaving, and the members that transfer pages need none of its broadcasts of the scope.
    pub is_shared: bool,
    /// Whether a change would reach a disk.
    pub saving: Saving,
    /// The members of the roster, if it counts disks.
    pub holders: Vec<Holder>,
}

impl Replica {
    pub(super) fn status(&self, view: View<'_>) -> ScopeStatus {
        let holders = self.local.roster().map(Roster::holders).unwrap_or_default();
        let disks = ScopeStatus { saving: self.saving(view), holders, ..ScopeStatus::default() };
        if self.local.standing != Standing::CatchingUp {
            let delays_leave = self.is_offloading.then(|| self.leave_risk());
            let incomplete = self.incompleteness(view);
            return ScopeStatus { incomplete, delays_leave, is_shared: self.is_shared, ..disks };
        }
        let is_stalled = self.too_large.is_some()
            || self.local.saved.is_stuck()
            || view.now.mono >= self.progress_at + STALL_TIMEOUT;
        ScopeStatus {
            progress: Some(format!("{:?}: {}", self.local.scope.name, self.progress())),
            blocks_readiness: self.is_initial
                || self.local.saved.is_pending()
                || self.local.saved.has_loaded
                || self.unloaded_peer().is_some()
                || is_stalled
                || self.expected.is_some(),
            is_far_behind: is_stalled || view.now.mono >= self.local.created + BRIEF_WAIT,
            stalled: is_stalled.then(|| self.stall(view)),
            ..disks
        }
    }

    fn progress(&self) -> String {
        if let Some(pass) = &self.pass {
            let total = pass.summary.keys.max(pass.position.keys);
            return format!("{} of {} from {}", pass.position.keys, count(total, "key"), pass.peer);
        }
        if let Some(progress) = self.local.saved.progress() {
            return progress;
        }
        if let Some(peer) = self.unloaded_peer() {
            return format!("waiting for {peer} to load its disk");
        }
        match &self.expected {
            Some(expected) => format!("interrupted at {} of {}", self.resume.keys, count(expected.keys, "key")),
            None => "looking for a member that has the keys".to_owned(),
        }
    }

    fn stall(&self, view: View<'_>) -> String {
        let config = &view.store.config;
        let cause = if let Some(peer) = &self.too_large {
            format!(
                "the keys of {peer} exceed this node's memberlist.max_keys ({}) or memberlist.max_bytes ({} bytes). \
                 Raise the limits and restart this node",
                config.max_keys, config.max_bytes
            )
        } else if let Some(cause) = self.local.saved.stall(view.now) {
            cause
        } else if let Some(peer) = self.unloaded_peer() {
            format!("{peer} has not loaded its disk. See the problems of that member")
        } else if let Some((peer, failure)) = view.failures.oldest() {
            format!("requests to {peer} fail: {}. Allow TCP connections to its gossip port", failure.error)
        } else {
            "no member has responded. Allow TCP connections to the members' gossip ports".to_owned()
        };
        format!(
            "this node cannot catch up on the keys under {:?}, because {cause}. To go on without the missing keys, \
             run `annulus kv catch-up --skip`",
            self.local.scope.name
        )
    }

    fn incompleteness(&self, view: View<'_>) -> Option<String> {
        let cause = if let Some(Expected { peer, keys, .. }) = &self.expected {
            let keys = count(*keys, "key");
            format!("{peer} had {keys}, but it stopped before all had arrived, or this node cannot decode some")
        } else {
            let peer = self.unreachable.as_ref()?;
            format!("no reachable member had caught up, and requests to {peer} fail: {}", view.failures.of(peer)?.error)
        };
        Some(format!(
            "keys under {:?} may be missing on this node: {cause}. To accept the keys as they are, run \
             `annulus kv catch-up --skip`",
            self.local.scope.name
        ))
    }

    fn leave_risk(&self) -> String {
        let cause = match self.awaited() {
            Some(peer) => format!("{peer} had not received all of them"),
            None => "no member confirmed that it has all of them".to_owned(),
        };
        format!("keys under {:?} may be lost, because {cause}", self.local.scope.name)
    }
}
