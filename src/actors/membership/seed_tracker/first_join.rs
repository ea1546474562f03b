//! Decides whether a node that has reached no seed may start a cluster of its own.
//!
//! It would then read every stored key as absent, and a deploy would go on to replace the nodes that have them. Only a
//! node that may be the first of its fleet does so.

use annulus_core::swim::{Contact, ContactErrorKind};

use super::{Contacted, JoinPhase, SeedOutcome, SeedStatus, State};

/// Whether the node still needs a seed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum FirstJoin {
    #[default]
    Pending,
    /// The node's disk shows that the rest of its fleet has gone.
    HasLastDisk,
    /// The node has met a member, or has begun to serve without one.
    Over,
}

impl Contacted {
    /// Returns `true` if a member that this node cannot talk to may run at the address. A member closes a stream with
    /// another label without a response.
    fn is_rejected(&self) -> bool {
        use ContactErrorKind::{Closed, Keys, Label, Tls, TlsClosed, Transport};
        let Contact::Failed(error) = &self.outcome else { return false };
        matches!(error.kind, Closed | Keys | Label | Tls | TlsClosed | Transport)
    }
}

impl State {
    /// Returns `true` if the members that the node has met are probably new nodes with the same wrong key or label. One
    /// rejection is not enough, because another cluster may have taken over that seed's address. A closed connection
    /// does not count, because a stopped seed behind a proxy looks the same.
    pub(super) fn is_shut_out(&self, seeds: &[SeedStatus]) -> bool {
        let count = |outcome| seeds.iter().filter(|seed| seed.is(outcome)).count();
        self.first_join != FirstJoin::Over
            && count(SeedOutcome::Keys) + count(SeedOutcome::Label) > count(SeedOutcome::Member).max(1)
    }

    /// Returns why the node must wait, as the end of the sentence "The node is not ready until a seed answers". The
    /// first `None` ends the wait for good.
    pub(super) fn continue_first_join(&mut self, seeds: &[SeedStatus]) -> Option<&'static str> {
        let is_seed = seeds.iter().any(|seed| seed.is(SeedOutcome::Ourselves));
        let is_retrying = self.phase == JoinPhase::Retrying;
        let has_joined = self.had_peers && !is_retrying && !self.is_shut_out(seeds);
        let wait = if self.first_join == FirstJoin::Over || has_joined {
            None
        } else if self.contacts.values().any(Contacted::is_rejected) {
            Some(", because one of them runs and rejects this node")
        } else if self.first_join == FirstJoin::HasLastDisk {
            None
        } else if !is_seed && seeds.iter().any(|seed| seed.address.is_some()) {
            Some(", because it is not a seed itself")
        } else if !is_seed && self.names.iter().any(|name| name.has_dns_failed) {
            Some(", or DNS shows that it may be the first node")
        } else {
            is_retrying.then_some(" or memberlist.max_join_retries attempts have been made")
        };
        if wait.is_none() {
            self.first_join = FirstJoin::Over;
        }
        wait
    }
}
