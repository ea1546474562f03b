//! Joins the cluster at startup, then keeps resolving the seed names.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::Recipient;
use annulus_core::backoff::Backoff;
use annulus_core::swim::JOIN_GRACE;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};
use tracing::Instrument as _;

use super::seed_tracker::JoinPhase;
use super::seeds::{Progress, Seeds};
use super::shared::{JoinState, MembershipShared};
use crate::actors::protocol::{JoinOutcome, JoinSeeds, SetSeeds};
use crate::actors::supervision::ask::ask_once;

/// Number of quick join attempts before writes are allowed. Several are needed so that instances that start together
/// find each other before they register. Slower attempts follow, and seeds are retried in the background indefinitely.
const QUICK_ATTEMPTS: u32 = 4;
const QUICK_RETRY: Duration = Duration::from_millis(250);

/// Maximum attempts to join the required minimum number of seeds, if one is configured. The node then aborts. The
/// attempts take roughly ten seconds, because DNS and the first pods need time.
const FAST_ATTEMPTS: u32 = 10;
const FAST_RETRY: Duration = Duration::from_secs(2);

/// How long resolved addresses wait for slower DNS lookups, so that one join usually covers all seeds.
const BATCH_DELAY: Duration = Duration::from_millis(250);

/// Interval between resolutions of the seed names if periodic rejoining is off.
const DEFAULT_RESOLVE_INTERVAL: Duration = Duration::from_secs(30);

/// Joins the cluster and keeps the membership actor's seed addresses current.
pub(crate) struct Joiner {
    shared: Arc<MembershipShared>,
    join: Recipient<JoinSeeds>,
    set_seeds: Recipient<SetSeeds>,
    seeds: Seeds,
}

/// The result of a join attempt.
#[derive(Default)]
struct Attempt {
    /// Number of seeds that responded.
    joined: u32,
    /// Whether this node is itself a seed.
    is_seed: bool,
    /// Errors for the other seeds.
    problems: Vec<String>,
}

impl Attempt {
    /// Adds the outcome of one join, which is `None` if the membership actor did not respond.
    fn add(&mut self, outcome: Option<JoinOutcome>) {
        match outcome {
            Some(JoinOutcome { joined, errors }) => {
                self.joined = self.joined.saturating_add(u32::try_from(joined).unwrap_or(u32::MAX));
                self.problems.extend(errors);
            }
            None => self.problems.push("the membership actor restarted during the join".to_owned()),
        }
    }

    /// Returns `true` if all seed names resolved and this node is the only seed.
    fn is_alone(&self) -> bool {
        self.joined == 0 && self.problems.is_empty()
    }

    /// Returns whether at least `min_seeds` seeds were joined. If this node is itself a seed, it counts as one, as in
    /// dskit. The exception is when all other seeds failed: the result is then `false`, because counting this node
    /// would hide the failure that the minimum is meant to detect.
    fn reaches(&self, min_seeds: u32) -> bool {
        (self.joined > 0 || self.problems.is_empty()) && self.joined + u32::from(self.is_seed) >= min_seeds
    }
}

impl Joiner {
    pub(crate) fn new(
        shared: Arc<MembershipShared>,
        join: Recipient<JoinSeeds>,
        set_seeds: Recipient<SetSeeds>,
    ) -> Self {
        let seeds = Seeds::new(shared.join_members.clone(), shared.dns_server);
        Self { shared, join, set_seeds, seeds }
    }

