//! The proposer of single-decree Paxos, which decides the step after one record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};

use super::Rows;
use super::observe::PROBE_TIMEOUT;
use crate::rows::Rule;
use crate::rows::decisions::saved::choose;
use crate::rows::decisions::survey::{Survey, list_causes};
use crate::rows::model::layout::Layout;
use crate::rows::model::message::{Ballot, Body, Failure, Proposal, Reply, Target};
use crate::rows::model::record::{Record, Stamp};
use crate::rows::model::view::View;

/// The instances that decide a step.
struct Voters<'a> {
    /// The record that they have saved.
    view: Option<Arc<View>>,
    targets: Vec<Target>,
    /// Returns whether the votes of these targets are enough.
    suffice: &'a (dyn Fn(&[&Target]) -> bool + Sync),
}

impl Rows {
    /// Proposes the step after `record` to its installed layout. Returns the decided step, which may be another node's.
    pub(super) async fn propose_step(&self, record: &Record, next: Record) -> Result<Arc<View>, String> {
        let view = self.view_at(Some(record.stamp))?;
        let members = view.iter().flat_map(|view| view.targets().iter());
        let targets = members.filter(|(disk, _)| record.installed.names(**disk)).map(|(_, target)| target.clone());
        let suffice = |voted: &[&Target]| {
            let voted: BTreeSet<_> = voted.iter().filter_map(|target| target.disk()).collect();
            self.host.omits(Rule::Consensus) || record.has_quorum(|disk| voted.contains(&disk))
        };
        self.propose(Voters { targets: targets.collect(), view, suffice: &suffice }, next).await
    }

    /// Proposes the first record.
    pub(super) async fn propose_founding(&self, survey: &Survey, layout: Layout) -> Result<Arc<View>, String> {
        self.propose_to_all(survey, Record::found(self.host.random(), layout)).await
    }

    /// Proposes a step for which no layout has a quorum. Every instance that has responded to the survey must agree.
    pub(super) async fn propose_to_all(&self, survey: &Survey, next: Record) -> Result<Arc<View>, String> {
        let view = self.view_at(survey.record.as_ref().map(|record| record.stamp))?;
        let targets = survey.reports.iter().map(|(id, report)| {
            let member = view.as_ref().and_then(|view| view.targets().get(&report.disk));
            member.cloned().unwrap_or_else(|| Target::Instance(id.as_str().into()))
        });
        let suffice = |voted: &[&Target]| voted.len() == survey.reports.len();
        self.propose(Voters { targets: targets.collect(), view, suffice: &suffice }, next).await
    }

    fn view_at(&self, stamp: Option<Stamp>) -> Result<Option<Arc<View>>, String> {
        let view = self.view();
        if view.as_deref().map(View::stamp) == stamp { Ok(view) } else { Err(Failure::Outdated.to_string()) }
    }

    async fn propose(&self, voters: Voters<'_>, own: Record) -> Result<Arc<View>, String> {
        // An invalid record must not get a vote, or every later proposer would have to repeat it.
        View::new(own.clone())?;
        let round = {
            let mut caller = self.caller.lock();
            caller.round = caller.round.saturating_add(1);
            caller.round
        };
        let ballot = Ballot { round, proposer: self.host.random() };
        let accepted = self.collect_votes(&voters, ballot, None).await?;
        let next = View::new(choose(own, accepted.into_iter()))?;
        self.collect_votes(&voters, ballot, Some(Box::new(Record::clone(&next.record)))).await?;
        self.adopt(&next);
        Ok(next)
    }

    /// Runs one phase. Returns the earlier proposals that the voters have accepted.
    async fn collect_votes(
        &self,
        voters: &Voters<'_>,
        ballot: Ballot,
        next: Option<Box<Record>>,
    ) -> Result<Vec<Proposal>, String> {
        let body = Body::Vote { ballot, next };
        let deadline = self.now() + 2 * PROBE_TIMEOUT;
        let mut calls = FuturesUnordered::new();
        for target in &voters.targets {
            calls.push(self.exchange(voters.view.as_deref(), target, &body, deadline).map(move |vote| (target, vote)));
        }
        let mut voted = Vec::new();
        let mut proposals = Vec::new();
        let mut causes = BTreeMap::new();
        while !(voters.suffice)(&voted) {
            let Some((target, vote)) = calls.next().await else {
                return Err(format!("too few instances voted: {}", list_causes(causes)));
            };
            match vote {
                Ok(Reply::Vote { promised, accepted }) if promised == ballot => {
                    voted.push(target);
                    proposals.extend(accepted.map(|accepted| *accepted));
                }
                Ok(Reply::Vote { promised, .. }) => {
                    let mut caller = self.caller.lock();
                    caller.round = caller.round.max(promised.round);
                    return Err("another node is proposing a step".to_owned());
                }
                Ok(_) => drop(causes.insert(target.id(), Failure::unexpected_reply())),
                Err(failure) => drop(causes.insert(target.id(), failure)),
            }
        }
        Ok(proposals)
    }
}
