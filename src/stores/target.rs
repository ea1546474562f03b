//! The target of a read or watch.

use std::sync::Arc;

/// A single key, or all keys under a prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    Key(Arc<str>),
    Prefix(Arc<str>),
}

impl Target {
    pub(super) fn name(&self) -> &Arc<str> {
        match self {
            Self::Key(name) | Self::Prefix(name) => name,
        }
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        match self {
            Self::Key(name) => key == &**name,
            Self::Prefix(prefix) => key.starts_with(&**prefix),
        }
    }
}
