//! Readiness of an instance to receive work.

use std::time::Instant;

use super::{Foreign, Lifecycle, Output};
use crate::clock::Now;
use crate::ring::desc::{Instance, InstanceState};

impl Lifecycle {
    /// Returns `true` if the instance is ready. For `min_ready_duration`, it must have been ACTIVE, owned at least one
    /// token, had a recent heartbeat and been visible in this node's view of the ring. An earlier process with its id
    /// must have stopped writing. The instance then stays ready until it leaves the ring or yields its entry.
    #[must_use]
    pub fn is_ready(&self, now: Now) -> bool {
        self.not_ready_reason(now).is_none()
    }

    /// Returns a human-readable reason why the instance is not ready, or `None` if it is.
    #[must_use]
    pub fn not_ready_reason(&self, now: Now) -> Option<String> {
        if self.is_leaving() {
            return Some(format!("instance {} is leaving the ring", self.id));
        }
        if let Some(reason) = self.standby_reason() {
            return Some(reason);
        }
        if self.life.ready {
            return None;
        }
        if let Some(reason) = self.readiness_blocker(now.mono) {
            return Some(reason);
        }
        if let Some((addr, _)) = self.life.predecessor.as_ref().filter(|(_, until)| now.mono < *until) {
            return Some(format!("instance {} was recently written from {addr}, which may still be running", self.id));
        }
        let held =
            self.life.ready_since.map_or_else(Default::default, |since| now.mono.saturating_duration_since(since));
        (held < self.config.min_ready_duration).then(|| {
            let wait = humantime::format_duration(self.config.min_ready_duration);
            format!("instance {} is ACTIVE, but not yet for {wait} (min_ready_duration)", self.id)
        })
    }

    /// Tracks how long the readiness conditions have held.
    pub(super) fn watch_readiness(&mut self, now: Now) {
        if self.life.ready {
            return;
        }
        if self.readiness_blocker(now.mono).is_some() {
            self.life.ready_since = None;
            return;
        }
        self.life.ready_since.get_or_insert(now.mono);
        if self.ready_deadline().is_some_and(|at| now.mono >= at) {
            self.life.ready = true;
            self.outputs.push_back(Output::Ready);
        }
    }

    /// Returns when the instance becomes ready if the conditions continue to hold.
    pub(super) fn ready_deadline(&self) -> Option<Instant> {
        let since = self.life.ready_since.filter(|_| !self.life.ready)?;
        let at = since + self.config.min_ready_duration;
        Some(self.life.predecessor.as_ref().map_or(at, |(_, until)| at.max(*until)))
    }

    /// Delays readiness until the process that wrote `foreign` would have written again. Until then, a restart after a
    /// crash cannot be told from a second process with the same id.
    pub(super) fn wait_for_predecessor(&mut self, now: Now, foreign: &Foreign) {
        self.life.predecessor = Some((foreign.addr.clone(), now.mono + self.config.rival_silence()));
    }

    fn readiness_blocker(&self, now: Instant) -> Option<String> {
        let own = &self.life.own;
        if own.state != InstanceState::Active {
            return Some(format!("instance {} is {}", self.id, own.state));
        }
        if own.tokens.is_empty() {
            return self.lost_tokens_reason().or_else(|| Some(format!("instance {} owns no tokens", self.id)));
        }
        match self.life.confirmed {
            None => Some(format!("instance {} is not in the ring yet", self.id)),
            Some(at) if now.saturating_duration_since(at) > self.config.heartbeat_timeout => {
                Some(format!("instance {} could not write a heartbeat in time", self.id))
            }
            Some(_) => self.invisibility_reason(),
        }
    }

    /// Returns the reason why the written entry does not appear in lookups, if any.
    fn invisibility_reason(&self) -> Option<String> {
        let id = &self.id;
        let seen = self.life.seen.as_ref().and_then(|desc| desc.instances.get(id));
        let shown = |seen: &Instance| {
            seen.state == InstanceState::Active && seen.addr == self.life.own.addr && !seen.tokens.is_empty()
        };
        if !seen.is_some_and(shown) {
            return Some(format!("instance {id} is registered, but this node's view of the ring does not show it yet"));
        }
        self.lost_tokens_reason()
    }

    fn lost_tokens_reason(&self) -> Option<String> {
        let id = &self.id;
        let others = self.tokens_lost_to().join(", ");
        (!others.is_empty()).then(|| format!("instance {id} owns nothing: all of its tokens are owned by {others}"))
    }

    /// If this instance owns none of its tokens, returns some of the instances that own them. Otherwise empty.
    #[must_use]
    pub fn tokens_lost_to(&self) -> &[std::sync::Arc<str>] {
        &self.life.tokens_lost_to
    }
}
