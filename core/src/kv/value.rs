//! Values that can be merged, and the type-erased form in which stores pass them around.

use std::any::{Any, TypeId};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock};

use super::fault::{Label, Panicked, guarded};
use crate::clock::Now;

/// A value that replicas can change apart and join again: a join-semilattice.
///
/// `join` must be idempotent, commutative and associative; [`Mergeable::delta`] must satisfy
/// `base.join(new.delta(base)) ⊒ new`, with what `new` no longer has turned into explicit tombstones. Nothing in
/// Annulus ever removes by absence.
///
/// A node calls all of this, `Clone`, `Debug` and `Drop` included, so that a panic ends nothing of its own: what was
/// being handled is left out, and the key is named among the node's problems. Code that never
/// returns, or overflows the stack, cannot be helped; nor can anything where a binary is built with `panic = "abort"`.
pub trait Mergeable: Clone + fmt::Debug + Send + Sync + 'static {
    /// Joins `other` into `self`. Returns what changed, as a value to pass on, or `None` when nothing did.
    fn join(&mut self, other: &Self, now: Now) -> Option<Self>;

    /// What must be joined into `base` (absent: an empty value) to obtain `self`; entries of `base` that `self` lacks
    /// become tombstones dated `now`. `None` when the two are equal.
    fn delta(&self, base: Option<&Self>, now: Now) -> Option<Self>;

    /// Names of the entries inside, so that a newer broadcast can replace an older one that it covers.
    fn content(&self) -> Vec<String>;

    /// Names of the entries that were written or removed since this value was a copy of `earlier`: what a watcher of a
    /// large value has to look at ([`Kv::watch_changes`](super::Kv::watch_changes)). The default names all that either
    /// of the two holds, which is right for every type and saves nothing.
    fn changed_since(&self, earlier: &Self) -> Vec<String> {
        let names: BTreeSet<String> = self.content().into_iter().chain(earlier.content()).collect();
        names.into_iter().collect()
    }

    /// Forgets tombstones dated before `before_unix_secs` (`None`: all of them). Returns how many were forgotten. The
    /// default is for types out of which nothing is ever removed: none.
    fn remove_tombstones(&mut self, before_unix_secs: Option<i64>) -> usize {
        let _ = before_unix_secs;
        0
    }

    /// The tombstones that [`Mergeable::remove_tombstones`] would forget, joined with those forgotten `earlier`: what a
    /// store remembers about removals after they have left the value, to refuse entries that come back. Must be
    /// bounded. `None`, the default, when the type needs no such memory.
    fn forgotten(&self, earlier: Option<&Self>, before_unix_secs: Option<i64>) -> Option<Self> {
        let _ = (earlier, before_unix_secs);
        None
    }

    /// Whether nothing is inside, tombstones included: such a value is not worth keeping. The default is no.
    fn is_empty(&self) -> bool {
        false
    }
}

/// The result of [`Value::join`].
#[derive(Clone, Debug)]
pub struct Joined {
    /// Both values joined.
    pub value: Value,
    /// What the join changed, or `None` when the other value held nothing new.
    pub change: Option<Value>,
}

/// A mergeable value of a type that the store need not know. Immutable and cheap to clone.
#[derive(Clone)]
pub struct Value(Arc<dyn Erased>);

/// Two values of different types met under one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the value's type differs from the type stored under this key; all nodes must use the same codec")]
pub struct TypeMismatch;