    /// Joins, then resolves the seed names periodically, because their addresses can change.
    pub(crate) async fn follow_seeds(mut self) {
        let later = self.shared.rejoin_members.clone();
        if self.shared.join_members.is_empty() {
            self.shared.joined.send_replace(JoinState::Done);
            if later.is_empty() {
                return self.set_has_no_seed(true);
            }
            self.set_phase(JoinPhase::Over);
        } else if self.shared.seed_tracker.phase() != JoinPhase::Over {
            self.first_join().instrument(tracing::info_span!("join")).await;
        }
        if !later.is_empty() {
            self.seeds = Seeds::new(later, self.shared.dns_server);
        }
        let regular = match self.shared.join.resolve_every {
            // Even without periodic rejoining, an isolated node looks for peers.
            Duration::ZERO => DEFAULT_RESOLVE_INTERVAL,
            regular => regular.max(Duration::from_secs(1)),
        };
        let mut backoff = Backoff::new(QUICK_RETRY, regular);
        loop {
            let mut lookups = self.seeds.lookups();
            while let Some(progress) = lookups.next().await {
                self.record(progress);
            }
            self.publish_seeds(true).await;
            let pause = if self.seeds.errors().is_empty() {
                backoff.reset();
                regular
            } else {
                backoff.next_delay()
            };
            tokio::time::sleep(pause).await;
            if self.shared.join_members.is_empty() {
                // Rejoining has tried its seeds by now. The core disregards this once the node has had a peer.
                self.set_has_no_seed(true);
            }
        }
    }

