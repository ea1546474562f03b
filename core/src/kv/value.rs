//! Mergeable values, and the type-erased form that stores use.

mod erased;
mod undecodable;

use std::any::TypeId;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use self::erased::{Erased, Form, Guarded, typed};
pub use self::undecodable::Undecodable;
use super::panic_guard::{Label, Panicked};
use crate::clock::Now;

/// A value that replicas can change independently and then merge (a join-semilattice).
///
/// `join` must be idempotent, commutative and associative. [`Mergeable::delta`] must satisfy
/// `base.join(new.delta(base)) ⊒ new`, and must turn entries missing from `new` into explicit tombstones. A join never
/// treats a missing entry as a removal.
///
/// A node catches panics in these methods and in `Clone`, `Debug` and `Drop`. It skips the value being handled and
/// reports the key as a problem. It cannot recover from code that never returns or overflows the stack, or from any
/// panic in a binary built with `panic = "abort"`.
pub trait Mergeable: Clone + fmt::Debug + Send + Sync + 'static {
    /// Joins `other` into `self`. Returns the change as a value to propagate, or `None` if nothing changed.
    fn join(&mut self, other: &Self, now: Now) -> Option<Self>;

    /// Returns the value to join into `base` to obtain `self`, or `None` if the two are equal. A `base` of `None`
    /// counts as empty. Entries of `base` that `self` lacks become tombstones with the timestamp `now`.
    fn delta(&self, base: Option<&Self>, now: Now) -> Option<Self>;

    /// Returns the names of the value's entries. The broadcast queue uses them to drop an older broadcast when a newer
    /// one contains all the same entries.
    fn content(&self) -> Vec<String>;

    /// Returns the names of the entries written or removed since this value was cloned from `earlier`, for
    /// [`Kv::watch_changes`](super::Kv::watch_changes). The default returns every name in either value, which is always
    /// correct but saves watchers no work.
    fn changed_since(&self, earlier: &Self) -> Vec<String> {
        let names: BTreeSet<String> = self.content().into_iter().chain(earlier.content()).collect();
        names.into_iter().collect()
    }

    /// Returns a copy with only the named entries and tombstones, skipping the names that the value lacks. Joining the
    /// parts for all names in [`Mergeable::content`] must give the value again.
    ///
    /// Gossip then repairs a large value by sending only the entries that differ. With the default, `None`, it sends
    /// the whole value.
    fn part(&self, names: &[&str]) -> Option<Self> {
        let _ = names;
        None
    }

    /// Removes tombstones older than `before_unix_secs`, or all of them for `None`, and returns their number. The
    /// default removes none, which suits types without removals.
    fn remove_tombstones(&mut self, before_unix_secs: Option<i64>) -> usize {
        let _ = before_unix_secs;
        0
    }

    /// Returns the tombstones that [`Mergeable::remove_tombstones`] would remove, joined with `earlier`, the result of
    /// the previous call. The store keeps the result so that it can refuse removed entries that reappear. The result's
    /// size must be bounded. The default is `None`, for types that do not need this.
    fn forgotten(&self, earlier: Option<&Self>, before_unix_secs: Option<i64>) -> Option<Self> {
        let _ = (earlier, before_unix_secs);
        None
    }

    /// Returns `true` if the value has no entries and no tombstones, so that it need not be stored. The default is
    /// `false`.
    fn is_empty(&self) -> bool {
        false
    }

    /// Keeps the entries and tombstones whose stamps `keep` accepts. Returns `false` if some part of the value has no
    /// stamp. Only the built-in last-writer-wins types implement this, and it may change.
    #[doc(hidden)]
    fn retain_stamps(&mut self, keep: &mut dyn FnMut(i64) -> bool) -> bool {
        let _ = keep;
        false
    }

    /// Returns the time of the earliest removal that discards a part of `change` whenever that was written, in
    /// microseconds since the Unix epoch. Only built-in types implement this, and it may change.
    #[doc(hidden)]
    fn removal_of(&self, change: &Self) -> Option<i64> {
        let _ = change;
        None
    }

    /// Returns the entries that were created after one of the `forgotten` removals that `other` still records, in a
    /// form that `other` accepts. Only built-in types implement this, and it may change.
    #[doc(hidden)]
    fn recreated_after(&self, other: &Self, forgotten: ForgottenRemovals) -> Option<Self> {
        let _ = (other, forgotten);
        None
    }

    /// Returns the entries that the tombstones of `other` remove, with stamps just after those. Only built-in
    /// last-writer-wins types implement this, and it may change.
    #[doc(hidden)]
    fn stamped_after(&self, other: &Self) -> Option<Self> {
        let _ = other;
        None
    }

    /// Returns `true` if this change is known to remove an entry of `stored`, which saves comparing the whole values.
    /// Only built-in types implement this, and it may change.
    #[doc(hidden)]
    fn removes_from(&self, stored: &Self) -> bool {
        let _ = stored;
        false
    }

    /// Like [`Mergeable::content`], but also names the entries of nested maps. Only built-in types implement this, and
    /// it may change.
    #[doc(hidden)]
    fn paths(&self) -> Vec<String> {
        self.content()
    }

    /// Like [`Mergeable::part`], for [paths](Mergeable::paths). Only built-in types implement this, and it may change.
    #[doc(hidden)]
    fn part_at(&self, paths: &[&str]) -> Option<Self> {
        self.part(paths)
    }

    /// Returns at least the paths at which the two values differ, including tombstones and stamps. Returns `None` if
    /// that needs a visit to every entry. Only built-in types implement this, and it may change.
    #[doc(hidden)]
    fn changed_paths(&self, earlier: &Self) -> Option<Vec<String>> {
        let _ = earlier;
        None
    }
}

