//! The coordinator's work as leader.
//!
//! A [`Proposal`] becomes a [`Decision`] through [`Coordinator::sign`]. The caller writes the decision to Consul or
//! etcd with [`Decision::merge_into`], reports it with [`Coordinator::recorded`], and then gossips it. While Consul or
//! etcd is unreachable, the first write is skipped. Two leaders may then issue conflicting decisions, which the
//! followers resolve.

use std::time::{Duration, Instant};

use super::Coordinator;
use crate::clock::Now;
use crate::guide::ack::Fleet;
use crate::guide::advance::{Next, without_departed};
use crate::guide::chain::Chain;
use crate::guide::epoch::{Epoch, EpochId, Stage, Step};
use crate::guide::last_check::LastCheck;
use crate::guide::leader::{Countdown, Leader};
use crate::kv::Mergeable as _;
use crate::kv::StoreName;
use crate::migration::{ParityReport, Progress};

/// Interval at which clocks are measured again during the prepare and canary steps, in case they have been adjusted.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(5);

const FINAL_COMPARISON: &str = "a final comparison of both stores";

/// A decision that this node intends to issue.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// The preceding decision.
    pub(super) follows: EpochId,
    /// The decision, without its issuer and timestamp.
    pub(in crate::guide) epoch: Epoch,
    /// Whether this is the first decision of a migration.
    pub(super) starts: bool,
    /// The comparison of the stores that must still precede the decision.
    pub(super) check: Option<LastCheck>,
}

impl Proposal {
    /// Returns the store that a flip or a return leaves. The decision must not depend on that store.
    #[must_use]
    pub fn abandoned_store(&self) -> Option<StoreName> {
        let Epoch { stage, goal, from, to, .. } = self.epoch;
        match goal {
            Stage::Flipped if matches!(stage, Stage::Shadow | Stage::Flipped) => Some(from),
            _ => (goal <= stage && goal < Stage::Flipped).then_some(to),
        }
    }

    /// Returns whether the caller must compare both stores and call [`Self::compared`] before it issues the decision.
    #[must_use]
    pub const fn needs_comparison(&self) -> bool {
        self.check.is_some()
    }

    /// Returns this proposal if the comparison shows that no data is lost, and otherwise one to stay in the current
    /// stage.
    #[must_use]
    pub fn compared(self, result: Result<&ParityReport, &str>) -> Self {
        let Some(check) = self.check else { return self };
        Self { epoch: check.decide(self.epoch, result), check: None, ..self }
    }
}

/// A decision that is ready to be written to the stores.
#[derive(Clone, Debug)]
pub struct Decision {
    follows: EpochId,
    chain: Chain,
}

impl Decision {
    /// Returns the leader's log, including this decision.
    #[must_use]
    pub const fn chain(&self) -> &Chain {
        &self.chain
    }

    /// Adds the decision to the log in Consul or etcd. Must run inside a compare-and-swap.
    ///
    /// # Errors
    /// Fails without changing `stored` if it has a decision that the leader had not seen.
    pub fn merge_into(&self, stored: &mut Chain, now: Now) -> Result<(), String> {
        if stored.latest().is_some_and(|(id, _)| *id > self.follows) {
            return Err("another node recorded a decision in the meantime; check `annulus migrate log`".to_owned());
        }
        let _ = stored.join(&self.chain, now);
        Ok(())
    }
}

impl Coordinator {
    /// Returns whether this node leads.
    #[must_use]
    pub const fn leads(&self) -> bool {
        self.leads
    }

    /// Returns the conditions that the migration is waiting for, if this node leads.
    #[must_use]
    pub fn waits(&self) -> &[String] {
        &self.waits
    }

    /// Returns the time left in the current step, if this node leads and the step's timers are running.
    #[must_use]
    pub fn countdown(&self, now: Instant) -> Option<Countdown> {
        self.leader.countdown(self.chain.latest().filter(|_| self.leads)?, self.config.patience, now)
    }

    /// Makes this node the leader. Call it once the decision for an operator's order is recorded. Repeating an order
    /// restarts the timeouts.
    pub fn take_lead(&mut self) {
        self.leads = true;
        self.leader = Leader::default();
    }

    fn resign(&mut self) {
        self.leads = false;
        self.waits = Vec::new();
    }

