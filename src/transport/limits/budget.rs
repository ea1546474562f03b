//! Shared limits on the number of inbound streams and on the bytes buffered for them.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::rate::Sources;
use crate::transport::Limits;

/// Limits accepted streams: the number open in total and per IP address, and the rate at which they are opened.
#[derive(Debug)]
pub(crate) struct StreamBudget {
    max_total: usize,
    max_per_ip: usize,
    limit_loopback: bool,
    pub(crate) sources: Sources,
    open: Mutex<Open>,
}

#[derive(Debug, Default)]
struct Open {
    total: usize,
    /// Open streams by IP address. Addresses without streams are removed, so there are at most `total` entries.
    per_ip: HashMap<IpAddr, usize>,
}

/// The limit that a refused stream exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamRefused {
    /// Open streams in total.
    Total,
    /// Open streams from its address.
    Source,
    /// The rate at which its source opens streams.
    Rate,
}

/// One stream's slot in the budget, released on drop.
#[derive(Debug)]
pub(crate) struct StreamPermit {
    budget: Arc<StreamBudget>,
    ip: IpAddr,
    /// Whether half of the slots, of the address or in total, were taken before this one.
    pub(super) is_crowded: bool,
}

impl StreamBudget {
    pub(crate) fn new(limits: &Limits) -> Arc<Self> {
        Arc::new(Self {
            max_total: limits.max_streams,
            max_per_ip: limits.max_streams_per_ip,
            limit_loopback: limits.limit_loopback,
            sources: Sources::new(limits.streams, limits.limit_loopback),
            open: Mutex::new(Open::default()),
        })
    }

    /// Reserves a slot for a stream from `ip`, or returns the limit that was reached.
    pub(crate) fn try_take(self: &Arc<Self>, ip: IpAddr) -> Result<StreamPermit, StreamRefused> {
        let ip = ip.to_canonical();
        let mut open = self.open.lock();
        let here = open.per_ip.get(&ip).copied().unwrap_or(0);
        if open.total >= self.max_total {
            return Err(StreamRefused::Total);
        }
        let max_here = self.max_per_ip.saturating_mul(self.sources.members_at(ip).max(1));
        if here >= max_here && (self.limit_loopback || !ip.is_loopback()) {
            return Err(StreamRefused::Source);
        }
        if !self.sources.allows(Instant::now().into_std(), ip) {
            return Err(StreamRefused::Rate);
        }
        let is_crowded = here >= max_here / 2 || open.total >= self.max_total / 2;
        open.total += 1;
        open.per_ip.insert(ip, here + 1);
        Ok(StreamPermit { budget: Arc::clone(self), ip, is_crowded })
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        let mut open = self.budget.open.lock();
        open.total -= 1;
        if let Some(here) = open.per_ip.get_mut(&self.ip) {
            *here -= 1;
            if *here == 0 {
                open.per_ip.remove(&self.ip);
            }
        }
    }
}

/// A limit on the total bytes buffered by all concurrent stream reads of a node.
///
/// Without it, unknown peers could make a node allocate the per-stream limit times the number of streams. Clones share
/// the same budget.
#[derive(Clone, Debug)]
pub struct ByteBudget {
    free: Arc<AtomicUsize>,
}

/// Bytes reserved from a [`ByteBudget`], released on drop.
#[derive(Debug)]
pub struct BytePermit {
    free: Arc<AtomicUsize>,
    bytes: usize,
}

impl ByteBudget {
    /// The default limit: 256 MiB.
    pub const DEFAULT: usize = 256 * 1024 * 1024;

    /// Creates a budget of `bytes` bytes.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        Self { free: Arc::new(AtomicUsize::new(bytes)) }
    }

    /// Returns the number of unreserved bytes.
    #[must_use]
    pub fn free(&self) -> usize {
        self.free.load(Ordering::Relaxed)
    }

    /// Returns whether a permit or a clone of this budget exists.
    #[cfg(feature = "messages")]
    pub(crate) fn has_permits(&self) -> bool {
        Arc::strong_count(&self.free) > 1
    }

    /// Returns an empty permit, to be grown as bytes arrive.
    #[must_use]
    pub fn permit(&self) -> BytePermit {
        BytePermit { free: Arc::clone(&self.free), bytes: 0 }
    }
}

