//! The kinds of store and their properties.

use strum::VariantNames as _;

use crate::names::UnknownName;

/// A built-in store, as the configuration selects it.
///
/// Statuses, errors and events hold a [`StoreName`](super::StoreName), which can also name a custom store.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    serde::Serialize,
    serde::Deserialize,
    strum::Display,
    strum::EnumString,
    strum::IntoStaticStr,
    strum::VariantNames,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase", parse_err_ty = UnknownName, parse_err_fn = unknown)]
pub enum StoreKind {
    /// Gossip between the instances.
    Memberlist,
    /// Consul's key-value store.
    Consul,
    /// etcd version 3. Requires the `etcd` feature.
    Etcd,
    /// An in-process store, shared by all holders of the same handle.
    InMemory,
    /// A combination of two other stores, used during a migration.
    Multi,
}

impl StoreKind {
    /// Returns the name used in configuration files.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns `true` if the store runs on separate servers. Requests then put load on those servers, and the store can
    /// be unreachable while all instances are healthy.
    #[must_use]
    pub const fn is_remote(self) -> bool {
        match self {
            Self::Consul | Self::Etcd => true,
            Self::Memberlist | Self::InMemory | Self::Multi => false,
        }
    }
    /// Returns `true` if the store has a value size limit that a ring could reach.
    /// [`Store::size_of`](super::Store::size_of) compares a value with the limit.
    #[must_use]
    pub const fn limits_values(self) -> bool {
        match self {
            Self::Consul | Self::Etcd => true,
            Self::Memberlist | Self::InMemory | Self::Multi => false,
        }
    }
}

fn unknown(name: &str) -> UnknownName {
    UnknownName::new("store", name, StoreKind::VARIANTS)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn store_kind_parses_by_name_and_the_error_lists_valid_names() {
        assert_eq!("etcd".parse(), Ok(StoreKind::Etcd));
        assert_eq!(
            "Etcd".parse::<StoreKind>().unwrap_err().to_string(),
            r#"unknown store "Etcd": it must be one of memberlist, consul, etcd, inmemory, multi"#
        );
    }
}
