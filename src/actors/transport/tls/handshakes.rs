//! Counts the outcomes of TLS handshakes with other members, and raises problems for failures that need an operator.
//!
//! This module does not depend on rustls, so a build without TLS has the same metrics, with no samples.

#![cfg_attr(not(feature = "tls"), allow(dead_code, reason = "there are no handshakes"))]

use std::collections::BTreeMap;
use std::net::SocketAddr;

use parking_lot::Mutex;

use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::diagnostics::report_limiter::{PROBLEM_TTL, PeerReportLimiter};

/// Counts by direction and outcome.
type Counts = BTreeMap<[&'static str; 2], u64>;

/// The side that opened the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    /// The peer.
    In,
    /// This node.
    Out,
}

/// The handshakes of one node.
#[derive(Debug)]
pub(crate) struct Handshakes {
    events: EventHub,
    done: Mutex<Counts>,
    failed: Mutex<Counts>,
    limiter: Mutex<PeerReportLimiter<&'static str>>,
}

impl Direction {
    fn as_str(self) -> &'static str {
        match self {
            Self::In => "in",
            Self::Out => "out",
        }
    }
}

impl Handshakes {
    pub(crate) fn new(events: EventHub) -> Self {
        let (done, failed, limiter) = Default::default();
        Self { events, done, failed, limiter }
    }

    /// Counts an established connection.
    pub(crate) fn done(&self, direction: Direction, kind: &'static str) {
        *self.done.lock().entry([direction.as_str(), kind]).or_default() += 1;
    }

    /// Counts a failed connection.
    pub(crate) fn failed(&self, direction: Direction, reason: &'static str) {
        *self.failed.lock().entry([direction.as_str(), reason]).or_default() += 1;
    }

    /// Like [`failed`](Self::failed), but also raises a problem. For failures that persist until an operator follows
    /// the advice in `text`.
    pub(crate) fn refused(&self, direction: Direction, reason: &'static str, with: SocketAddr, text: &str) {
        self.failed(direction, reason);
        let ip = with.ip().to_canonical();
        if !self.limiter.lock().should_report(self.events.env().instant(), ip, reason) {
            return;
        }
        let text = format!("cannot gossip with this peer because TLS failed: {text}");
        self.events.raise_for(PROBLEM_TTL, ProblemCode::TlsFailed, &ip.to_string(), Severity::Warning, text);
    }

    /// Returns the counts of established connections: `full` and `resumed` handshakes, and `plain` for no TLS.
    pub(crate) fn established_counts(&self) -> Vec<([String; 2], u64)> {
        all(&self.done)
    }

    /// Returns the counts of failed connections, by reason.
    pub(crate) fn failure_counts(&self) -> Vec<([String; 2], u64)> {
        all(&self.failed)
    }
}

fn all(counts: &Mutex<Counts>) -> Vec<([String; 2], u64)> {
    counts.lock().iter().map(|(labels, count)| (labels.map(str::to_owned), *count)).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn handshake_failures_are_reported_once_per_reason_and_always_counted() {
        let events = EventHub::default();
        let handshakes = Handshakes::new(events.clone());
        let with = "[::ffff:10.0.0.7]:40000".parse().unwrap();
        for _ in 0..3 {
            handshakes.refused(Direction::In, "expired", with, "its certificate ended");
        }
        handshakes.failed(Direction::Out, "closed");
        let told = || events.current_problems().into_iter().map(|it| (it.subject, it.times)).collect::<Vec<_>>();
        assert_eq!(told(), [("10.0.0.7".to_owned(), 1)]);
        handshakes.refused(Direction::In, "untrusted", with, "it is signed by a stranger");
        assert_eq!(told(), [("10.0.0.7".to_owned(), 2)]);
        assert!(events.current_problems()[0].text.contains("by a stranger"));
        let counts = [(["in", "expired"], 3), (["in", "untrusted"], 1), (["out", "closed"], 1)];
        assert_eq!(handshakes.failure_counts(), counts.map(|(labels, count)| (labels.map(str::to_owned), count)));
    }
}