impl Default for ByteBudget {
    fn default() -> Self {
        Self::new(Self::DEFAULT)
    }
}

impl BytePermit {
    /// Reserves `more` additional bytes. Returns `false` and leaves the permit unchanged if the budget has too few.
    #[must_use]
    pub fn try_grow(&mut self, more: usize) -> bool {
        let taken = self.free.try_update(Ordering::Relaxed, Ordering::Relaxed, |free| free.checked_sub(more)).is_ok();
        if taken {
            self.bytes += more;
        }
        taken
    }

    /// Returns the number of bytes reserved by this permit.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for BytePermit {
    fn drop(&mut self) {
        self.free.fetch_add(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn one_address_cannot_exhaust_the_stream_budget() {
        let budget = StreamBudget::new(&Limits { max_streams: 3, max_streams_per_ip: 2, ..Limits::default() });
        let greedy = "10.0.0.1".parse().unwrap();
        let modest = "10.0.0.2".parse().unwrap();
        let first = budget.try_take(greedy).unwrap();
        let _second = budget.try_take(greedy).unwrap();
        let source = StreamRefused::Source;
        assert_eq!(budget.try_take(greedy).unwrap_err(), source, "limit of two per address");
        let mapped = "::ffff:10.0.0.1".parse().unwrap();
        assert_eq!(budget.try_take(mapped).unwrap_err(), source, "the same address, IPv4-mapped");
        let _third = budget.try_take(modest).unwrap();
        assert_eq!(budget.try_take(modest).unwrap_err(), StreamRefused::Total);
        drop(first);
        let _fourth = budget.try_take(modest).unwrap();
        assert_eq!(budget.try_take("10.0.0.3".parse().unwrap()).unwrap_err(), StreamRefused::Total);
    }

    #[test]
    fn members_that_share_an_address_get_the_sum_of_their_open_streams() {
        let budget = StreamBudget::new(&Limits::default());
        let host = "10.0.0.1".parse().unwrap();
        budget.sources.set_members(&Arc::new([host; 3].into_iter().collect()));
        let open = |ip| Vec::from_iter(std::iter::from_fn(|| budget.try_take(ip).ok()));
        assert_eq!(open(host).len(), 48);
        assert_eq!(open("10.0.0.2".parse().unwrap()).len(), 16);
    }

    #[test]
    fn loopback_is_subject_only_to_the_total_limit_by_default() {
        let limits = Limits { max_streams: 3, max_streams_per_ip: 1, ..Limits::default() };
        let budget = StreamBudget::new(&limits);
        let loopback = "127.0.0.1".parse().unwrap();
        let _open: Vec<_> = (0..3).map(|_| budget.try_take(loopback).unwrap()).collect();
        assert_eq!(budget.try_take(loopback).unwrap_err(), StreamRefused::Total);
        let budget = StreamBudget::new(&Limits { limit_loopback: true, ..limits });
        let _open = budget.try_take(loopback).unwrap();
        assert_eq!(budget.try_take(loopback).unwrap_err(), StreamRefused::Source);
    }

    #[tokio::test(start_paused = true)]
    async fn short_lived_streams_are_still_rate_limited() {
        let mut limits = Limits::default();
        limits.streams.stranger = crate::transport::Rate { per_second: 1.0, burst: 5 };
        let budget = StreamBudget::new(&limits);
        let hasty = "10.0.0.1".parse().unwrap();
        assert_eq!((0..1000).filter(|_| budget.try_take(hasty).is_ok()).count(), 5);
        assert_eq!(budget.try_take(hasty).unwrap_err(), StreamRefused::Rate);
    }

    #[test]
    fn addresses_without_streams_are_forgotten() {
        let budget = StreamBudget::new(&Limits::default());
        drop(budget.try_take("10.0.0.1".parse().unwrap()).unwrap());
        assert!(budget.open.lock().per_ip.is_empty());
        assert_eq!(budget.open.lock().total, 0);
    }

    #[test]
    fn bytes_are_given_back_when_the_permit_is_dropped() {
        let budget = ByteBudget::new(10);
        let mut permit = budget.permit();
        assert!(permit.try_grow(6));
        assert!(!permit.try_grow(5), "only four are left");
        assert_eq!((permit.bytes(), budget.free()), (6, 4));
        drop(permit);
        assert_eq!(budget.free(), 10);
    }
}
