//! Shares out the connections to Consul, which by default accepts 200 from one address.
//!
//! Every request occupies a connection until its response ends. Each kind of request has its own allowance, so that the
//! application's watches, reads and writes can neither delay a heartbeat nor exceed Consul's limit.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::kv::{Codecs, StoreError, StoreKind};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use crate::stores::remote::is_internal;
use crate::stores::target::Target;

/// The number of unused connections that stay open.
pub(super) const MAX_IDLE: usize = 32;

/// The purpose of a request that does not block.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    Read,
    /// A write, or the read that a compare-and-swap begins with.
    Write,
    Watch,
}

/// The allowances for one class of keys.
#[derive(Debug)]
struct Allowance {
    reads: Semaphore,
    writes: Semaphore,
    polls: Semaphore,
    max_blocking: usize,
    /// The time at which each blocking query ends at the latest.
    blocking: Mutex<Vec<Instant>>,
}

/// The allowances of one client, which add up to 128 connections.
#[derive(Debug)]
pub(super) struct Connections {
    codecs: Arc<Codecs>,
    timeout: Duration,
    /// For rings, shard claims and the records of a migration.
    internal: Allowance,
    values: Allowance,
}

/// The right to one blocking query. Consul counts a cancelled query's connection until the query's wait is over, so
/// dropping a reservation does not release it before then.
pub(super) struct Reservation<'a> {
    allowance: &'a Allowance,
    until: Instant,
}

impl Connections {
    pub(super) fn new(codecs: Arc<Codecs>, timeout: Duration) -> Self {
        let internal = Allowance {
            reads: Semaphore::new(4),
            writes: Semaphore::new(8),
            polls: Semaphore::new(4),
            max_blocking: 24,
            blocking: Mutex::default(),
        };
        let values = Allowance {
            reads: Semaphore::new(16),
            writes: Semaphore::new(24),
            polls: Semaphore::new(8),
            max_blocking: 40,
            blocking: Mutex::default(),
        };
        Self { codecs, timeout, internal, values }
    }

    /// Returns whether `key` belongs to Annulus itself.
    pub(super) fn is_internal(&self, key: &str) -> bool {
        is_internal(&self.codecs, key)
    }

    fn allowance(&self, key: &str) -> &Allowance {
        if self.is_internal(key) { &self.internal } else { &self.values }
    }

    /// Waits for a connection, for at most the request timeout.
    pub(super) async fn acquire(&self, purpose: Purpose, key: &str) -> Result<SemaphorePermit<'_>, StoreError> {
        let allowance = self.allowance(key);
        let permits = match purpose {
            Purpose::Read => &allowance.reads,
            Purpose::Write => &allowance.writes,
            Purpose::Watch => &allowance.polls,
        };
        let permit = timeout(self.timeout, permits.acquire()).await.ok().and_then(Result::ok);
        permit.ok_or_else(|| StoreError::timeout(StoreKind::Consul, self.timeout))
    }

    /// Reserves a connection for a blocking query that takes at most `limit`. Returns `None` if all are in use.
    pub(super) fn reserve(&self, target: &Target, limit: Duration) -> Option<Reservation<'_>> {
        let allowance = self.allowance(target.name());
        let now = Instant::now();
        let mut blocking = allowance.blocking.lock();
        blocking.retain(|until| *until > now);
        if blocking.len() >= allowance.max_blocking {
            return None;
        }

        let until = now + limit;
        blocking.push(until);
        Some(Reservation { allowance, until })
    }
}

impl Reservation<'_> {
    /// Releases the connection of a query that has ended.
    pub(super) fn release(self) {
        let mut blocking = self.allowance.blocking.lock();
        if let Some(index) = blocking.iter().position(|until| *until == self.until) {
            blocking.swap_remove(index);
        }
    }
}
