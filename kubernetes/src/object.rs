//! The stored form of a key and its value: a Lease with annotations.

use annulus::stores::backend::{BackendError, Versioned};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use k8s_openapi::api::coordination::v1::Lease;
use kube::ResourceExt as _;
use kube::api::ObjectMeta;
use sha2::{Digest as _, Sha256};

/// The label that distinguishes Annulus's Leases from others in the namespace.
pub(crate) const LABEL: &str = "annulus/lease";
const KEY: &str = "annulus/key";
const VALUE: &str = "annulus/value";
/// The version that a write replaced. It makes every write a change, because an unchanged object keeps its version.
const REPLACES: &str = "annulus/replaces";

pub(crate) const MAX_KEY_SIZE: usize = 1024;
/// Kubernetes allows 256 KiB for all annotations of an object, and base64 adds a third.
pub(crate) const MAX_VALUE_SIZE: usize = 190 << 10;

/// Returns the name of a key's Lease. Names allow few characters, so the hash identifies the key and the rest is for
/// operators.
pub(crate) fn name(key: &str) -> String {
    let allowed = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let readable: String = key.chars().take(100).map(allowed).collect();
    format!("annulus-{readable}-{}", hex::encode(&Sha256::digest(key)[..16]))
}

/// Returns the object to create, or the merge patch for the version `expected`.
pub(crate) fn encode(key: &str, value: &[u8], expected: Option<u64>) -> Lease {
    let annotations =
        [(KEY, key.to_owned()), (VALUE, BASE64_STANDARD.encode(value)), (REPLACES, expected.unwrap_or(0).to_string())];
    let metadata = ObjectMeta {
        name: Some(name(key)),
        resource_version: expected.map(|version| version.to_string()),
        labels: Some([(LABEL.to_owned(), "true".to_owned())].into()),
        annotations: Some(annotations.map(|(name, text)| (name.to_owned(), text)).into()),
        ..ObjectMeta::default()
    };
    Lease { metadata, ..Lease::default() }
}

pub(crate) fn decode(lease: &Lease) -> Result<Versioned, BackendError> {
    let value = lease.annotations().get(VALUE).and_then(|text| BASE64_STANDARD.decode(text).ok());
    let invalid = || format!("the annotation {VALUE} of Lease {} is missing or is not base64", lease.name_any());
    Ok(Versioned { value: value.ok_or_else(invalid)?, version: version(lease)? })
}

/// Returns the key that a Lease stores. Returns `None` for other objects, such as a copy under another name.
pub(crate) fn key(lease: &Lease) -> Option<&String> {
    lease.annotations().get(KEY).filter(|key| name(key) == lease.name_any())
}

pub(crate) fn version(lease: &Lease) -> Result<u64, BackendError> {
    let text = lease.resource_version().unwrap_or_default();
    text.parse()
        .map_err(|_| format!("the resourceVersion {text:?} of Lease {} is no 64-bit number", lease.name_any()).into())
}
