//! Decides when this node leaves its share of the shards to healthier peers: after a crash, during its first catch-up, and while
//! its loads fail.
//!
//! A node on *standby* publishes weight 0, so nodes of all versions still compute the same placement. It does so only
//! while a healthier peer accepts shards.

use std::time::Duration;

use super::handoff::{Phase, RESTART_DELAY, Slot};
use super::{ShardMachine, Stage};

/// How much longer than the lease the failover after one crash may take.
const FAILOVER_MARGIN: Duration = Duration::from_secs(3);

/// The number of failed loads of a shard after which the node suspects itself.
const LOAD_ATTEMPTS: u32 = 3;
const LONGEST_LOAD_DELAY: Duration = Duration::from_secs(30);

/// The first and the longest standby after failed loads. Each is twice as long as the one before.
const FIRST_STANDBY: Duration = Duration::from_secs(30);
const LONGEST_STANDBY: Duration = Duration::from_secs(240);

/// How long a node counts as failing after its last failed load or standby.
const FAILURE_MEMORY: Duration = Duration::from_secs(60);

/// The evidence against this node.
#[derive(Debug, Default)]
pub(super) struct Standby {
    /// If the previous process crashed, the time until which this one has to prove itself.
    recovering_until: Option<Duration>,
    /// Whether this node has had all values at some time since it became active.
    has_caught_up: bool,
    /// When a load last succeeded.
    loaded_at: Option<Duration>,
    /// Since when a peer has been accepting shards without failing to load them.
    better_peer_since: Option<Duration>,
    /// Set if no load has succeeded since a failing shard was first tried.
    failing: Option<Failing>,
}

#[derive(Debug, Default)]
struct Failing {
    error: String,
    at: Duration,
    standbys: u32,
    standby_until: Duration,
}

/// The consecutive failed loads of one shard on this node.
#[derive(Debug)]
pub(super) struct FailedLoads {
    count: u32,
    /// When the first of them began.
    since: Duration,
    error: String,
}

/// Returns `first` doubled `times` times, but at most `longest`.
pub(super) fn doubled(first: Duration, times: u32, longest: Duration) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(times)).min(longest)
}

impl ShardMachine {
    pub(super) fn on_serving(&mut self, now: Duration, shard: u32) {
        if let Some(Slot { run: Some(run), failed, fallback, .. }) = self.slots.get_mut(shard as usize) {
            run.serving_since = Some(now);
            *failed = None;
            *fallback = None;
            self.standby.loaded_at = Some(now);
            self.standby.failing = None;
        }
    }

    pub(super) fn on_failed(&mut self, now: Duration, shard: u32, error: String) {
        let Some(Slot { run: Some(run), failed, restart_at, .. }) = self.slots.get_mut(shard as usize) else { return };
        if run.serving_since.is_some() || run.phase != Phase::Running {
            return;
        }
        let (count, since) = failed.as_ref().map_or((0, run.began), |failed| (failed.count, failed.since));
        *restart_at = now + doubled(RESTART_DELAY, count, LONGEST_LOAD_DELAY);
        if self.standby.loaded_at < Some(since) {
            let failing = self.standby.failing.get_or_insert_default();
            failing.error = error.clone();
            failing.at = now;
        }
        *failed = Some(Box::new(FailedLoads { count: count.saturating_add(1), since, error }));
    }

