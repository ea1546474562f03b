//! Sends a change directly to peers that acknowledge it.
//!
//! A peer that knows of an earlier removal that the writer has missed responds with its own state instead. The writer
//! then [repeats the change](crate::kv::gossip::merge::order) and asks again, or reports it as discarded.
//!
//! A request also carries the key's [keyless tombstones](crate::kv::gossip::merge::keyless). If some member does not
//! store those, the writer [asks about the key's absence](super::absence) instead.

use bytes::{Bytes, BytesMut};

use super::Sender;
use crate::clock::Now;
use crate::kv::codec::Codec as _;
use crate::kv::gossip::merge::combine;
use crate::kv::gossip::merge::decode::decode;
use crate::kv::gossip::merge::keyless::with_keyless;
use crate::kv::gossip::merge::order::may_precede;
use crate::kv::gossip::merge::outcome::{Outcome, Source};
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::slot::Slot;
use crate::kv::gossip::state::stored::{Stored, is_recent};
use crate::kv::gossip::{GossipStore, Output};
use crate::kv::pair::{ExtendedPair, PairError, append_state};
use crate::kv::store::CasOutcome;
use crate::kv::types::lww_map::micros;
use crate::kv::value::Value;
use crate::wire::NodeName;
use crate::wire::compact::{Compact, CompactMessage, Outbound};

/// A local change that waits for confirmations.
#[derive(Clone, Debug)]
pub struct Claim {
    pub(crate) key: String,
    version: u64,
    /// `None` stands for the key's whole state.
    change: Option<Value>,
    pub(crate) asked_micros: i64,
    /// Whether the key had keyless tombstones that all members store when the confirmation began.
    has_keyless: bool,
}

/// The error for a change that an earlier removal has discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Discarded;

/// What a peer does with a request.
pub(super) enum Response {
    Acknowledge,
    /// The writer has missed a removal, or the creation that its own removal applies to.
    SendState,
    None,
}

impl Claim {
    /// Returns a claim on the whole state of a key, whose confirmation began at `asked_micros`.
    pub(crate) const fn of_state(key: String, asked_micros: i64) -> Self {
        Self { key, version: 0, change: None, asked_micros, has_keyless: false }
    }

    /// Returns the pairs of a request for `pair`.
    pub(crate) fn pairs(&self, mut pair: ExtendedPair) -> Bytes {
        pair.added.asked_micros = self.asked_micros;
        framed(&pair)
    }
}

fn framed(pair: &ExtendedPair) -> Bytes {
    let mut pairs = BytesMut::new();
    append_state(&mut pairs, &pair.to_bytes());
    pairs.freeze()
}

impl GossipStore {
    /// Returns `true` if the store has this key, or its delete.
    #[must_use]
    pub fn knows(&self, key: &str) -> bool {
        self.contents.current_version(key) > 0
    }

    /// Returns `true` if this node has recently removed entries from a key that it lacks.
    #[must_use]
    pub fn has_keyless_removal(&self, now: Now, key: &str) -> bool {
        self.contents.lock().keyless.get(key).is_some_and(|keyless| keyless.is_own(now))
    }

    /// Begins the confirmation of a write that reported no change. Returns `None` unless this node has recently removed
    /// entries from the key. Those may have been absent here only because their write had not arrived.
    #[must_use]
    pub fn claim_removals(&self, now: Now, key: &str) -> Option<Claim> {
        let claim = self.claim(now, key, None);
        if self.has_keyless_removal(now, key) {
            return Some(Claim { change: None, ..claim });
        }
        let stored =
            self.contents.lookup(key).filter(|stored| stored.codec.holds_values() && !stored.liveness.deleted)?;
        let own = stored.own.filter(|own| is_recent(own.last, now))?;
        let (_, tombstones) = own.change.without_tombstones(None);
        (tombstones > 0).then_some(Claim { change: Some(own.change), ..claim })
    }

    /// Begins the confirmation of a write, or else of this node's last operation on `key`.
    #[must_use]
    pub fn claim(&self, now: Now, key: &str, written: Option<&CasOutcome>) -> Claim {
        let has_keyless = self.sender().shared_keyless(key).is_some();
        let state = self.contents.lock();
        let slot = state.entries.get(key);
        let mut claim = Claim {
            key: key.to_owned(),
            version: slot.map_or(0, Slot::version),
            change: slot.and_then(Slot::own).map(|own| own.latest),
            asked_micros: micros(now),
            has_keyless,
        };
        if let Some(fate) = state.fates.get(key).filter(|fate| fate.is_latest_lost) {
            claim.version = fate.key_lost.max(fate.entries_lost);
        }
        drop(state);

        match written {
            Some(CasOutcome::Written { delta, version }) => {
                Claim { version: *version, change: Some(delta.clone()), ..claim }
            }
            _ => claim,
        }
    }

