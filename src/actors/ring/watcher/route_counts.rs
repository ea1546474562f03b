//! Counts the outcomes of requests that the application routes by this ring.

use std::sync::atomic::{AtomicU64, Ordering};

/// The outcome of a routed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RouteOutcome {
    /// Served locally.
    Here,
    /// Served by another instance.
    Forwarded,
    /// Served by another instance after an earlier one failed to respond.
    Retried,
    /// Forwarded too many times, which means that the nodes disagree about the ring.
    TooManyHops,
    /// No owner responded.
    Unanswered,
    /// Too many requests were in flight.
    Overloaded,
    /// Refused, because it was forwarded to another instance that had this address.
    Misdirected,
}

impl RouteOutcome {
    /// All outcomes with their metric label values.
    const ALL: [(Self, &str); 7] = [
        (Self::Here, "here"),
        (Self::Forwarded, "forwarded"),
        (Self::Retried, "retried"),
        (Self::TooManyHops, "too_many_hops"),
        (Self::Unanswered, "unanswered"),
        (Self::Overloaded, "overloaded"),
        (Self::Misdirected, "misdirected"),
    ];
}

#[derive(Debug, Default)]
pub(crate) struct RouteCounts([AtomicU64; RouteOutcome::ALL.len()]);

impl RouteCounts {
    #[cfg_attr(not(feature = "routing"), expect(dead_code, reason = "nothing is routed"))]
    pub(crate) fn count(&self, to: RouteOutcome) {
        self.0[to as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the non-zero counts, by label value.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = RouteOutcome::ALL.into_iter().zip(&self.0);
        counts.map(|((_, name), count)| (name, count.load(Ordering::Relaxed))).filter(|(_, count)| *count > 0)
    }
}
