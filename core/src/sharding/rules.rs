//! The named safety rules of the sharding protocol. Tests disable one at a time to show that the checkers detect the
//! resulting violation.

/// A rule without which a shard can have two owners or lose a write, or a move of the leases stalls or stops shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Rule {
    /// A new participant waits to learn of its peers before it starts shards.
    Settle,
    /// A shard starts only when all live participants have published the same view.
    Agreement,
    /// When the membership returns to an earlier state, the view gets a new term.
    Terms,
    /// A shard starts only when no live participant claims it.
    AwaitRelease,
    /// A move for load waits for the release for as long as the owner is live.
    NoTakeoverForLoad,
    /// An owner pins its shards while a move for load takes long.
    PinSlowMoves,
    /// An owner uses only nine tenths of its lease.
    ClockMargin,
    /// An owner counts its lease from when it sent the renewal.
    CountFromSend,
    /// A session is revoked only after it has stayed unchanged for a whole lease.
    WaitOutLease,
    /// A session is revoked by compare-and-swap before its shards are freed.
    RevokeFirst,
    /// A shard starts only after the store has confirmed the grant.
    ConfirmedGrant,
    /// A shard gets a new epoch each time it starts, even on the same node.
    NewEpoch,
    /// A shard's lease is released only after the shard has stopped.
    StopBeforeRelease,
    /// A node with two lease stores reads the table even if it needs no shard.
    Poll,
    /// A node follows the table only into a store that a move has marked.
    Mark,
    /// A table is created only if neither store has one.
    BothEmpty,
    /// A node opens a twin only in the store that has the move's reservation.
    SameDestination,
    /// An owner with a twin still needs its old session.
    NeedOld,
    /// An owner with a twin needs the twin.
    NeedTwin,
    /// Losing the twin ends the old session too.
    LoseBoth,
    /// A table is redirected only when every owner has recorded a twin.
    AllTwins,
    /// The moved table names the twins as owners.
    Translate,
    /// Activation replaces only the record that the redirect names.
    Identity,
    /// A session is watched and revoked in its own store.
    SameStore,
    /// A run continues on the twin.
    Rebind,
    /// A joining node checks that it sees the renewals of an established peer.
    Witness,
    /// A joining node remembers the epochs of participants that are gone.
    Remember,
    /// A run that stayed with the majority outbids the run of an isolated node.
    Outbid,
    /// After a lapse, a shard resumes with its state only if no other process was granted it meanwhile.
    ProveResumption,
}

/// The rules in force. Outside tests, these are all of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Rules {
    #[cfg(test)]
    pub(super) removed: Option<Rule>,
}

impl Rules {
    #[cfg(test)]
    pub(super) fn has(self, rule: Rule) -> bool {
        self.removed != Some(rule)
    }

    #[cfg(not(test))]
    pub(super) const fn has(self, _: Rule) -> bool {
        true
    }
}
