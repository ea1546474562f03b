//! Mergeable values, and the type-erased form that stores use.

use std::any::{Any, TypeId};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock};

use super::panic_guard::{Label, Panicked, guarded};
use super::undecodable::Undecodable;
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

    /// Returns `true` if this change is known to remove an entry of `stored`, which saves comparing the whole values.
    /// Only built-in types implement this, and it may change.
    #[doc(hidden)]
    fn removes_from(&self, stored: &Self) -> bool {
        let _ = stored;
        false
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
pub struct Value(Arc<dyn Erased>);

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

trait Erased: Send + Sync {
    fn type_of(&self) -> TypeId;
    fn as_any(&self) -> &dyn Any;
    fn label(&self) -> &OnceLock<Arc<Label>>;
    fn debug(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result;
    fn join(&self, other: &dyn Erased, now: Now) -> Result<Option<(Value, Value)>, ValueError>;
    fn delta(&self, base: Option<&dyn Erased>, now: Now) -> Result<Option<Value>, ValueError>;
    fn content(&self) -> Result<Vec<String>, Panicked>;
    fn without_tombstones(&self, before: Option<i64>) -> Result<(Value, usize), Panicked>;
    fn forgotten(&self, earlier: Option<&dyn Erased>, before: Option<i64>) -> Result<Option<Value>, Panicked>;
    fn is_empty(&self) -> Result<bool, Panicked>;
    fn undecodable(&self) -> Option<&Undecodable>;
    fn with_stamps(&self, keep: &mut dyn FnMut(i64) -> bool) -> Option<Value>;
    fn removal_of(&self, change: &dyn Erased) -> Option<i64>;
    fn recreated_after(&self, other: &dyn Erased, forgotten: ForgottenRemovals) -> Option<Value>;
    fn removes_from(&self, stored: &dyn Erased) -> bool;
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

/// Wraps an application value, and catches panics in every call to its code.
struct Guarded<T: Mergeable> {
    /// The application's value. Always `Some` until `Drop` takes it, to catch a panic in its destructor.
    value: Option<T>,
    /// The value's key, once known. Derived values inherit it.
    label: OnceLock<Arc<Label>>,
    /// Exists if the value may hold undecodable entries. Derived values inherit it.
    search: Option<Box<Search<T>>>,
}

/// A search for undecodable entries, which runs when its result is first needed.
struct Search<T> {
    run: fn(&T) -> Option<Undecodable>,
    found: OnceLock<Option<Undecodable>>,
}

impl<T> Search<T> {
    fn new(run: fn(&T) -> Option<Undecodable>) -> Box<Self> {
        Box::new(Self { run, found: OnceLock::new() })
    }
}

impl<T: Mergeable> Guarded<T> {
    /// Calls the type's code and records a panic under the key.
    fn run<R>(&self, operation: &'static str, f: impl FnOnce(&T) -> R) -> Result<R, Panicked> {
        let Some(value) = &self.value else {
            return Err(Panicked { operation, message: "the value was already dropped".to_owned() });
        };
        let result = guarded(operation, || f(value));
        if let (Err(fault), Some(label)) = (&result, self.label.get()) {
            label.record(fault);
        }
        result
    }

    /// Wraps a value that was computed from this one and `other`.
    fn derived(&self, value: T, other: Option<&dyn Erased>) -> Self {
        let search = self.next_search().or_else(|| other?.as_any().downcast_ref::<Self>()?.next_search());
        Self { value: Some(value), label: self.label.clone(), search }
    }

    fn wrap(&self, value: T, other: Option<&dyn Erased>) -> Value {
        Value(Arc::new(self.derived(value, other)))
    }

    /// Returns the search for a derived value, or `None` if this value is known to have no undecodable entries.
    fn next_search(&self) -> Option<Box<Search<T>>> {
        let search = self.search.as_ref().filter(|search| search.found.get() != Some(&None))?;
        Some(Search::new(search.run))
    }
}

impl<T: Mergeable> Drop for Guarded<T> {
    fn drop(&mut self) {
        let value = self.value.take();
        // Catch panics, because the last clone may be dropped anywhere, including under a lock or during unwinding.
        if let (Err(fault), Some(label)) = (guarded("drop", move || drop(value)), self.label.get()) {
            label.record(&fault);
        }
    }
}

/// Downcasts the other value to `T`.
fn typed<T: Mergeable>(other: &dyn Erased) -> Result<&T, TypeMismatch> {
    other.as_any().downcast_ref::<Guarded<T>>().and_then(|other| other.value.as_ref()).ok_or(TypeMismatch)
}

impl<T: Mergeable> Erased for Guarded<T> {
    fn type_of(&self) -> TypeId {
        TypeId::of::<T>()
    }

    fn as_any(&self) -> &dyn Any {
        self
    }

    fn label(&self) -> &OnceLock<Arc<Label>> {
        &self.label
    }

    fn debug(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.run("Debug", |value| fmt::Debug::fmt(value, &mut *f)) {
            Ok(result) => result,
            Err(fault) => write!(f, "<{fault}>"),
        }
    }

    fn join(&self, other: &dyn Erased, now: Now) -> Result<Option<(Value, Value)>, ValueError> {
        let update = typed::<T>(other)?;
        if let (None, Some(label)) = (self.label.get(), other.label().get()) {
            let _ = self.label.set(label.clone());
        }
        Ok(self.run("join", |value| {
            // Wrap the clone first, so that it is dropped safely if the join panics.
            let mut joined = self.derived(value.clone(), Some(other));
            let change = joined.value.as_mut().and_then(|joined| joined.join(update, now))?;
            let change = self.wrap(change, Some(other));
            Some((Value(Arc::new(joined)), change))
        })?)
    }

    fn delta(&self, base: Option<&dyn Erased>, now: Now) -> Result<Option<Value>, ValueError> {
        let typed_base = base.map(typed::<T>).transpose()?;
        Ok(self.run("delta", |value| value.delta(typed_base, now).map(|delta| self.wrap(delta, base)))?)
    }

    fn content(&self) -> Result<Vec<String>, Panicked> {
        self.run("content", Mergeable::content)
    }

    fn without_tombstones(&self, before: Option<i64>) -> Result<(Value, usize), Panicked> {
        self.run("remove_tombstones", |value| {
            let mut copy = self.derived(value.clone(), None);
            let removed = copy.value.as_mut().map_or(0, |copy| copy.remove_tombstones(before));
            (Value(Arc::new(copy)), removed)
        })
    }

    fn forgotten(&self, earlier: Option<&dyn Erased>, before: Option<i64>) -> Result<Option<Value>, Panicked> {
        let earlier = earlier.and_then(|earlier| typed::<T>(earlier).ok());
        self.run("forgotten", |value| value.forgotten(earlier, before).map(|forgotten| self.wrap(forgotten, None)))
    }

    fn is_empty(&self) -> Result<bool, Panicked> {
        self.run("is_empty", Mergeable::is_empty)
    }

    fn undecodable(&self) -> Option<&Undecodable> {
        let search = self.search.as_ref()?;
        search.found.get_or_init(|| self.run("encode", search.run).ok().flatten()).as_ref()
    }

    fn with_stamps(&self, keep: &mut dyn FnMut(i64) -> bool) -> Option<Value> {
        let filter = |value: &T| {
            let mut copy = self.derived(value.clone(), None);
            copy.value.as_mut()?.retain_stamps(keep).then(|| Value(Arc::new(copy)))
        };
        self.run("Clone", filter).ok()?
    }

    fn removal_of(&self, change: &dyn Erased) -> Option<i64> {
        self.value.as_ref()?.removal_of(typed::<T>(change).ok()?)
    }

    fn recreated_after(&self, other: &dyn Erased, forgotten: ForgottenRemovals) -> Option<Value> {
        let other = typed::<T>(other).ok()?;
        let part = self.run("Clone", |value| value.recreated_after(other, forgotten)).ok()??;
        Some(self.wrap(part, None))
    }

    fn removes_from(&self, stored: &dyn Erased) -> bool {
        self.value.as_ref().zip(typed::<T>(stored).ok()).is_some_and(|(change, stored)| change.removes_from(stored))
    }
}

impl Value {
    /// Wraps a value.
    pub fn new<T: Mergeable>(value: T) -> Self {
        Self(Arc::new(Guarded { value: Some(value), label: OnceLock::new(), search: None }))
    }

    /// Wraps a value that has undecodable entries. `search` finds them in this value and in those derived from it.
    pub(super) fn partly_decoded<T: Mergeable>(value: T, search: fn(&T) -> Option<Undecodable>) -> Self {
        Self(Arc::new(Guarded { value: Some(value), label: OnceLock::new(), search: Some(Search::new(search)) }))
    }

    /// Returns the entries that this node cannot decode. Takes constant time unless the value derives from one that
    /// had any.
    pub(super) fn undecodable(&self) -> Option<&Undecodable> {
        self.0.undecodable()
    }

    /// Returns a reference to the value if it is a `T`.
    #[must_use]
    pub fn downcast_ref<T: Mergeable>(&self) -> Option<&T> {
        typed(&*self.0).ok()
    }

    /// Returns `true` if the value is a `T`.
    #[must_use]
    pub fn is<T: Mergeable>(&self) -> bool {
        self.0.type_of() == TypeId::of::<T>()
    }

    /// Returns `true` if both are clones of the same value.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Labels the value with its key, unless it already has a label.
    pub(super) fn set_label(&self, label: &Arc<Label>) {
        if self.0.label().get().is_none() {
            let _ = self.0.label().set(label.clone());
        }
    }

    /// Joins two values.
    ///
    /// # Errors
    /// Returns [`ValueError`] if the values have different types or the type's code panicked. Neither is changed.
    pub fn join(&self, other: &Self, now: Now) -> Result<Joined, ValueError> {
        Ok(match self.0.join(&*other.0, now)? {
            Some((value, change)) => Joined { value, change: Some(change) },
            None => Joined { value: self.clone(), change: None },
        })
    }

    /// Returns the value to join into `base` to obtain this one; see [`Mergeable::delta`].
    ///
    /// # Errors
    /// Returns [`ValueError`] if `base` has a different type or the type's code panicked.
    pub fn delta(&self, base: Option<&Self>, now: Now) -> Result<Option<Self>, ValueError> {
        self.0.delta(base.map(|base| &*base.0), now)
    }

    /// Returns the names of the entries, or an empty list if the type's code panicked.
    #[must_use]
    pub fn content(&self) -> Vec<String> {
        self.try_content().unwrap_or_default()
    }

    /// Like [`Value::content`], but returns a panic as an error.
    pub(crate) fn try_content(&self) -> Result<Vec<String>, Panicked> {
        self.0.content()
    }

    /// Returns a copy without tombstones older than `before_unix_secs` (without any for `None`), and the number
    /// removed. If the type's code panics, returns the value unchanged.
    #[must_use]
    pub fn without_tombstones(&self, before_unix_secs: Option<i64>) -> (Self, usize) {
        self.try_without_tombstones(before_unix_secs).unwrap_or_else(|_| (self.clone(), 0))
    }

    /// Like [`Value::without_tombstones`], but returns a panic as an error.
    pub fn try_without_tombstones(&self, before_unix_secs: Option<i64>) -> Result<(Self, usize), Panicked> {
        self.0.without_tombstones(before_unix_secs)
    }

    /// Returns the tombstones that [`Value::without_tombstones`] removes, joined with `earlier`; see
    /// [`Mergeable::forgotten`]. If the type's code panics, returns `earlier`.
    #[must_use]
    pub fn forgotten(&self, earlier: Option<&Self>, before_unix_secs: Option<i64>) -> Option<Self> {
        let forgotten = self.0.forgotten(earlier.map(|earlier| &*earlier.0), before_unix_secs);
        forgotten.unwrap_or_else(|_| earlier.cloned())
    }

    /// Returns `true` if the value has no entries and no tombstones. Returns `false` if the type's code panicked.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty().unwrap_or(false)
    }

    /// Returns the entries and tombstones whose stamps `keep` accepts, or `None` unless the type is last-writer-wins.
    pub(crate) fn with_stamps(&self, mut keep: impl FnMut(i64) -> bool) -> Option<Self> {
        self.0.with_stamps(&mut keep)
    }

    /// See [`Mergeable::removal_of`].
    pub(super) fn removal_of(&self, change: &Self) -> Option<i64> {
        self.0.removal_of(&*change.0)
    }

    /// See [`Mergeable::recreated_after`].
    pub(super) fn recreated_after(&self, other: &Self, forgotten: ForgottenRemovals) -> Option<Self> {
        self.0.recreated_after(&*other.0, forgotten)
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
        if self.0.removes_from(&*stored.0) {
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
        self.0.debug(f)
    }
}