/// The result of [`Value::join`].
#[derive(Clone, Debug)]
pub struct Joined {
    /// The joined value.
    pub value: Value,
    /// The change, or `None` if the other value added nothing.
    pub change: Option<Value>,
}

/// A type-erased mergeable value. Immutable and cheap to clone.
#[derive(Clone)]
pub struct Value(Arc<dyn Form>);

/// A store's record that holds a value as bytes.
pub(super) trait Encoded: Send + Sync + 'static {
    /// Returns the value, which is decoded on first use.
    fn decoded(&self) -> &Value;
}

/// The error for two values of different types under one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the value's type differs from the type stored under this key; all nodes must use the same codec")]
pub struct TypeMismatch;

/// An error from joining or comparing two values. Neither value was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    /// The values have different types.
    #[error(transparent)]
    Type(#[from] TypeMismatch),
    /// The value type's code panicked.
    #[error(transparent)]
    Panicked(#[from] Panicked),
}

/// The removals that the writers of a copy may not have known, because their tombstones were dropped.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct ForgottenRemovals {
    /// They are earlier than this Unix second.
    pub(crate) before: i64,
    /// Whether that copy has dropped more tombstones than the other. This decides for entries without stamps.
    pub(crate) is_later_copy: bool,
}

impl Value {
    /// Wraps a value.
    pub fn new<T: Mergeable>(value: T) -> Self {
        Guarded::new(value, None).erase()
    }

    /// Wraps a value that has undecodable entries. `search` finds them in this value and in those derived from it.
    pub(super) fn partly_decoded<T: Mergeable>(value: T, search: fn(&T) -> Option<Undecodable>) -> Self {
        Guarded::new(value, Some(search)).erase()
    }

    /// Returns a value that is decoded when it is first used.
    pub(super) fn encoded(record: Arc<impl Encoded>) -> Self {
        Self(record)
    }

    /// Stands for bytes that a faulty codec rejects after it has accepted them. Every operation on it fails.
    pub(super) fn unreadable() -> Self {
        Guarded::<NoContent>::missing().erase()
    }

    fn is_encoded(&self) -> bool {
        self.0.is_encoded()
    }

    #[inline]
    fn erased(&self) -> &dyn Erased {
        self.0.erased()
    }

    /// Returns the entries that this node cannot decode. Takes constant time unless the value derives from one that
    /// had any.
    pub(super) fn undecodable(&self) -> Option<&Undecodable> {
        if self.is_encoded() { None } else { self.erased().undecodable() }
    }

    /// Returns a reference to the value if it is a `T`.
    #[must_use]
    pub fn downcast_ref<T: Mergeable>(&self) -> Option<&T> {
        typed(self.erased()).ok()
    }

    /// Returns `true` if the value is a `T`.
    #[must_use]
    pub fn is<T: Mergeable>(&self) -> bool {
        self.erased().type_of() == TypeId::of::<T>()
    }

