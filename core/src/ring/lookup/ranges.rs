//! The key ranges that an instance serves, and how they move between two snapshots.
//!
//! The token space is split at the tokens of both snapshots, so each piece has one replica set before and one after.
//! Health is ignored: an unresponsive instance keeps its keys until it is removed, because its data has not moved.

use std::iter::Peekable;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::operation::Operation;
use super::ring_instance::RingInstance;
use super::snapshot::Snapshot;
use super::topology::{Members, Topology};
use crate::shared_map::Cursor;

#[cfg(test)]
mod tests;

/// An inclusive range of keys. A range that wraps around the end of the token space is represented as two ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyRange {
    /// The first key.
    pub start: u32,
    /// The last key.
    pub end: u32,
}

impl KeyRange {
    /// Returns the number of keys in the range, from 1 to 2^32.
    #[must_use]
    pub fn keys(self) -> u64 {
        u64::from(self.end) - u64::from(self.start) + 1
    }

    /// Returns `true` if the range contains the key.
    #[must_use]
    pub fn contains(self, key: u32) -> bool {
        (self.start..=self.end).contains(&key)
    }

    /// Extends this range by `next` if they are adjacent, and returns whether it did.
    fn join(&mut self, next: Self) -> bool {
        let adjoins = self.end.checked_add(1) == Some(next.start);
        if adjoins {
            self.end = next.end;
        }
        adjoins
    }
}

/// How an instance's role for a key range changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
#[non_exhaustive]
pub enum Shift {
    /// The instance became a replica.
    Gained,
    /// The instance is no longer a replica.
    Lost,
    /// The instance was a later replica and became the first.
    BecamePrimary,
    /// The instance was the first replica and became a later one.
    NoLongerPrimary,
}

/// A key range whose replicas changed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RangeMove {
    /// The keys.
    pub range: KeyRange,
    /// The ids of the previous replicas, in order. Empty if the ring was empty.
    pub from: Vec<Arc<str>>,
    /// The ids of the new replicas, in order.
    pub to: Vec<Arc<str>>,
}

impl RangeMove {
    /// Returns how the move affects one instance, or `None` if it does not.
    #[must_use]
    pub fn shift(&self, id: &str) -> Option<Shift> {
        let place = |ids: &[Arc<str>]| ids.iter().position(|one| **one == *id);
        shift(place(&self.from), place(&self.to))
    }
}

/// Classifies a change in an instance's position among the replicas.
fn shift(before: Option<usize>, after: Option<usize>) -> Option<Shift> {
    match (before, after) {
        (None, Some(_)) => Some(Shift::Gained),
        (Some(_), None) => Some(Shift::Lost),
        (Some(1..), Some(0)) => Some(Shift::BecamePrimary),
        (Some(0), Some(1..)) => Some(Shift::NoLongerPrimary),
        _ => None,
    }
}

impl Snapshot {
    /// Returns the key ranges for which an instance is a replica, regardless of health. The ranges are sorted and not
    /// adjacent, and empty for an unknown instance. For [`Operation::Write`] and [`Operation::Read`], they include the
    /// ranges in which it extends the replica set for a joining or leaving instance.
    ///
    /// Visits every token of the ring.
    #[must_use]
    pub fn owned(&self, id: &str, op: Operation) -> Vec<KeyRange> {
        let Some(number) = self.number_of(id) else { return Vec::new() };
        let mut owned: Vec<KeyRange> = Vec::new();
        for piece in Segments::of(self, self, op).filter(|piece| piece.after.contains(&number)) {
            if !owned.last_mut().is_some_and(|last| last.join(piece.range)) {
                owned.push(piece.range);
            }
        }
        owned
    }

    /// Returns the ranges whose replicas differ from those in `before`, in key order.
    ///
    /// If one snapshot was derived from the other, the cost is proportional to the change. For unrelated snapshots, or
    /// while an instance's state extends replica sets for `op`, it visits every token of both.
    #[must_use]
    pub fn moved_since(&self, before: &Self, op: Operation) -> Vec<RangeMove> {
        self.moves(before, op, |_| true)
    }

    /// Returns the moves from [`Snapshot::moved_since`] that affect one instance: ranges that it gained or lost, or for
    /// which it became or ceased to be the first replica.
    #[must_use]
    pub fn moved_for(&self, id: &str, before: &Self, op: Operation) -> Vec<RangeMove> {
        let (old, new) = (before.number_of(id), self.number_of(id));
        let place = |number: Option<u32>, members: &Members| members.iter().position(|one| Some(*one) == number);
        self.moves(before, op, |piece| shift(place(old, &piece.before), place(new, &piece.after)).is_some())
    }

