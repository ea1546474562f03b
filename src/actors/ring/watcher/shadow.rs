//! The shadow of a ring: the same ring, read from the secondary store.
//!
//! A sample of lookups is repeated on the shadow and the results are compared. This shows how a flip would affect real
//! requests. Lookups never wait for the secondary store, and nothing is written through the shadow.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use annulus_core::ring::{Operation, Replicas, RingError, Snapshot};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::actors::ring::published::Published;
use crate::env::Env;

/// A ring in the secondary store, with statistics on how its lookups compare.
pub(crate) struct ShadowRing {
    env: Env,
    snapshot: Arc<Published<Snapshot>>,
    /// One in this many lookups is compared.
    every: u64,
    lookups: AtomicU64,
    compared: AtomicU64,
    mismatched: AtomicU64,
    last: Mutex<Option<Mismatch>>,
}

/// Statistics of shadow lookups, which compare a ring's results in the primary and secondary stores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShadowStatus {
    /// The ring's name.
    pub ring: String,
    /// Number of lookups compared.
    pub compared: u64,
    /// Number of compared lookups that returned different owners, or failed in one store only. A few are expected while
    /// instances join, leave or fail, because one store briefly lags the other.
    pub mismatched: u64,
    /// The most recent mismatch.
    pub last: Option<Mismatch>,
}

/// A lookup whose result differed between the two stores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Mismatch {
    /// The time of the lookup, in milliseconds since the Unix epoch.
    pub at_unix_ms: u64,
    /// The hashed key.
    pub key: u32,
    /// The lookup's operation.
    pub operation: Operation,
    /// The owners according to the primary store, or the error.
    pub primary: String,
    /// The owners according to the secondary store, or the error.
    pub secondary: String,
}

type LookupResult<'a> = Result<Replicas<'a>, RingError>;

impl ShadowRing {
    /// Creates a shadow that compares the fraction `share` of lookups (above 0, at most 1) against `snapshot`.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "validated: 0 < share ≤ 1")]
    pub(crate) fn new(env: Env, snapshot: Arc<Published<Snapshot>>, share: f64) -> Self {
        Self {
            env,
            snapshot,
            every: (1.0 / share).round().max(1.0) as u64,
            lookups: AtomicU64::new(0),
            compared: AtomicU64::new(0),
            mismatched: AtomicU64::new(0),
            last: Mutex::new(None),
        }
    }

    /// Counts a lookup and, if it is sampled, compares its result with the shadow's.
    pub(crate) fn record_lookup(&self, key: u32, operation: Operation, answer: &LookupResult<'_>) {
        if !self.lookups.fetch_add(1, Ordering::Relaxed).is_multiple_of(self.every) {
            return;
        }
        let snapshot = self.snapshot.load();
        let shadow = snapshot.replicas(key, operation);
        self.compared.fetch_add(1, Ordering::Relaxed);
        if same(answer, &shadow) {
            return;
        }
        self.mismatched.fetch_add(1, Ordering::Relaxed);
        *self.last.lock() = Some(Mismatch {
            at_unix_ms: u64::try_from(self.env.now().unix.as_millis()).unwrap_or(u64::MAX),
            key,
            operation,
            primary: describe(answer),
            secondary: describe(&shadow),
        });
    }

    /// Returns the number of lookups whose results differed.
    pub(crate) fn mismatched(&self) -> u64 {
        self.mismatched.load(Ordering::Relaxed)
    }

    pub(crate) fn status(&self, ring: &str) -> ShadowStatus {
        ShadowStatus {
            ring: ring.to_owned(),
            compared: self.compared.load(Ordering::Relaxed),
            mismatched: self.mismatched(),
            last: self.last.lock().clone(),
        }
    }
}

fn same(primary: &LookupResult<'_>, secondary: &LookupResult<'_>) -> bool {
    match (primary, secondary) {
        (Ok(ours), Ok(theirs)) => ours.ids().eq(theirs.ids()),
        (Err(_), Err(_)) => true,
        _ => false,
    }
}

fn describe(answer: &LookupResult<'_>) -> String {
    match answer {
        Ok(set) => set.ids().collect::<Vec<_>>().join(", "),
        Err(error) => error.to_string(),
    }
}
