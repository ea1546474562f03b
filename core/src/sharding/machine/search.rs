//! Decides where a new run looks for its state: at the previous owner, on this node, and then at all peers.

use std::time::Duration;

use bytes::Bytes;

use super::{Endpoint, Origin, ShardMachine, State};
use crate::sharding::frame::MessageErrorKind as Kind;
use crate::sharding::participants::Member;
use crate::sharding::transfer::Query;

/// A peer that may have a shard's state.
#[derive(Clone, Debug)]
pub struct Source {
    /// The peer's message port.
    pub endpoint: Endpoint,
    /// How long to wait for the peer's first reply.
    pub patience: Duration,
}

/// A failed request for a state.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The kind, which is `Unsupported` if the peer does not have the state.
    pub kind: Kind,
    /// The explanation.
    pub text: String,
}

/// The progress of one run's search for its state.
#[derive(Clone, Debug)]
pub struct Search {
    shard: u32,
    query: Query,
    /// The previous owner, if it is a peer that may still respond and has not been queried.
    previous: Option<Source>,
    has_asked_peers: bool,
    /// The most relevant failure so far.
    failure: Option<String>,
    is_lost: bool,
}

/// The next action of a [`Search`]. Pass the responses to [`Search::choose`].
#[derive(Debug)]
pub enum SearchStep {
    /// Query the previous owner, and repeat that after network errors.
    AskPrevious(Source, Query),
    /// Query each of these peers once.
    AskPeers(Vec<Source>, Query),
    /// Start the run with this state.
    Finish(State),
}

impl Search {
    /// Returns the response whose state the run should fetch, or `None` if it must take the next step.
    pub fn choose<T>(&mut self, responses: impl IntoIterator<Item = Result<T, Failure>>) -> Option<T> {
        let mut found = Vec::new();
        for response in responses {
            match response {
                Ok(state) => found.push(state),
                Err(failure) => self.record_failure(failure),
            }
        }
        if found.len() > 1 {
            self.failure = Some("several instances had a state for the shard".to_owned());
            self.is_lost = true;
            return None;
        }
        found.pop()
    }

    fn record_failure(&mut self, Failure { kind, text }: Failure) {
        let is_previous = !self.has_asked_peers;
        // An owner that has left may have passed the state to a peer whose claim this node missed.
        let lacks_state = kind == Kind::Unsupported || (kind == Kind::Closed && is_previous);
        let is_lost = !lacks_state && !self.query.is_takeover;
        if is_lost || is_previous {
            self.failure = Some(text);
        }
        self.is_lost |= is_lost;
    }

    /// Returns the outcome of a search that has found nothing.
    fn give_up(&mut self) -> State {
        let cause = if self.query.is_takeover { "did not hand the shard over" } else { "left no state" };
        let blame = || self.query.previous.as_ref().map(|previous| format!("instance {previous} {cause}"));
        self.failure.take().or_else(blame).map_or(Ok(Bytes::new()), Err)
    }
}

impl ShardMachine {
    /// Plans the search for the state of a run that has just started.
    #[must_use]
    pub fn plan_search(&self, shard: u32, epoch: u64, origin: &Origin) -> Search {
        let previous = match origin {
            Origin::Unknown => None,
            Origin::Released(peer) | Origin::Failed(peer) | Origin::TimedOut(peer) => Some(&peer.id),
        };
        let query = Query {
            reader: self.config.own.id.to_string(),
            epoch,
            previous: previous.map(ToString::to_string),
            is_takeover: matches!(origin, Origin::Failed(_) | Origin::TimedOut(_)),
            waits: false,
        };
        let member = previous.filter(|id| **id != self.config.own.id).and_then(|id| self.participants.members.get(id));
        let previous = member.and_then(|member| self.source(member, self.patience(member, origin)?));
        Search { shard, query, previous, has_asked_peers: false, failure: None, is_lost: false }
    }

    /// Returns the next action of a search.
    pub fn continue_search(&mut self, search: &mut Search) -> SearchStep {
        if let Some(source) = search.previous.take() {
            let waits = source.patience >= self.config.handoff_timeout;
            return SearchStep::AskPrevious(source, Query { waits, ..search.query.clone() });
        }
        if search.is_lost || search.has_asked_peers {
            return SearchStep::Finish(search.give_up());
        }
        if let Some(state) = self.kept_state(search.shard, &search.query) {
            return SearchStep::Finish(state);
        }
        search.has_asked_peers = true;
        SearchStep::AskPeers(self.other_sources(&search.query), search.query.clone())
    }

    /// Returns `true` if a run may use a state although its confirmation has failed. Without leases, a peer that still
    /// runs may have given the state to another run, which would repeat its work.
    #[must_use]
    pub fn may_use_unconfirmed(&self, failure: Kind) -> bool {
        failure == Kind::Closed || self.leases.is_some()
    }

    /// Returns how long a run waits for its previous owner to reply, or `None` if that is not worth a wait.
    fn patience(&self, previous: &Member, origin: &Origin) -> Option<Duration> {
        let timeout = self.config.handoff_timeout;
        // A peer without a session may have lost it because its application hangs.
        let is_responsive = self.leases.is_none() || previous.claim.session.is_some();
        match origin {
            Origin::Released(_) => Some(timeout),
            Origin::Failed(_) if is_responsive && (previous.live || self.is_interrupted(previous)) => Some(timeout),
            Origin::Failed(_) if previous.live => Some(timeout / 4),
            _ => None,
        }
    }

    /// Returns the peers to query if neither the previous owner nor this node has the state. This node may have missed
    /// the last owner's claim, or the previous owner may have ended while it was fetching the state.
    fn other_sources(&self, query: &Query) -> Vec<Source> {
        // A takeover rarely finds a state, and its requests have already waited.
        let patience = self.config.handoff_timeout / if query.is_takeover { 30 } else { 4 };
        self.participants.live().filter_map(|member| self.source(member, patience)).collect()
    }

    pub(super) fn source(&self, member: &Member, patience: Duration) -> Option<Source> {
        Some(Source { endpoint: self.endpoint(&member.peer.id)?, patience })
    }
}