    /// Returns the latest decision, for [`Self::step`].
    ///
    /// # Errors
    /// If another node issued that decision, stops leading and returns that node's name.
    pub fn confirm_lead(&mut self) -> Result<(EpochId, Epoch), String> {
        let latest = match self.chain.latest() {
            Some((id, latest)) if latest.issuer == self.config.own => return Ok((id.clone(), latest.clone())),
            latest => latest.map(|(_, latest)| latest.issuer.clone()),
        };
        self.resign();
        Err(latest.unwrap_or_default())
    }

    /// Returns the decision that follows `latest`, if one is due. Stops leading once the fleet has reached its goal.
    pub fn step(&mut self, (id, latest): (&EpochId, &Epoch), fleet: &Fleet, now: Instant) -> Option<Proposal> {
        if !fleet.nodes.contains_key(&self.config.own) {
            self.waits = vec!["this node to appear in its own member list".to_owned()];
            return None;
        }
        let has_left = |node: &str| self.participants.has_left(node);
        if let Some(epoch) = without_departed(id, latest, has_left)
            && fleet.minority(&latest.overrides).is_none()
        {
            return Some(Proposal { follows: id.clone(), epoch, starts: false, check: None });
        }
        match self.leader.decide((id, latest), fleet, self.config.patience, now) {
            Next::Done => self.resign(),
            Next::Wait(waits) => self.waits = waits,
            Next::Soak => {
                let soak = humantime::format_duration(Duration::from_millis(latest.soak_ms)).to_string();
                self.waits = vec![format!("the canary nodes to stay healthy for {}", soak.replace(' ', ""))];
            }
            Next::Issue(epoch) => {
                let check = LastCheck::before(&self.chain, latest, &epoch);
                if check.is_some() {
                    self.waits = vec![FINAL_COMPARISON.to_owned()];
                }
                return Some(Proposal { follows: id.clone(), epoch: *epoch, starts: false, check });
            }
        }
        None
    }

    /// Records the progress of the comparison that a [`Proposal`] needs.
    pub fn record_final_comparison(&mut self, progress: Progress, now: Instant) {
        self.waits = vec![format!("{FINAL_COMPARISON}: {}", progress.describe())];
        self.leader.record_final_comparison(progress.done, now);
    }

    /// Adds this node's name and the time to a proposal.
    #[must_use]
    pub fn sign(&self, proposal: Proposal, now: Now) -> Decision {
        let mut chain = self.chain.clone();
        chain.push(Epoch { issuer: self.config.own.clone(), unix_ms: now.unix_millis(), ..proposal.epoch });
        Decision { follows: proposal.follows, chain }
    }

    /// Reports that a decision was written, and adds it to this node's log. It is in effect from now on, even if other
    /// nodes have not received it yet.
    pub fn recorded(&mut self, decision: &Decision, now: Now) {
        self.learn(&decision.chain, now);
        self.waits = Vec::new();
    }

    /// Records why the decision from [`Self::step`] could not be written. The next step proposes it again.
    pub fn not_recorded(&mut self, error: &str) {
        self.waits = vec![format!("the next decision to be recorded (last attempt: {error})")];
    }

    /// Returns whether the leader should now send a decision directly to all nodes, which also measures their clocks.
    pub fn should_announce(&mut self, (id, epoch): (&EpochId, &Epoch), now: Instant) -> bool {
        let repeats = matches!(epoch.step, Step::Prepare { .. } | Step::Commit { only: Some(_), .. });
        let is_due = self.announced.as_ref().is_none_or(|(last, at)| {
            last != id || (repeats && now.saturating_duration_since(*at) >= CLOCK_CHECK_INTERVAL)
        });
        if is_due {
            self.announced = Some((id.clone(), now));
        }
        is_due
    }

    /// Records the clock offset of `node`. `clock_ms` is that node's time when it confirmed a decision, and `sent_ms`
    /// is the local time at which the decision was sent. Both are in milliseconds since the Unix epoch.
    pub fn confirmed(&mut self, node: &str, clock_ms: i64, sent_ms: i64, now: Now) {
        // If the node's clock is correct, `clock_ms` lies between `sent_ms` and now, whatever the network delay. Any
        // distance outside that range is a lower bound on the offset.
        let nearest = clock_ms.min(now.unix_millis()).max(sent_ms);
        self.clocks.insert(node.to_owned(), clock_ms.saturating_sub(nearest));
    }
}