/// Why two values could not be joined or compared. Neither was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    /// They are of different types.
    #[error(transparent)]
    Type(#[from] TypeMismatch),
    /// The code of their type panicked.
    #[error(transparent)]
    Panicked(#[from] Panicked),
}

trait Erased: Send + Sync {
    fn type_of(&self) -> TypeId;
    fn as_any(&self) -> Option<&dyn Any>;
    fn label(&self) -> &OnceLock<Arc<Label>>;
    fn debug(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result;
    fn join(&self, other: &dyn Erased, now: Now) -> Result<Option<(Value, Value)>, ValueError>;
    fn delta(&self, base: Option<&dyn Erased>, now: Now) -> Result<Option<Value>, ValueError>;
    fn content(&self) -> Result<Vec<String>, Panicked>;
    fn without_tombstones(&self, before: Option<i64>) -> Result<(Value, usize), Panicked>;
    fn forgotten(&self, earlier: Option<&dyn Erased>, before: Option<i64>) -> Result<Option<Value>, Panicked>;
    fn is_empty(&self) -> Result<bool, Panicked>;
}

/// A value of the application's, behind the boundary around its code.
struct Held<T: Mergeable> {
    /// Absent only while it is dropped.
    value: Option<T>,
    /// Under which key it is kept, once that is known. What is made from the value inherits it.
    label: OnceLock<Arc<Label>>,
}

impl<T: Mergeable> Held<T> {
    /// Calls code of the type, and notes a panic under the key.
    fn run<R>(&self, operation: &'static str, f: impl FnOnce(&T) -> R) -> Result<R, Panicked> {
        let Some(value) = &self.value else {
            return Err(Panicked { operation, message: "the value was already dropped".to_owned() });
        };
        let result = guarded(operation, || f(value));
        if let (Err(fault), Some(label)) = (&result, self.label.get()) {
            label.note(fault);
        }
        result
    }

    /// Another value of the same key.
    fn alike(&self, value: T) -> Self {
        Self { value: Some(value), label: self.label.clone() }
    }

    fn wrap(&self, value: T) -> Value {
        Value(Arc::new(self.alike(value)))
    }
}

impl<T: Mergeable> Drop for Held<T> {
    fn drop(&mut self) {
        let value = self.value.take();
        // The last clone may be anybody's, and go while a lock is held or a stack unwinds.
        if let (Err(fault), Some(label)) = (guarded("drop", move || drop(value)), self.label.get()) {
            label.note(&fault);
        }
    }
}

/// The other value as the same type.
fn typed<T: Mergeable>(other: &dyn Erased) -> Result<&T, TypeMismatch> {
    other.as_any().and_then(|other| other.downcast_ref()).ok_or(TypeMismatch)
}

impl<T: Mergeable> Erased for Held<T> {
    fn type_of(&self) -> TypeId {
        TypeId::of::<T>()
    }

    fn as_any(&self) -> Option<&dyn Any> {
        self.value.as_ref().map(|value| value as &dyn Any)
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
            // Held from the beginning: a panic of the join drops it.
            let mut joined = self.alike(value.clone());
            let change = joined.value.as_mut().and_then(|joined| joined.join(update, now))?;
            let change = self.wrap(change);
            Some((Value(Arc::new(joined)), change))
        })?)
    }

    fn delta(&self, base: Option<&dyn Erased>, now: Now) -> Result<Option<Value>, ValueError> {
        let base = base.map(typed::<T>).transpose()?;
        Ok(self.run("delta", |value| value.delta(base, now).map(|delta| self.wrap(delta)))?)
    }

    fn content(&self) -> Result<Vec<String>, Panicked> {
        self.run("content", Mergeable::content)
    }

    fn without_tombstones(&self, before: Option<i64>) -> Result<(Value, usize), Panicked> {
        self.run("remove_tombstones", |value| {
            let mut copy = self.alike(value.clone());
            let removed = copy.value.as_mut().map_or(0, |copy| copy.remove_tombstones(before));
            (Value(Arc::new(copy)), removed)
        })
    }

    fn forgotten(&self, earlier: Option<&dyn Erased>, before: Option<i64>) -> Result<Option<Value>, Panicked> {
        let earlier = earlier.and_then(|earlier| typed::<T>(earlier).ok());
        self.run("forgotten", |value| value.forgotten(earlier, before).map(|forgotten| self.wrap(forgotten)))
    }

    fn is_empty(&self) -> Result<bool, Panicked> {
        self.run("is_empty", Mergeable::is_empty)
    }
}

impl Value {
    /// Wraps a value.
    pub fn new<T: Mergeable>(value: T) -> Self {
        Self(Arc::new(Held { value: Some(value), label: OnceLock::new() }))
    }

    /// The value as its real type, or `None` when it is another.
    #[must_use]
    pub fn downcast_ref<T: Mergeable>(&self) -> Option<&T> {
        typed(&*self.0).ok()
    }

    /// Whether the value is a `T`.
    #[must_use]
    pub fn is<T: Mergeable>(&self) -> bool {
        self.0.type_of() == TypeId::of::<T>()
    }

    /// Whether both are copies of one value.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Says under which key the value is kept, if nobody has said it yet.
    pub(super) fn keep_under(&self, label: &Arc<Label>) {
        if self.0.label().get().is_none() {
            let _ = self.0.label().set(label.clone());
        }
    }

    /// Joins two values.
    ///
    /// # Errors
    /// [`ValueError`] when the two are of different types, or their type panicked; neither is changed.
    pub fn join(&self, other: &Self, now: Now) -> Result<Joined, ValueError> {
        Ok(match self.0.join(&*other.0, now)? {
            Some((value, change)) => Joined { value, change: Some(change) },
            None => Joined { value: self.clone(), change: None },
        })
    }

    /// What must be joined into `base` to obtain this value; see [`Mergeable::delta`].
    ///
    /// # Errors
    /// [`ValueError`] when `base` is of another type, or the type panicked.
    pub fn delta(&self, base: Option<&Self>, now: Now) -> Result<Option<Self>, ValueError> {
        self.0.delta(base.map(|base| &*base.0), now)
    }

    /// Names of the entries inside; none when the type panicked over them.
    #[must_use]
    pub fn content(&self) -> Vec<String> {
        self.try_content().unwrap_or_default()
    }

    /// As [`Value::content`], for whoever must not go on with less than all.
    pub(crate) fn try_content(&self) -> Result<Vec<String>, Panicked> {
        self.0.content()
    }

    /// A copy without tombstones dated before `before_unix_secs` (`None`: without any), and how many went. All stay
    /// when the type panicked.
    #[must_use]
    pub fn without_tombstones(&self, before_unix_secs: Option<i64>) -> (Self, usize) {
        self.try_without_tombstones(before_unix_secs).unwrap_or_else(|_| (self.clone(), 0))
    }

    /// As [`Value::without_tombstones`], for whoever must not go on with them.
    pub fn try_without_tombstones(&self, before_unix_secs: Option<i64>) -> Result<(Self, usize), Panicked> {
        self.0.without_tombstones(before_unix_secs)
    }

    /// The tombstones that [`Value::without_tombstones`] drops, joined with those dropped earlier; see
    /// [`Mergeable::forgotten`]. The earlier ones alone when the type panicked.
    #[must_use]
    pub fn forgotten(&self, earlier: Option<&Self>, before_unix_secs: Option<i64>) -> Option<Self> {
        let forgotten = self.0.forgotten(earlier.map(|earlier| &*earlier.0), before_unix_secs);
        forgotten.unwrap_or_else(|_| earlier.cloned())
    }

    /// Whether nothing is inside, tombstones included. No, when the type panicked.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty().unwrap_or(false)
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.debug(f)
    }
}
