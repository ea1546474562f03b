//! The states of a simulated fleet, which travel by the same calls as on a real node.
//!
//! Each state is a unique number, so a state that is in two runs or in none is detected.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt as _;
use serde::Serialize;

use super::world::World;
use crate::payload::to_payload;
use crate::sharding::frame::{MessageErrorKind as Kind, Verb};
use crate::sharding::transfer::{Manifest, Query};
use crate::sharding::{Failure, Search, SearchStep, Source, State};

#[derive(Default)]
pub(super) struct Transfers {
    /// The chance that a borrower's link is cut before a request, and again before its reply.
    cut_chance: f64,
    used: BTreeSet<Bytes>,
    pub(super) used_twice: usize,
    /// The runs that began without a state.
    pub(super) empty_starts: usize,
    pub(super) returns: usize,
}

impl Transfers {
    pub(super) fn with_cuts(cut_chance: f64) -> Self {
        Self { cut_chance, ..Self::default() }
    }

    /// Makes every further request of a borrower fail.
    pub(super) const fn cut_for_good(&mut self) {
        self.cut_chance = 1.0;
    }
}

/// The next action of a run that has no state yet.
pub(super) enum Fetch {
    Search(Search),
    Confirm { source: Source, id: u64, state: State },
    GiveUp { unconfirmed: Option<State> },
}

pub(super) enum Progress {
    After(Duration, Fetch),
    Serve,
    Returned,
}

impl World {
    pub(super) fn fetch(&mut self, node: usize, shard: u32, fetch: Fetch) -> Progress {
        let stall = self.machine(node).lender(shard).map_or(Duration::ZERO, |lender| lender.patience);
        match fetch {
            Fetch::Search(mut search) => {
                let responses = match self.machine(node).continue_search(&mut search) {
                    SearchStep::AskPrevious(source, query) => vec![self.open(node, shard, source, &query)],
                    SearchStep::AskPeers(sources, query) => {
                        sources.into_iter().map(|source| self.open(node, shard, source, &query)).collect()
                    }
                    SearchStep::Finish(Err(_)) => return Progress::After(stall, Fetch::GiveUp { unconfirmed: None }),
                    SearchStep::Finish(state) => return self.serve(node, shard, Some(state)),
                };
                Progress::After(self.random(100), search.choose(responses).unwrap_or(Fetch::Search(search)))
            }
            Fetch::Confirm { source, id, state } => {
                let now = self.nodes[node].local(self.now);
                self.machine(node).keep_state(now, shard, state.clone());
                let reply = match self.machine(node).receipt(shard, &source, id) {
                    Some(receipt) => self.request(node, shard, &source, Verb::CONFIRM_LOAN, receipt),
                    None => self.request(node, shard, &source, Verb::CONFIRM_STATE, id),
                };
                let Err(failure) = reply else { return self.serve(node, shard, Some(state)) };
                let unconfirmed = self.machine(node).may_use_unconfirmed(failure.kind).then_some(state);
                let delay = if failure.kind == Kind::Timeout { stall } else { Duration::ZERO };
                Progress::After(delay, Fetch::GiveUp { unconfirmed })
            }
            Fetch::GiveUp { .. } if self.machine(node).return_state(shard) => {
                self.transfers.as_mut().unwrap().returns += 1;
                Progress::Returned
            }
            Fetch::GiveUp { unconfirmed } => self.serve(node, shard, unconfirmed),
        }
    }

    fn open(&mut self, node: usize, shard: u32, source: Source, query: &Query) -> Result<Fetch, Failure> {
        let reply = self.request(node, shard, &source, Verb::OPEN_STATE, query)?;
        let (manifest, bytes) = Manifest::decode(&reply).unwrap();
        Ok(Fetch::Confirm { source, id: manifest.id, state: Ok(Bytes::copy_from_slice(bytes)) })
    }

    fn request(
        &mut self,
        node: usize,
        shard: u32,
        source: &Source,
        verb: Verb,
        body: impl Serialize,
    ) -> Result<Bytes, Failure> {
        let failure = |kind| Failure { kind, text: String::new() };
        let peer = self.nodes.iter().position(|peer| peer.machine.is_some() && peer.id == source.endpoint.peer.id);
        let peer = peer.ok_or(failure(Kind::Closed))?;
        let is_borrower = self.machine(node).lender(shard).is_some();
        let cut_chance = if is_borrower { self.transfers.as_ref().unwrap().cut_chance } else { 0.0 };
        let is_isolated = |node: usize| self.now < self.nodes[node].isolated_until;
        if is_isolated(node) != is_isolated(peer) || self.rng.random_bool(cut_chance) {
            return Err(failure(Kind::Timeout));
        }

        let now = self.nodes[peer].local(self.now);
        let reply = self.machine(peer).serve_state(now, verb, shard, &to_payload(&body).unwrap());
        if self.rng.random_bool(cut_chance) {
            return Err(failure(Kind::Timeout));
        }
        reply.map_err(|_| failure(Kind::Unsupported))
    }

    fn serve(&mut self, node: usize, shard: u32, state: Option<State>) -> Progress {
        self.machine(node).forget_state(shard);
        let transfers = self.transfers.as_mut().unwrap();
        match state.and_then(Result::ok).filter(|bytes| !bytes.is_empty()) {
            Some(bytes) => transfers.used_twice += usize::from(!transfers.used.insert(bytes)),
            None => transfers.empty_starts += 1,
        }
        Progress::Serve
    }
}