    /// Returns a number that changes whenever the acknowledgements so far become void.
    ///
    /// # Errors
    /// Returns [`Discarded`] if an earlier removal has discarded the change.
    pub fn attempt(&self, claim: &Claim) -> Result<u64, Discarded> {
        let Some(fate) = self.contents.lock().fates.get(&*claim.key).copied() else { return Ok(0) };
        let is_removed = || {
            let held = self.contents.lookup(&claim.key).zip(claim.change.as_ref());
            held.is_none_or(|(stored, change)| stored.liveness.deleted || stored.whole().removal_of(change).is_some())
        };
        let is_up_to = |lost: u64| lost > 0 && claim.version <= lost;
        if is_up_to(fate.key_lost) || (is_up_to(fate.entries_lost) && is_removed()) {
            return Err(Discarded);
        }
        Ok(fate.repeated)
    }

    /// Builds a message that asks a peer to store a change to one of Annulus's own keys, and to acknowledge it.
    #[must_use]
    pub fn store_request(&self, key: &str, change: &Value, id: u64) -> Option<Bytes> {
        self.sender().request(id, framed(&self.sender().pair_with(key, change)?))
    }

    /// Returns `true` if the key has neither the claimed change nor a later one in its place. The caller has then
    /// probably named the wrong key.
    ///
    /// Always returns `false` for a key that was deleted or created again, because its earlier content is unknown.
    #[must_use]
    pub fn lacks(&self, now: Now, claim: &Claim) -> bool {
        let Some(change) = &claim.change else { return false };
        let Some(stored) = self.contents.lookup(&claim.key) else { return true };
        if stored.liveness.deleted || stored.discarded_at.is_some() {
            return false;
        }
        let Ok(missing) = stored.merged(change, now) else { return true };
        let expired = self.retention().expired_before(now, &stored);
        missing.and_then(|missing| missing.without_expired(Some(&stored.value), expired)).is_some()
    }

    /// Like [`GossipStore::store_request`], for an application's write. Returns `None` while the key
    /// [lacks](Self::lacks) the write, because peers would merge it.
    #[must_use]
    pub fn confirm_request(&self, now: Now, claim: &Claim, id: u64) -> Option<Bytes> {
        let pair = match &claim.change {
            None => self.sender().claimed_state(claim)?,
            Some(_) if self.lacks(now, claim) => return None,
            Some(change) => {
                self.sender().with_claimed_keyless(claim, Some(self.sender().pair_with(&claim.key, change)?))?
            }
        };
        self.sender().request(id, claim.pairs(pair))
    }

    /// Merges a pair for which `writer` awaits an acknowledgement from the member `local`. Returns `true` if it is due.
    pub(crate) fn merge_acked_pair(
        &mut self,
        now: Now,
        pair: Result<ExtendedPair, PairError>,
        writer: &NodeName,
        local: Option<NodeName>,
    ) -> bool {
        let Ok(sent) = pair else {
            self.stats.invalid_pair += 1;
            return false;
        };
        let states_absence =
            sent.is_absent() && sent.added.keyless_tombstones.is_empty() && sent.added.asked_micros > 0;
        let response =
            if states_absence { self.response_to_absence(now, &sent) } else { self.merge_claimed(now, &sent) };
        if matches!(response, Response::SendState)
            && let Some((from, pair)) = local.zip(self.sender().state_for(&sent))
        {
            let body = CompactMessage::Entries { is_response: true, pairs: framed(&pair) };
            let bytes = Compact { from, body }.encode();
            self.contents.lock().outputs.push_back(Output::Send(Outbound::ToMember { to: writer.clone(), bytes }));
        }
        matches!(response, Response::Acknowledge)
    }

    fn merge_claimed(&mut self, now: Now, pair: &ExtendedPair) -> Response {
        let result = self.merge_pair(now, Some(pair), Source::Broadcast);
        if result == Ok(Outcome::Refused) || !self.holds_keyless_of(now, pair) {
            return Response::None;
        }
        if pair.is_absent() && !pair.added.keyless_tombstones.is_empty() {
            return Response::Acknowledge;
        }
        let stored =
            self.contents.lookup(&pair.key).filter(|_| !self.codecs.faults().in_quarantine(&pair.key, now.mono));
        stored.map_or(Response::None, |stored| Response::after_merge(now, &stored, pair))
    }
}

