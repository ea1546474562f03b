//! A lazily computed value that is cheap to clone.

use std::sync::OnceLock;

/// Like `OnceLock`, but cloning costs only a clone of the value. Cloning a plain `OnceLock` repeats its synchronised
/// initialisation, and maps are cloned constantly.
pub(crate) enum LazyValue<T> {
    Ready(T),
    /// A value that was not yet computed when this `LazyValue` was created or cloned.
    Deferred(OnceLock<T>),
}

impl<T> LazyValue<T> {
    /// Creates an uncomputed value.
    pub(crate) const fn new() -> Self {
        Self::Deferred(OnceLock::new())
    }

    pub(crate) fn get(&self) -> Option<&T> {
        match self {
            Self::Ready(value) => Some(value),
            Self::Deferred(value) => value.get(),
        }
    }

    pub(crate) fn get_mut(&mut self) -> Option<&mut T> {
        match self {
            Self::Ready(value) => Some(value),
            Self::Deferred(value) => value.get_mut(),
        }
    }

    pub(crate) fn get_or_init(&self, init: impl FnOnce() -> T) -> &T {
        match self {
            Self::Ready(value) => value,
            Self::Deferred(value) => value.get_or_init(init),
        }
    }
}

impl<T: Clone> Clone for LazyValue<T> {
    fn clone(&self) -> Self {
        self.get().map_or_else(Self::new, |value| Self::Ready(value.clone()))
    }
}
