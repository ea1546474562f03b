//! The custom stores that the application has registered.

use std::collections::BTreeMap;

use super::error::StartError;
use crate::config::{KvConfig, StoreName, store_names};
use crate::stores::backend::SharedBackend;

/// Backends by name.
#[derive(Default)]
pub(crate) struct Backends(pub(super) BTreeMap<StoreName, SharedBackend>);

impl Backends {
    /// Checks the names of the registered backends, and that every custom store in `kv` is one of them.
    pub(crate) fn new(registered: Vec<(String, SharedBackend)>, kv: &KvConfig) -> Result<Self, StartError> {
        let refuse = |reason: String| StartError::config("NodeBuilder::backend", reason);
        let mut backends = BTreeMap::new();
        for (name, backend) in registered {
            let name: StoreName = name.parse().map_err(|error| refuse(format!("was given an {error}")))?;
            if !name.is_custom() {
                return Err(refuse(format!("was given the name of the built-in store {name}; choose another name")));
            }
            if backends.insert(name, backend).is_some() {
                return Err(refuse(format!("was called twice with the name {name}; give each backend its own name")));
            }
        }
        let is_missing = |name: &StoreName| name.is_custom() && !backends.contains_key(name);
        let Some((key, name)) = kv.connections().into_iter().find(|(_, name)| is_missing(name)) else {
            return Ok(Self(backends));
        };
        let expected = store_names::expected(name.as_str(), &backends.into_keys().collect::<Vec<_>>());
        let reason = format!(
            "is {name}, but no such store is registered; use {expected}, or register it with NodeBuilder::backend"
        );
        Err(StartError::config(key, reason))
    }

    /// Returns the backend with this name, or `None` for a built-in store.
    pub(super) fn get(&self, name: StoreName) -> Option<SharedBackend> {
        self.0.get(&name).cloned()
    }
}
