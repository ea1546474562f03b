//! Handles key names that Consul's key-value API rejects. Versions differ in the names that they accept.
//!
//! A rejected name may still hold a value that an earlier version stored. A migration treats an unstorable key as
//! absent, so a name counts as unstorable only once a transaction has shown that the key does not exist.

use std::collections::BTreeSet;

use annulus_core::kv::StoreError;
use hyper::StatusCode;
use parking_lot::Mutex;

use super::ConsulBackend;
use super::bulk::Finding;
use crate::stores::backend::{Consistency, Versioned};

/// Maximum number of unstorable names remembered.
const MAX_NAMES: usize = 1024;

/// The names that Consul rejected and does not hold.
#[derive(Debug, Default)]
pub(super) struct UnstorableNames(Mutex<BTreeSet<String>>);

impl UnstorableNames {
    pub(super) fn contains(&self, key: &str) -> bool {
        self.0.lock().contains(key)
    }

    /// Forgets the names that Consul has stored after all, for example after an upgrade.
    pub(super) fn forget(&self, stored: &[String]) {
        let mut names = self.0.lock();
        for key in stored {
            names.remove(key);
        }
    }

    fn insert(&self, key: &str) {
        let mut names = self.0.lock();
        if names.len() >= MAX_NAMES {
            names.pop_first();
        }
        names.insert(key.to_owned());
    }
}

/// Returns whether `reason`, the status and text of a response, rejects the name of the key.
pub(super) fn is_about_name(reason: &str) -> bool {
    let reason = reason.to_ascii_lowercase();
    let has_status = |status: StatusCode| reason.starts_with(status.as_str());
    let mentions_name = ["invalid key", "key name", "non-printable"].iter().any(|part| reason.contains(part));
    has_status(StatusCode::URI_TOO_LONG)
        || (has_status(StatusCode::BAD_REQUEST) && mentions_name)
        // Consul 1.21.5 reports its validation as a server error.
        || (has_status(StatusCode::INTERNAL_SERVER_ERROR) && reason.contains("invalid key name"))
}

impl ConsulBackend {
    /// If `error` rejects the name of `key`, reads the key as a bulk read would. Returns its value if it has one, and
    /// remembers the name if the key is absent.
    pub(super) async fn check_rejected(&self, key: &str, error: &StoreError) -> Result<Option<Versioned>, StoreError> {
        if !matches!(error, StoreError::Refused { reason, .. } if is_about_name(reason)) {
            return Ok(None);
        }
        match self.find_one(key, Consistency::Linearizable).await? {
            Some(Finding::Present(found)) => return Ok(Some(found)),
            Some(Finding::Absent) => self.unstorable.insert(key),
            Some(Finding::Denied) | None => {}
        }
        Ok(None)
    }
}
