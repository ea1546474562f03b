//! A lazily computed value that is cheap to clone.

use std::sync::OnceLock;

/// Like `OnceLock`, but cloning costs only a clone of the value. Cloning a plain `OnceLock` repeats its synchronised
/// initialisation, and maps are cloned constantly.
pub(super) enum Total<T> {
    Known(T),
    /// The value was not yet computed when this was created.
    Asked(OnceLock<T>),
}

impl<T> Total<T> {
    /// Creates an uncomputed value.
    pub(super) const fn new() -> Self {
        Self::Asked(OnceLock::new())
    }

    pub(super) fn get(&self) -> Option<&T> {
        match self {
            Self::Known(value) => Some(value),
            Self::Asked(value) => value.get(),
        }
    }

    pub(super) fn get_mut(&mut self) -> Option<&mut T> {
        match self {
            Self::Known(value) => Some(value),
            Self::Asked(value) => value.get_mut(),
        }
    }

    pub(super) fn get_or_init(&self, work_out: impl FnOnce() -> T) -> &T {
        match self {
            Self::Known(value) => value,
            Self::Asked(value) => value.get_or_init(work_out),
        }
    }
}

impl<T: Clone> Clone for Total<T> {
    fn clone(&self) -> Self {
        self.get().map_or_else(Self::new, |value| Self::Known(value.clone()))
    }
}