    /// Returns `true` if both are clones of the same value.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        std::ptr::addr_eq(self.erased(), other.erased())
    }

    /// Labels the value with its key, unless it already has a label.
    pub(super) fn set_label(&self, label: &Arc<Label>) {
        if self.erased().label().get().is_none() {
            let _ = self.erased().label().set(label.clone());
        }
    }

    /// Joins two values.
    ///
    /// # Errors
    /// Returns [`ValueError`] if the values have different types or the type's code panicked. Neither is changed.
    #[doc(hidden)]
    pub fn join(&self, other: &Self, now: Now) -> Result<Joined, ValueError> {
        Ok(match self.erased().join(other.erased(), now)? {
            Some((value, change)) => Joined { value, change: Some(change) },
            None => Joined { value: self.clone(), change: None },
        })
    }

    /// Returns the value to join into `base` to obtain this one; see [`Mergeable::delta`].
    ///
    /// # Errors
    /// Returns [`ValueError`] if `base` has a different type or the type's code panicked.
    #[doc(hidden)]
    pub fn delta(&self, base: Option<&Self>, now: Now) -> Result<Option<Self>, ValueError> {
        self.erased().delta(base.map(Self::erased), now)
    }

    /// Returns the part of this value that `other` does not hold in that version or a later one. Returns `None` if
    /// there is no such part, or if the values cannot be joined.
    pub(crate) fn minus(&self, other: &Self, now: Now) -> Option<Self> {
        other.join(self, now).ok()?.change
    }

    /// Returns the names of the entries, or an empty list if the type's code panicked.
    #[must_use]
    pub fn content(&self) -> Vec<String> {
        self.try_content().unwrap_or_default()
    }

    /// Like [`Value::content`], but returns a panic as an error.
    pub(crate) fn try_content(&self) -> Result<Vec<String>, Panicked> {
        self.erased().content()
    }

    /// Returns a copy without tombstones older than `before_unix_secs` (without any for `None`), and the number
    /// removed. If the type's code panics, returns the value unchanged.
    #[doc(hidden)]
    #[must_use]
    pub fn without_tombstones(&self, before_unix_secs: Option<i64>) -> (Self, usize) {
        self.try_without_tombstones(before_unix_secs).unwrap_or_else(|_| (self.clone(), 0))
    }

    /// Like [`Value::without_tombstones`], but returns a panic as an error.
    #[doc(hidden)]
    pub fn try_without_tombstones(&self, before_unix_secs: Option<i64>) -> Result<(Self, usize), Panicked> {
        if self.is_encoded() {
            return Ok((self.clone(), 0));
        }
        self.erased().without_tombstones(before_unix_secs)
    }

    /// Returns the tombstones that [`Value::without_tombstones`] removes, joined with `earlier`; see
    /// [`Mergeable::forgotten`]. If the type's code panics, returns `earlier`.
    #[must_use]
    pub fn forgotten(&self, earlier: Option<&Self>, before_unix_secs: Option<i64>) -> Option<Self> {
        let forgotten = self.erased().forgotten(earlier.map(Self::erased), before_unix_secs);
        forgotten.unwrap_or_else(|_| earlier.cloned())
    }

    /// Returns `true` if the value has no entries and no tombstones. Returns `false` if the type's code panicked.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.erased().is_empty().unwrap_or(false)
    }

    /// Returns the entries and tombstones whose stamps `keep` accepts, or `None` unless the type is last-writer-wins.
    pub(crate) fn with_stamps(&self, mut keep: impl FnMut(i64) -> bool) -> Option<Self> {
        self.erased().with_stamps(&mut keep)
    }

    /// Returns `true` if every part of the value has a stamp.
    pub(crate) fn is_last_writer_wins(&self) -> bool {
        self.with_stamps(|_| true).is_some()
    }

    /// See [`Mergeable::removal_of`].
    pub(super) fn removal_of(&self, change: &Self) -> Option<i64> {
        self.erased().removal_of(change.erased())
    }

    /// See [`Mergeable::stamped_after`].
    pub(crate) fn stamped_after(&self, other: &Self) -> Option<Self> {
        self.erased().stamped_after(other.erased())
    }

    /// See [`Mergeable::recreated_after`].
    pub(super) fn recreated_after(&self, other: &Self, forgotten: ForgottenRemovals) -> Option<Self> {
        self.erased().recreated_after(other.erased(), forgotten)
    }

    /// See [`Mergeable::paths`]. Returns `None` if the type's code panicked.
    pub(super) fn paths(&self) -> Option<Vec<String>> {
        self.erased().paths()
    }

    /// See [`Mergeable::part_at`].
    pub(super) fn part_at(&self, paths: &[&str]) -> Option<Self> {
        self.erased().part_at(paths)
    }

    /// Returns `true` if the type can be [split into its entries](Mergeable::part).
    pub(super) fn has_parts(&self) -> bool {
        self.part_at(&[]).is_some()
    }

    /// See [`Mergeable::changed_paths`].
    pub(super) fn changed_paths(&self, earlier: &Self) -> Option<Vec<String>> {
        self.erased().changed_paths(earlier.erased())
    }

    /// Returns `true` if this change only removes entries that `stored` does not have.
    #[doc(hidden)]
    #[must_use]
    pub fn removes_only_absent(&self, stored: Option<&Self>, now: Now) -> bool {
        let (written, tombstones) = self.without_tombstones(None);
        if tombstones == 0 {
            return false;
        }
        let Some(stored) = stored else { return written.is_empty() || matches!(written.delta(None, now), Ok(None)) };
        if self.erased().removes_from(stored.erased()) {
            return false;
        }

        let Ok(joined) = stored.join(self, now) else { return false };
        let before = stored.without_tombstones(None).0;
        let after = joined.value.without_tombstones(None).0;
        let covers = |one: &Self, other: &Self| one.join(other, now).is_ok_and(|joined| joined.change.is_none());
        covers(&before, &after) && covers(&after, &before)
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.erased().debug(f)
    }
}

/// Stands for content that is not there, such as that of an old delete. Not every codec has an empty value.
#[derive(Clone, Debug)]
pub(crate) struct NoContent;

impl Mergeable for NoContent {
    fn join(&mut self, _: &Self, _: Now) -> Option<Self> {
        None
    }

    fn delta(&self, _: Option<&Self>, _: Now) -> Option<Self> {
        None
    }

    fn content(&self) -> Vec<String> {
        Vec::new()
    }
}