impl Sender<'_> {
    /// Returns the pair of the claimed key's whole state, which may be its absence.
    pub(crate) fn claimed_state(&self, claim: &Claim) -> Option<ExtendedPair> {
        let key = &claim.key;
        if let Some(slot) = self.contents.slot(key) {
            return self.with_claimed_keyless(claim, Some(self.contents.with_encoding(slot)?.pair().ok()?));
        }
        let absence = || Some(ExtendedPair::absent(key, self.codecs.of_key(key)?.id()));
        self.with_claimed_keyless(claim, None).or_else(absence)
    }

    /// Returns the state that the writer of `sent` has missed. If both know the same creation of the key, only the
    /// written entries can have been removed.
    fn state_for(&self, sent: &ExtendedPair) -> Option<ExtendedPair> {
        let written_entries = |stored: Stored| {
            let paths = decode(&*stored.codec, &sent.value, None).ok()?.paths()?;
            self.partial_pair(&sent.key, &stored, &paths)
        };
        let is_same_creation =
            |stored: &Stored| !sent.deleted && Liveness::of(sent, &stored.codec) == Ok(stored.liveness);
        let stored = self.contents.lookup(&sent.key).filter(is_same_creation);
        stored.and_then(written_entries).or_else(|| self.shared_pair(&sent.key))
    }

    /// Returns `true` if the claimed change is a small part of its key, and the key has no keyless tombstones to send.
    pub(crate) fn claims_small_part(&self, claim: &Claim) -> bool {
        let Some(stored) = self.contents.lookup(&claim.key) else { return false };
        let change = claim.change.as_ref().and_then(|change| stored.codec.encode(change).ok());
        let is_small = change.is_none_or(|change| change.len() < stored.size_bound / 4);
        is_small && !claim.has_keyless && self.shared_keyless(&claim.key).is_none()
    }

    fn with_claimed_keyless(&self, claim: &Claim, pair: Option<ExtendedPair>) -> Option<ExtendedPair> {
        // The tombstones of a claimed removal become keyless if an earlier delete arrives meanwhile.
        let keyless =
            if claim.has_keyless { self.contents.keyless(&claim.key) } else { self.shared_keyless(&claim.key) };
        with_keyless(&claim.key, pair, keyless)
    }

    fn pair_with(&self, key: &str, change: &Value) -> Option<ExtendedPair> {
        let stored = self.contents.lookup(key)?;
        stored.pair(key, stored.repeatable(change)).ok()
    }

    fn request(&self, id: u64, pairs: Bytes) -> Option<Bytes> {
        Some(Compact { from: self.config.node.clone()?, body: CompactMessage::Store { id, pairs } }.encode())
    }
}

impl Response {
    /// Decides on a request by comparing its pair with the key after the merge. That is simpler than tracking the many
    /// reasons why a pair can be dropped.
    fn after_merge(now: Now, stored: &Stored, pair: &ExtendedPair) -> Self {
        let held = stored.liveness;
        let Ok(sent) = Liveness::of(pair, &stored.codec) else { return Self::None };
        let latest = held.merge(sent, &stored.codec);
        if stored.codec.id() != pair.codec {
            return Self::None;
        }
        if latest.splits(sent) {
            return Self::SendState;
        }
        if latest != held {
            return Self::None;
        }

        // A request without a time cannot be ordered against a removal.
        let asked = pair.added.asked_micros;
        let unless_earlier =
            |event: i64| match asked > 0 && stored.codec.holds_values() && may_precede(event, asked, now) {
                true => Self::SendState,
                false => Self::Acknowledge,
            };
        if sent.deleted {
            return if held.deleted { Self::Acknowledge } else { unless_earlier(held.since_micros) };
        }
        if held.ignores(sent) {
            return unless_earlier(held.delete_time());
        }

        let value = match stored.is_identical(pair, sent) && !held.deleted {
            true => Ok(stored.value.clone()),
            false => decode(&*stored.codec, &pair.value, Some(&stored.value)),
        };
        let Ok(value) = value else { return Self::None };
        if !held.deleted && !matches!(combine::merged(&*stored.codec, stored.whole(), &value, now), Ok(None)) {
            return Self::None;
        }
        let removal = if held.deleted { Some(held.delete_time()) } else { stored.whole().removal_of(&value) };
        removal.map_or(Self::Acknowledge, unless_earlier)
    }
}
