//! The names of built-in and custom stores.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::kind::StoreKind;

const MAX_LEN: usize = 31;

/// The name of a store: a built-in one, or a custom one that the application registers.
///
/// A name has 1 to 31 lowercase ASCII letters, digits, `_` or `-`, and starts with a letter. Create it with
/// [`str::parse`], or from a [`StoreKind`]. It can also be compared with a `StoreKind`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct StoreName {
    /// Padded with zeros, so that names sort alphabetically.
    bytes: [u8; MAX_LEN],
    len: u8,
}

/// The error returned when text is not a valid [`StoreName`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid store name {0:?}: use 1 to {MAX_LEN} lowercase letters, digits, _ or -, starting with a letter")]
pub struct InvalidStoreName(String);

impl StoreName {
    /// The name of [`StoreKind::Memberlist`].
    pub const MEMBERLIST: Self = Self::unchecked("memberlist");
    /// The name of [`StoreKind::Consul`].
    pub const CONSUL: Self = Self::unchecked("consul");
    /// The name of [`StoreKind::Etcd`].
    pub const ETCD: Self = Self::unchecked("etcd");
    /// The name of [`StoreKind::InMemory`].
    pub const IN_MEMORY: Self = Self::unchecked("inmemory");
    /// The name of [`StoreKind::Multi`].
    pub const MULTI: Self = Self::unchecked("multi");

    const fn unchecked(name: &str) -> Self {
        let mut bytes = [0; MAX_LEN];
        bytes.split_at_mut(name.len()).0.copy_from_slice(name.as_bytes());
        Self { bytes, len: name.len() as u8 }
    }

    /// Returns the name as it is written in configuration files.
    #[must_use]
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.bytes[..usize::from(self.len)]).unwrap_or_default()
    }

    /// Returns the built-in store with this name, or `None` for a custom store.
    #[must_use]
    pub fn built_in(self) -> Option<StoreKind> {
        Some(match self {
            Self::MEMBERLIST => StoreKind::Memberlist,
            Self::CONSUL => StoreKind::Consul,
            Self::ETCD => StoreKind::Etcd,
            Self::IN_MEMORY => StoreKind::InMemory,
            Self::MULTI => StoreKind::Multi,
            _ => return None,
        })
    }

    /// Returns `true` unless the store is built in.
    #[must_use]
    pub fn is_custom(self) -> bool {
        self.built_in().is_none()
    }

    /// Like [`StoreKind::is_remote`]. Every custom store counts as remote.
    #[must_use]
    pub fn is_remote(self) -> bool {
        self.built_in().is_none_or(StoreKind::is_remote)
    }

    /// Like [`StoreKind::limits_values`]. Every custom store may have a limit.
    #[must_use]
    pub fn limits_values(self) -> bool {
        self.built_in().is_none_or(StoreKind::limits_values)
    }
}

impl From<StoreKind> for StoreName {
    fn from(kind: StoreKind) -> Self {
        Self::unchecked(kind.as_str())
    }
}

impl FromStr for StoreName {
    type Err = InvalidStoreName;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"_-".contains(&byte);
        let starts_well = name.starts_with(|first: char| first.is_ascii_lowercase());
        if starts_well && name.len() <= MAX_LEN && name.bytes().all(is_allowed) {
            Ok(Self::unchecked(name))
        } else {
            Err(InvalidStoreName(name.to_owned()))
        }
    }
}

impl TryFrom<String> for StoreName {
    type Error = InvalidStoreName;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        name.parse()
    }
}

impl From<StoreName> for String {
    fn from(name: StoreName) -> Self {
        name.as_str().to_owned()
    }
}

impl PartialEq<StoreKind> for StoreName {
    fn eq(&self, kind: &StoreKind) -> bool {
        self.as_str() == kind.as_str()
    }
}

impl fmt::Display for StoreName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for StoreName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use strum::VariantNames as _;

    use super::*;

    fn name(text: &str) -> StoreName {
        text.parse().unwrap()
    }

    #[test]
    fn names_are_short_lowercase_words() {
        for invalid in ["", "Redis", "1st", "a/b", "a.b", "é", "a b", &"a".repeat(32)] {
            assert!(invalid.parse::<StoreName>().is_err(), "{invalid}");
        }
        assert_eq!(name(&"a".repeat(31)).as_str().len(), 31);
        assert!(name("redis-eu_1").is_custom());
        assert!(StoreKind::VARIANTS.iter().all(|kind| name(kind).built_in() == kind.parse().ok()));
    }
}
