//! The names of built-in and custom stores.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::kind::StoreKind;

const MAX_LEN: usize = 31;

/// The name of a store: a built-in one, or a custom one that the application registers.
///
/// A name has 1 to 31 lowercase ASCII letters, digits, `_` or `-`, and starts with a letter. Create it with
/// [`str::parse`], or from a [`StoreKind`].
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
    fn unchecked(name: &str) -> Self {
        let mut bytes = [0; MAX_LEN];
        bytes[..name.len()].copy_from_slice(name.as_bytes());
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
        use StoreKind::{Consul, Etcd, InMemory, Memberlist, Multi};
        [Memberlist, Consul, Etcd, InMemory, Multi].into_iter().find(|kind| self == *kind)
    }

    /// Returns `true` unless the store is built in.
    #[must_use]
    pub fn is_custom(self) -> bool {
        self.built_in().is_none()
    }

    /// Returns the built-in store with this name, or the placeholder [`StoreKind::Multi`] for a custom store.
    #[must_use]
    pub fn kind(self) -> StoreKind {
        self.built_in().unwrap_or(StoreKind::Multi)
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

/// Translates the [`StoreKind`]s in a node's status to the names of its stores.
///
/// A `StoreKind` cannot name a custom store, so status types hold a placeholder for it: [`StoreKind::Multi`]. If a node
/// has two custom stores, the alphabetically later one is [`StoreKind::InMemory`]. A placeholder is meaningful only
/// together with the table of the node that reported it. Translate it before you display or compare it.
///
/// The JSON form maps placeholders to names, such as `{"multi": "redis"}`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "BTreeMap<StoreKind, StoreName>", into = "BTreeMap<StoreKind, StoreName>")]
pub struct StoreNames([Option<StoreName>; 2]);

const PLACEHOLDERS: [StoreKind; 2] = [StoreKind::Multi, StoreKind::InMemory];

impl StoreNames {
    /// Creates the table of a node with one or two stores. Their order does not matter.
    #[must_use]
    pub fn new(stores: &[StoreName]) -> Self {
        let mut custom: Vec<_> = stores.iter().copied().filter(|name| name.is_custom()).collect();
        custom.sort_unstable();
        Self([custom.first().copied(), custom.get(1).copied()])
    }

    /// Returns the name of the store that the node reports as `kind`.
    #[must_use]
    pub fn of(self, kind: StoreKind) -> StoreName {
        self.entries().find(|(placeholder, _)| *placeholder == kind).map_or_else(|| kind.into(), |(_, name)| name)
    }

    /// Returns the kind that the node reports for a store. Returns `None` for a custom store that the node does not
    /// have, and for a built-in store whose kind is in use as a placeholder.
    #[must_use]
    pub fn reported_as(self, name: StoreName) -> Option<StoreKind> {
        let placeholder = self.entries().find(|(_, custom)| *custom == name).map(|(placeholder, _)| placeholder);
        placeholder.or_else(|| name.built_in().filter(|kind| self.of(*kind) == name))
    }

    /// Returns `true` if the node has no custom store, so that every kind stands for itself.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries().next().is_none()
    }

    /// Returns the names of the custom stores, in alphabetical order.
    pub fn custom(self) -> impl Iterator<Item = StoreName> {
        self.0.into_iter().flatten()
    }

    fn entries(self) -> impl Iterator<Item = (StoreKind, StoreName)> {
        PLACEHOLDERS.into_iter().zip(self.0).filter_map(|(placeholder, name)| Some((placeholder, name?)))
    }
}

impl From<BTreeMap<StoreKind, StoreName>> for StoreNames {
    fn from(names: BTreeMap<StoreKind, StoreName>) -> Self {
        Self(PLACEHOLDERS.map(|placeholder| names.get(&placeholder).copied()))
    }
}

impl From<StoreNames> for BTreeMap<StoreKind, StoreName> {
    fn from(names: StoreNames) -> Self {
        names.entries().collect()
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

    #[test]
    fn any_two_stores_are_reported_differently_and_in_either_order_alike() {
        let all = ["memberlist", "consul", "etcd", "inmemory", "redis", "postgres"].map(name);
        for (one, other) in all.iter().flat_map(|one| all.map(|other| (*one, other))).filter(|(a, b)| a != b) {
            let names = StoreNames::new(&[one, other]);
            assert_eq!(names, StoreNames::new(&[other, one]));
            assert_eq!([one, other].map(|store| names.of(names.reported_as(store).unwrap())), [one, other]);
            assert_eq!(names.reported_as(name("mysql")), None);
            assert_eq!(serde_json::from_value::<StoreNames>(serde_json::json!(names)).unwrap(), names);
        }
        assert_eq!(StoreNames::new(&all[4..]).reported_as(name("inmemory")), None);
    }
}
