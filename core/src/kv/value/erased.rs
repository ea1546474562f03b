//! Hides the type of a value, and catches panics in every call to its code.

use std::any::{Any, TypeId};
use std::fmt;
use std::sync::{Arc, OnceLock};

use super::{Encoded, ForgottenRemovals, Mergeable, TypeMismatch, Undecodable, Value, ValueError};
use crate::clock::Now;
use crate::kv::panic_guard::{Label, Panicked, guarded};

/// A decoded or an encoded value. An enum of the two would make every [`Value`] a word larger.
pub(super) trait Form: Send + Sync {
    fn is_encoded(&self) -> bool;
    fn erased(&self) -> &dyn Erased;
}

impl<T: Mergeable> Form for Guarded<T> {
    fn is_encoded(&self) -> bool {
        false
    }

    fn erased(&self) -> &dyn Erased {
        self
    }
}

impl<E: Encoded> Form for E {
    fn is_encoded(&self) -> bool {
        true
    }

    fn erased(&self) -> &dyn Erased {
        self.decoded().erased()
    }
}

pub(super) trait Erased: Send + Sync {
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
    fn stamped_after(&self, other: &dyn Erased) -> Option<Value>;
    fn removes_from(&self, stored: &dyn Erased) -> bool;
    fn paths(&self) -> Option<Vec<String>>;
    fn part_at(&self, paths: &[&str]) -> Option<Value>;
    fn changed_paths(&self, earlier: &dyn Erased) -> Option<Vec<String>>;
}

/// Wraps an application value, and catches panics in every call to its code.
pub(super) struct Guarded<T: Mergeable> {
    /// The application's value. `Drop` takes it, to catch a panic in its destructor.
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
    /// `search` is set if the value has undecodable entries.
    pub(super) fn new(value: T, search: Option<fn(&T) -> Option<Undecodable>>) -> Self {
        Self { value: Some(value), label: OnceLock::new(), search: search.map(Search::new) }
    }

    /// Returns a stand-in on which every operation fails.
    pub(super) const fn missing() -> Self {
        Self { value: None, label: OnceLock::new(), search: None }
    }

    pub(super) fn erase(self) -> Value {
        Value(Arc::new(self))
    }

    /// Calls the type's code and records a panic under the key.
    fn run<R>(&self, operation: &'static str, f: impl FnOnce(&T) -> R) -> Result<R, Panicked> {
        let Some(value) = &self.value else {
            return Err(Panicked { operation, message: "the stored value no longer decodes".to_owned() });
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
        self.derived(value, other).erase()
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
pub(super) fn typed<T: Mergeable>(other: &dyn Erased) -> Result<&T, TypeMismatch> {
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
            Some((joined.erase(), change))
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
            (copy.erase(), removed)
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
            copy.value.as_mut()?.retain_stamps(keep).then(|| copy.erase())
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

    fn stamped_after(&self, other: &dyn Erased) -> Option<Value> {
        let other = typed::<T>(other).ok()?;
        let part = self.run("Clone", |value| value.stamped_after(other)).ok()??;
        Some(self.wrap(part, None))
    }

    fn removes_from(&self, stored: &dyn Erased) -> bool {
        self.value.as_ref().zip(typed::<T>(stored).ok()).is_some_and(|(change, stored)| change.removes_from(stored))
    }

    fn paths(&self) -> Option<Vec<String>> {
        self.run("content", Mergeable::paths).ok()
    }

    fn part_at(&self, paths: &[&str]) -> Option<Value> {
        self.run("part", |value| value.part_at(paths).map(|part| self.wrap(part, None))).ok()?
    }

    fn changed_paths(&self, earlier: &dyn Erased) -> Option<Vec<String>> {
        let earlier = typed::<T>(earlier).ok()?;
        self.run("content", |value| value.changed_paths(earlier)).ok()?
    }
}
