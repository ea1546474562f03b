//! Joins two copies of a key, of which either may have missed a creation or a delete.
//!
//! A *row* is everything that decides the order of a key's changes: its liveness, its content, and its
//! [keyless tombstones](super::keyless). All three are saved and sent to peers, so a restart loses none of them. The
//! store and the model in `gossip/tests/order_model.rs` both call [`join`].
//!
//! For example, node A deletes a key at time 1, node B writes its entry `x` at 2, and node C removes `x` at 3 without
//! having the key. In whichever order the three rows are joined, the key exists and `x` is removed.

use crate::clock::Now;
use crate::kv::codec::KeyCodec;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::value::{Value, ValueError};

/// The operations that [`join`] needs from a key's content. Stamps are microseconds since the Unix epoch.
pub(crate) trait Entries: Clone {
    fn joined(&self, other: &Self, now: Now) -> Result<Self, ValueError>;
    /// Returns the entries and tombstones whose stamps `keep` accepts, or `None` if the type has no stamps.
    fn stamped(&self, keep: impl Fn(i64) -> bool) -> Option<Self>;
    /// Returns the tombstones, or `None` if there are none.
    fn tombstones(&self, now: Now) -> Option<Self>;
    fn is_empty(&self) -> bool;
}

/// One copy of a key. The default is a key that the node does not know.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Row<E> {
    pub(crate) liveness: Liveness,
    /// `None` for a missing or deleted key.
    pub(crate) content: Option<E>,
    pub(crate) keyless: Option<E>,
}

/// The result of [`join`]. It describes the content as a change, because the store merges and broadcasts only that.
pub(crate) struct Joined<E> {
    pub(crate) liveness: Liveness,
    /// Whether the local content stays. Otherwise `added` is the whole content.
    pub(crate) keeps_local: bool,
    /// The entries to merge into the content. `None` if the key is missing or deleted, or if there are none.
    pub(crate) added: Option<E>,
    /// The keyless tombstones that the join moves into the content. They are a part of `added`.
    pub(crate) applied: Option<E>,
    pub(crate) keyless: Option<E>,
    /// Whether the join discards changes that follow the last delete. Their writer may [repeat](super::order) them.
    pub(crate) discards_later: bool,
}

/// What the last delete leaves of a copy's content.
enum Remainder<E> {
    All,
    Part(E),
    Nothing,
    /// The copy is from both sides of the delete, and has no stamps that could tell its parts apart.
    Inseparable,
}

/// Joins a peer's row into the local one.
pub(crate) fn join<E: Entries>(
    local: &Row<E>,
    sent: &Row<E>,
    codec: &KeyCodec,
    now: Now,
) -> Result<Joined<E>, ValueError> {
    let merged = local.liveness.merge(sent.liveness, codec);
    let of_local = local.remainder(merged, merged.discards(local.liveness));
    let of_sent = sent.remainder(merged, merged.ignores(sent.liveness));
    // An inseparable copy is discarded together with its creation.
    let liveness = match (&of_local, &of_sent) {
        (Remainder::Inseparable, _) => sent.liveness,
        (_, Remainder::Inseparable) => local.liveness,
        _ => merged,
    };
    let keeps_local = matches!(of_local, Remainder::All);

    let mut added = match of_local {
        Remainder::Part(part) => Some(part),
        _ => None,
    };
    match of_sent {
        Remainder::All => added = union(added, sent.content.clone(), now)?,
        Remainder::Part(part) => added = union(added, Some(part), now)?,
        Remainder::Nothing | Remainder::Inseparable => {}
    }

    let mut keyless = union(local.keyless.clone(), sent.keyless.clone(), now)?;
    let mut discards_later = false;
    for later in [local, sent].into_iter().filter_map(|row| row.discarded_after(liveness)) {
        discards_later = true;
        keyless = union(keyless, later.tombstones(now), now)?;
    }
    let deleted_at = liveness.delete_time();
    // Content that was created after a removal keeps its entries whatever their stamps, as an import must.
    let applies = |stamp: i64| (keeps_local || added.is_some()) && stamp >= liveness.since_micros;
    let applied = select(keyless.as_ref(), |stamp| stamp > deleted_at && applies(stamp));
    let keyless = select(keyless.as_ref(), |stamp| stamp > deleted_at && !applies(stamp));

    let added = union(added, applied.clone(), now)?;
    Ok(Joined { liveness, keeps_local, added, applied, keyless, discards_later })
}

impl<E: Entries> Row<E> {
    fn remainder(&self, latest: Liveness, is_discarded: bool) -> Remainder<E> {
        let Some(content) = self.content.as_ref().filter(|_| !latest.deleted && !is_discarded) else {
            return Remainder::Nothing;
        };
        if !latest.splits(self.liveness) {
            return Remainder::All;
        }
        content.stamped(|stamp| stamp > latest.delete_micros).map_or(Remainder::Inseparable, Remainder::Part)
    }

    /// Returns the changes that follow a delete that discards this copy. A replacement has no exact time, and
    /// discards them too.
    fn discarded_after(&self, latest: Liveness) -> Option<E> {
        let is_discarded = latest.deleted || latest.ignores(self.liveness);
        let content = self.content.as_ref().filter(|_| is_discarded && latest.delete_micros > 0)?;
        select(Some(content), |stamp| stamp > latest.delete_micros)
    }
}

fn union<E: Entries>(one: Option<E>, other: Option<E>, now: Now) -> Result<Option<E>, ValueError> {
    match (one, other) {
        (Some(one), Some(other)) => one.joined(&other, now).map(Some),
        (one, other) => Ok(one.or(other)),
    }
}

fn select<E: Entries>(entries: Option<&E>, keep: impl Fn(i64) -> bool) -> Option<E> {
    entries?.stamped(keep).filter(|selected| !selected.is_empty())
}

impl Entries for Value {
    fn joined(&self, other: &Self, now: Now) -> Result<Self, ValueError> {
        Ok(self.join(other, now)?.value)
    }

    fn stamped(&self, keep: impl Fn(i64) -> bool) -> Option<Self> {
        self.with_stamps(keep)
    }

    fn tombstones(&self, now: Now) -> Option<Self> {
        self.minus(&self.without_tombstones(None).0, now)
    }

    fn is_empty(&self) -> bool {
        self.is_empty()
    }
}