    fn moves(&self, before: &Self, op: Operation, counts: impl Fn(&Segment) -> bool) -> Vec<RangeMove> {
        let mut moves: Vec<RangeMove> = Vec::new();
        if self.shares_layout_with(before) {
            return moves;
        }
        let known = self.numbers_in(before);
        // Remember the previous segment. An adjacent segment with the same replicas then extends the last move, which
        // avoids allocating new id lists.
        let mut last: Option<Segment> = None;
        let differs = |piece: &Segment| !same(&piece.before, &piece.after, &known);
        for piece in Segments::of(before, self, op).skipping_shared().filter(|piece| differs(piece) && counts(piece)) {
            let continues = last.as_ref().is_some_and(|last| last.before == piece.before && last.after == piece.after);
            if !(continues && moves.last_mut().is_some_and(|last| last.range.join(piece.range))) {
                let (from, to) = (before.ids(&piece.before), self.ids(&piece.after));
                moves.push(RangeMove { range: piece.range, from, to });
            }
            last = Some(piece);
        }
        moves
    }

    /// Returns how many of the 2^32 keys have different replicas, or a different replica order, in `other`. Ignores
    /// health. This measures the effect of changing the ring or the store that it is read from.
    #[must_use]
    pub fn owners_changed(&self, other: &Self) -> u64 {
        if self.shares_layout_with(other) {
            return 0;
        }
        let known = self.numbers_in(other);
        let pieces = Segments::of(other, self, Operation::Write).skipping_shared();
        pieces.filter(|piece| !same(&piece.before, &piece.after, &known)).map(|piece| piece.range.keys()).sum()
    }

    fn ids(&self, members: &Members) -> Vec<Arc<str>> {
        members.iter().map(|number| self.at(*number).id.clone()).collect()
    }

    /// Maps instance numbers to those in `other`, so that ids are compared once rather than for every piece.
    fn numbers_in(&self, other: &Self) -> Vec<Option<u32>> {
        let number = |one: &RingInstance| other.number_of(&one.id);
        (0..self.numbers() as u32).map(|own| self.get_number(own).and_then(number)).collect()
    }
}

fn same(before: &Members, after: &Members, known: &[Option<u32>]) -> bool {
    before.len() == after.len() && before.iter().zip(after).all(|(old, new)| known[*new as usize] == Some(*old))
}

/// A key range with one replica set before and one after.
pub(crate) struct Segment {
    pub(crate) range: KeyRange,
    pub(crate) before: Members,
    pub(crate) after: Members,
}

/// An iterator over the segments of the token space, starting at key 0.
pub(crate) struct Segments<'a> {
    rings: [&'a Topology; 2],
    op: Operation,
    /// The remaining tokens of each ring.
    tokens: [Peekable<Cursor<'a, u32, u32>>; 2],
    start: Option<u32>,
    /// Whether to skip segments that are known to have the same replicas in both rings.
    skips: bool,
}

impl<'a> Segments<'a> {
    pub(crate) fn of(before: &'a Snapshot, after: &'a Snapshot, op: Operation) -> Self {
        let rings = [before.topology(), after.topology()];
        Self { rings, op, tokens: rings.map(|ring| ring.tokens_from(0).peekable()), start: Some(0), skips: false }
    }

    /// Skips the segments for which the two rings share the same index data.
    fn skipping_shared(self) -> Self {
        Self { skips: true, ..self }
    }

    /// Advances past the index chunks that both rings share.
    fn skip(&mut self) {
        let [before, after] = self.rings;
        while let Some(end) = self.start.and_then(|start| after.shared_until(before, start, self.op)) {
            self.start = end.checked_add(1);
            self.tokens = self.rings.map(|ring| ring.tokens_from(self.start.unwrap_or(u32::MAX)).peekable());
        }
    }
}

impl Iterator for Segments<'_> {
    type Item = Segment;

    fn next(&mut self) -> Option<Segment> {
        if self.skips {
            self.skip();
        }
        let start = self.start?;
        let mut next: Option<u32> = None;
        for tokens in &mut self.tokens {
            while tokens.next_if(|(token, _)| **token <= start).is_some() {}
            next = next.into_iter().chain(tokens.peek().map(|(token, _)| **token)).min();
        }
        self.start = next;
        let range = KeyRange { start, end: next.map_or(u32::MAX, |next| next - 1) };
        // All keys in the segment have the same replicas. The middle key is fastest to look up, because the index
        // cannot resolve keys close to a token.
        let key = start + (range.end - start) / 2;
        let [before, after] = self.rings.map(|ring| ring.replicas(key, self.op));
        Some(Segment { range, before, after })
    }
}