    pub(super) fn update_standby(&mut self, now: Duration) {
        self.standby.has_caught_up |= self.stage == Stage::Active && !self.participants.ring.catching_up;
        if self.standby.recovering_until.is_none() && self.follows_crash() {
            let time = self.config.lease.map_or(self.config.agreement_timeout(), |lease| lease + FAILOVER_MARGIN);
            self.standby.recovering_until = Some(self.began + time);
        }
        self.standby.failing.take_if(|failing| now >= failing.at.max(failing.standby_until) + FAILURE_MEMORY);
        let has_better_peer = self.participants.accepting().any(|one| !one.claim.notes.failing);
        self.standby.better_peer_since = has_better_peer.then(|| self.standby.better_peer_since.unwrap_or(now));
        let is_to_blame = self.is_failing() && self.is_to_blame();
        let Some(failing) = &mut self.standby.failing else { return };
        // Only failures beside a better peer count. Otherwise the first node to recover from a shared outage would get
        // every shard.
        match self.standby.better_peer_since {
            None => {
                failing.standbys = 0;
                failing.standby_until = failing.standby_until.min(now);
            }
            Some(since) if is_to_blame && failing.at > since.max(failing.standby_until) => {
                failing.standby_until = now + doubled(FIRST_STANDBY, failing.standbys, LONGEST_STANDBY);
                failing.standbys = failing.standbys.saturating_add(1);
            }
            Some(_) => {}
        }
    }

    /// Returns `true` if the previous process of this instance crashed in a way that can keep shards from running.
    /// Without leases, a new process takes its shards back within a second, so only a crash before then counts.
    fn follows_crash(&self) -> bool {
        let claim = self.participants.members.get(&self.config.own.id).map(|member| &member.claim);
        let crashed = claim.filter(|claim| claim.incarnation != self.config.incarnation && !claim.left);
        match &self.leases {
            Some(leases) => crashed.is_some() || leases.found_predecessor,
            None => crashed.is_some_and(|claim| claim.view.is_none()),
        }
    }

    /// Returns `true` if the failed loads are more likely the fault of this node than of the shards or of a shared
    /// database. Standby also stops the node's working shards, so it needs more evidence if there are any.
    fn is_to_blame(&self) -> bool {
        let is_hopeless =
            |failed: &&FailedLoads| failed.count >= LOAD_ATTEMPTS && self.standby.loaded_at < Some(failed.since);
        let hopeless = self.slots.iter().filter_map(|slot| slot.failed.as_deref()).filter(is_hopeless).count();
        let others = || self.slots.iter().filter(|slot| slot.failed.is_none()).filter_map(|slot| slot.run.as_ref());
        if others().next().is_none() {
            return hopeless > 0;
        }
        hopeless > 1
            && others().all(|run| run.serving_since.is_some())
            && !self.participants.live().any(|member| member.claim.notes.failing)
    }

    pub(super) fn is_recovering(&self) -> bool {
        self.counters.started == 0 && self.standby.recovering_until.is_some_and(|until| self.now < until)
    }

    pub(super) const fn is_failing(&self) -> bool {
        self.standby.failing.is_some()
    }

    fn is_resting(&self) -> bool {
        self.standby.failing.as_ref().is_some_and(|failing| self.now < failing.standby_until)
    }

    pub(super) const fn is_catching_up(&self) -> bool {
        self.participants.ring.catching_up && !self.standby.has_caught_up
    }

    /// A peer that gives way to this node must not count here, or both would keep changing their weights.
    pub(super) fn is_on_standby(&self) -> bool {
        let peers = || self.participants.accepting().filter(|one| !one.claim.notes.failing);
        // Nodes that recover together do not count for each other, or the first to recover would get every shard.
        let has_steady_peer = || peers().any(|one| !one.restarted && !one.claim.notes.catching_up);
        let has_ready_peer = || peers().any(|one| one.claim.notes.caught_up && !one.claim.notes.port.blocked);
        self.is_resting() || (self.is_catching_up() && has_ready_peer()) || (self.is_recovering() && has_steady_peer())
    }

    /// Describes repeated failures to load.
    pub(super) fn load_problem(&self) -> Option<String> {
        if let Some(Failing { error, .. }) = self.standby.failing.as_ref().filter(|failing| failing.standbys > 0) {
            return Some(format!(
                "no shard loads on this node. It leaves its shards to instances that can load them, and tries again \
                 later. The last shard {error}"
            ));
        }
        self.slots.iter().enumerate().find_map(|(shard, slot)| {
            let failed = slot.failed.as_ref().filter(|failed| failed.count >= LOAD_ATTEMPTS)?;
            Some(format!("shard {shard} does not start, and is tried again at growing intervals. It {}", failed.error))
        })
    }
}