    /// Tries to join, quickly at first and then with backoff, until a member responds or the attempts run out.
    async fn first_join(&mut self) {
        let policy = self.shared.join;
        let mut backoff = policy.backoff;
        let mut fast_backoff = Backoff::new(QUICK_RETRY, FAST_RETRY);
        for attempt in 1_u32.. {
            let tried = self.try_join().await;
            // A name may resolve, or gain addresses, during the quick attempts.
            let has_all_seeds = self.seeds.errors().is_empty() && !(tried.is_alone() && self.seeds.may_change());
            self.set_has_no_seed(tried.joined == 0 && (has_all_seeds || attempt >= QUICK_ATTEMPTS));
            if let Some(min_seeds) = policy.fast.filter(|min_seeds| !tried.reaches(*min_seeds)) {
                if attempt == FAST_ATTEMPTS {
                    return self.abort(format!(
                        "joined only {} of the {min_seeds} seeds required at startup \
                         (memberlist.abort_if_cluster_fast_join_fails): {}",
                        tried.joined,
                        tried.problems.join("; ")
                    ));
                }
                tokio::time::sleep(fast_backoff.next_delay()).await;
                continue;
            }
            // Nodes that start at the same time as this one may not be in DNS yet.
            let others_may_come = tried.is_alone() && self.seeds.may_change() && attempt < QUICK_ATTEMPTS;
            if (tried.joined > 0 || tried.is_alone()) && !others_may_come {
                if tried.is_alone() {
                    tracing::info!("this node is the only seed; starting a new cluster");
                }
                self.set_phase(JoinPhase::Over);
                self.shared.joined.send_replace(JoinState::Done);
                return;
            }
            let problems = tried.problems.join("; ");
            let slow_attempts = attempt.saturating_sub(QUICK_ATTEMPTS);
            if slow_attempts > 0 && slow_attempts >= policy.max_retries && policy.max_retries > 0 {
                if policy.abort {
                    return self.abort(format!("could not join any seed: {problems}"));
                }
                tracing::warn!(%problems, "could not join any seed; retrying in the background");
                self.set_phase(JoinPhase::Over);
                return;
            }
            if attempt == QUICK_ATTEMPTS {
                self.set_phase(JoinPhase::Retrying);
            }
            if attempt == QUICK_ATTEMPTS && !policy.abort {
                tracing::warn!(%problems, "could not join any seed yet; running as a one-node cluster and retrying");
                self.shared.joined.send_replace(JoinState::Done);
            }
            if attempt < QUICK_ATTEMPTS {
                tokio::time::sleep(QUICK_RETRY).await;
            } else {
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }

    fn set_has_no_seed(&self, has_no_seed: bool) {
        self.shared.has_no_seed.store(has_no_seed, Ordering::Relaxed);
    }

    /// Ends the node.
    fn abort(&self, reason: String) {
        self.shared.joined.send_replace(JoinState::Aborted(reason));
        self.set_phase(JoinPhase::Over);
    }

    /// Sets the join phase and updates the problems, because readiness may depend on the phase.
    fn set_phase(&self, phase: JoinPhase) {
        self.shared.seed_tracker.set_phase(phase);
        self.shared.report_seeds();
    }

    /// Makes one join attempt. Addresses are contacted as their names resolve. Once enough seeds have responded, the
    /// remaining lookups and contacts get [`JOIN_GRACE`] to finish.
    async fn try_join(&mut self) -> Attempt {
        let min_seeds = self.shared.join.fast.unwrap_or(1);
        let mut lookups = self.seeds.lookups();
        let mut joins = FuturesUnordered::new();
        let mut attempt = Attempt::default();
        let mut seen = BTreeSet::new();
        let mut batch = Vec::<SocketAddr>::new();
        let mut resolving = true;
        let mut batch_due = None;
        let mut end = None;
        while resolving || !joins.is_empty() {
            let mut send_batch = false;
            tokio::select! {
                biased;
                progress = lookups.next(), if resolving => match progress {
                    Some(progress) => {
                        batch.extend(self.record(progress).into_iter().filter(|address| seen.insert(*address)));
                        if !batch.is_empty() && batch_due.is_none() {
                            batch_due = Some(Instant::now() + BATCH_DELAY);
                        }
                    }
                    None => (resolving, send_batch) = (false, true),
                },
                Some(outcome) = joins.next() => {
                    attempt.add(Result::ok(outcome));
                    if end.is_none() && attempt.joined > 0 && attempt.reaches(min_seeds) {
                        end = Some(Instant::now() + JOIN_GRACE);
                    }
                }
                () = wait_until(batch_due) => send_batch = true,
                () = wait_until(end) => break,
            }
            if send_batch {
                batch_due = None;
                self.publish_seeds(!resolving).await;
                attempt.is_seed = seen.contains(&self.shared.local.addr);
                let missing = min_seeds.saturating_sub(attempt.joined.saturating_add(attempt.is_seed.into()));
                let join = JoinSeeds { seeds: std::mem::take(&mut batch), enough: Some(missing as usize) };
                joins.push(ask_once(self.join.clone(), join));
            }
        }
        if attempt.joined > 0 {
            tracing::info!(members = attempt.joined, "joined the cluster");
        }
        attempt.problems = [self.seeds.errors(), attempt.problems].concat();
        attempt
    }

    /// Records one step of a resolution, and returns the addresses that can be contacted as a result.
    fn record(&mut self, progress: Progress) -> Vec<SocketAddr> {
        let is_overdue = progress.is_overdue();
        let addresses = self.seeds.record(progress);
        if is_overdue {
            self.shared.seed_tracker.partly_resolved(self.seeds.named());
            self.shared.report_seeds();
        }
        addresses
    }

    /// Passes the seeds' addresses to the seed tracker and the membership actor. `complete` is whether all lookups have
    /// finished.
    async fn publish_seeds(&self, complete: bool) {
        if complete {
            for error in self.seeds.errors() {
                // The `seed_unresolved` problem logs this at `warn` once a minute.
                tracing::debug!(%error, "a seed could not be resolved");
            }
            self.shared.seed_tracker.resolved(self.shared.env.instant(), self.seeds.named());
        } else {
            self.shared.seed_tracker.partly_resolved(self.seeds.named());
        }
        self.shared.report_seeds();
        let seeds = self.seeds.addresses();
        if !seeds.is_empty() {
            let _ = self.set_seeds.send(SetSeeds(seeds)).await;
        }
    }
}

/// Sleeps until `deadline`, or forever if there is none.
async fn wait_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_node_counts_as_a_reached_seed_unless_all_other_seeds_fail() {
        let of = |joined, is_seed, problems: &[&str]| Attempt {
            joined,
            is_seed,
            problems: problems.iter().map(|problem| (*problem).to_owned()).collect(),
        };
        assert!(of(1, false, &["c"]).reaches(1) && !of(1, false, &["c"]).reaches(2));
        assert!(of(1, true, &["c"]).reaches(2));
        assert!(of(0, true, &[]).reaches(1), "the first node of a cluster");
        assert!(!of(0, true, &["c"]).reaches(1), "other seeds exist but are unreachable");
    }
}
