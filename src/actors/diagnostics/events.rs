//! Node events, published to the application, the log and the status pages.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use annulus_core::rate::{Rate, TokenBucket};
use annulus_core::ring::InstanceState;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::broadcast;

use super::death::Death;
use super::event_log;
use super::exit::Exit;
use super::history::History;
use super::problem_code::ProblemCode;
use super::problems::{Problem, ProblemRegistry, RaiseOutcome, Severity};
use crate::env::Env;

/// An event on a node.
#[derive(Clone, Debug, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
#[non_exhaustive]
pub enum NodeEvent {
    /// A member joined, or rejoined after being declared dead.
    MemberJoined {
        /// The member's name.
        name: String,
    },
    /// A member changed its metadata.
    MemberUpdated {
        /// The member's name.
        name: String,
    },
    /// A member failed to answer probes. It is declared dead unless it refutes the suspicion in time.
    MemberSuspected {
        /// The member's name.
        name: String,
    },
    /// A suspected member refuted the suspicion.
    MemberRecovered {
        /// The member's name.
        name: String,
    },
    /// A member was declared dead.
    MemberFailed {
        /// The member's name.
        name: String,
    },
    /// A member left the cluster.
    MemberLeft {
        /// The member's name.
        name: String,
    },
    /// Two members claim the same name; the first one is kept. Reported once a minute per name, for at most 64 names.
    /// `annulus_packets_refused_total{reason="alive_conflict"}` counts all occurrences.
    MemberConflict {
        /// The contested name.
        name: String,
        /// The address of the rejected member.
        other: String,
    },
    /// The set of instances, their tokens or their states changed.
    RingChanged {
        /// The ring's name.
        ring: String,
        /// Number of instances after the change.
        instances: usize,
    },
    /// A partition ring's partitions, their states or their owners changed.
    PartitionRingChanged {
        /// The ring's name.
        ring: String,
        /// Number of partitions after the change.
        partitions: usize,
    },
    /// This node's own instance changed its state.
    InstanceState {
        /// The ring's name.
        ring: String,
        /// The previous state.
        from: InstanceState,
        /// The new state.
        to: InstanceState,
    },
    /// Entries from other nodes were rejected because of their timestamps. Either a clock is wrong, or a node that was
    /// cut off still holds instances that have been removed. Reported at most once a minute.
    EntriesRefused {
        /// The key of the most recently rejected entry.
        key: String,
        /// Number of rejected entries since the last event, by reason.
        refused: annulus_core::kv::Refused,
    },
    /// The runtime configuration changed.
    RuntimeConfigChanged {
        /// SHA-256 of the new configuration.
        hash: String,
    },
    /// The runtime configuration was rejected. The last good one stays in effect.
    RuntimeConfigRefused {
        /// Why it was rejected.
        reason: String,
    },
    /// A step of a migration.
    Migration {
        /// The step's name, such as `mirror_enabled`, `phase` or `gate_closed`. It matches the log field `step`; the
        /// names are listed in `docs/reference/log.md`. Details are available only as text, in `what`.
        step: &'static str,
        /// A human-readable description.
        what: String,
    },
    /// This node flipped: it switched its primary to the other store.
    Flipped {
        /// The previous primary.
        from: annulus_core::kv::StoreName,
        /// The new primary.
        to: annulus_core::kv::StoreName,
        /// Time from the decision to the switch.
        took: Duration,
    },
    /// A problem was raised; see [`Node::problems`](crate::Node::problems).
    ProblemBegan {
        /// The problem code.
        code: &'static str,
        /// The affected member, ring, key, file or setting.
        subject: String,
        /// What is wrong, and what to do.
        text: String,
    },
    /// A problem was resolved.
    ProblemEnded {
        /// The problem code.
        code: &'static str,
        /// The affected member, ring, key, file or setting.
        subject: String,
    },
    /// The node has ended. This is the last event of every event stream.
    Ended {
        /// How the node ended.
        exit: Exit,
    },
    /// An actor crashed or stopped, and was restarted.
    ActorRestarted {
        /// The actor's name.
        actor: String,
        /// The cause of the restart.
        death: Death,
    },
}

/// Publishes events and tracks problems. A slow subscriber misses the oldest events and learns how many it missed.
///
/// The event buffer (100 KB) is allocated on the first subscription.
#[derive(Clone, Debug, Default)]
pub(crate) struct EventHub(Arc<Hub>);

#[derive(Debug, Default)]
struct Hub {
    env: Env,
    /// The node's id, for the log.
    node: String,
    readers: OnceLock<broadcast::Sender<NodeEvent>>,
    limits: Mutex<LogLimits>,
    problems: ProblemRegistry,
    history: History,
}

/// Number of events buffered for a subscriber.
const EVENT_BUFFER: usize = 1024;

impl EventHub {
    /// Creates a hub whose log lines carry this node id.
    pub(crate) fn for_node(env: Env, id: &str) -> Self {
        Self(Arc::new(Hub { env, node: id.to_owned(), ..Hub::default() }))
    }

    /// Returns the environment whose clock timestamps events and problems.
    pub(crate) fn env(&self) -> &Env {
        &self.0.env
    }

    /// Raises a problem that lasts until [`EventHub::clear`] is called. Call this every time the condition is detected:
    /// the problem is logged when it begins and then once a minute. `text` states what is wrong, why it matters and
    /// what to do.
    pub(crate) fn raise(&self, code: ProblemCode, subject: &str, severity: Severity, text: impl Into<String>) {
        self.raise_named(code.as_str(), subject, severity, text.into());
    }

    /// Like [`EventHub::raise`], for codes that the application defines.
    pub(crate) fn raise_named(&self, code: &'static str, subject: &str, severity: Severity, text: String) {
        self.record(code, subject, severity, text, None);
    }

    /// Like [`EventHub::raise`], for conditions whose end cannot be observed. The problem expires if it is not raised
    /// again within `lasts`.
    pub(crate) fn raise_for(
        &self,
        lasts: Duration,
        code: ProblemCode,
        subject: &str,
        severity: Severity,
        text: impl Into<String>,
    ) {
        self.record(code.as_str(), subject, severity, text.into(), Some(lasts));
    }

    fn record(&self, code: &'static str, subject: &str, severity: Severity, text: String, lasts: Option<Duration>) {
        let now = self.0.env.instant();
        self.expire(now);
        match self.0.problems.record(now, (code, subject), text.clone(), severity, lasts) {
            RaiseOutcome::New => {
                event_log::problem(&self.0.node, code, subject, &text, false);
                self.publish_unlogged(NodeEvent::ProblemBegan { code, subject: subject.to_owned(), text });
            }
            RaiseOutcome::LogAgain => event_log::problem(&self.0.node, code, subject, &text, true),
            RaiseOutcome::Suppressed => {}
        }
    }

    /// Clears a problem. Does nothing if it is not active.
    pub(crate) fn clear(&self, code: ProblemCode, subject: &str) {
        self.clear_named(code.as_str(), subject);
    }

    /// Like [`EventHub::clear`], for codes that the application defines.
    pub(crate) fn clear_named(&self, code: &'static str, subject: &str) {
        if self.0.problems.end(code, subject) {
            self.ended(code, subject.to_owned());
        }
    }

    /// Returns the problem registry, after removing expired problems.
    pub(crate) fn problems(&self) -> &ProblemRegistry {
        self.expire(self.0.env.instant());
        &self.0.problems
    }

    /// Returns whether a problem with this code is active, for any subject.
    pub(crate) fn is_raised(&self, code: ProblemCode) -> bool {
        self.problems().contains(code.as_str())
    }

    /// Returns whether peers cannot reach this node at its advertised address. That explains many other symptoms.
    pub(crate) fn has_address_problem(&self) -> bool {
        self.is_raised(ProblemCode::AddressLost) || self.is_raised(ProblemCode::AdvertisedAddressUnreachable)
    }

    /// Returns all active problems, ordered by code and subject.
    pub(crate) fn current_problems(&self) -> Vec<Problem> {
        self.problems().list(self.0.env.instant())
    }

    fn expire(&self, now: Instant) {
        for (code, subject) in self.0.problems.expire(now) {
            self.ended(code, subject);
        }
    }

    fn ended(&self, code: &'static str, subject: String) {
        event_log::problem_resolved(&self.0.node, code, &subject);
        self.publish_unlogged(NodeEvent::ProblemEnded { code, subject });
    }

    pub(crate) fn publish(&self, event: NodeEvent) {
        let now = self.0.env.instant();
        let line = self.0.limits.lock().of(&event).map_or(Some(0), |limit| limit.line(now));
        if let Some(unlogged) = line {
            event_log::event(&self.0.node, &event, unlogged);
        }
        self.publish_unlogged(event);
    }

    /// Publishes an event without logging it, for callers that have logged it already.
    pub(crate) fn publish_unlogged(&self, event: NodeEvent) {
        self.0.history.record_event(self.0.env.now(), &event);
        if let Some(readers) = self.0.readers.get() {
            // Sending fails only if there are no subscribers.
            let _ = readers.send(event);
        }
    }

    /// Returns the history of recent changes.
    pub(crate) fn history(&self) -> &History {
        &self.0.history
    }

    pub(crate) fn subscribe(&self) -> broadcast::Receiver<NodeEvent> {
        self.0.readers.get_or_init(|| broadcast::Sender::new(EVENT_BUFFER)).subscribe()
    }
}

/// Rate limits for logging member events. Peers control how often these occur, and without gossip encryption anyone can
/// trigger them with forged packets.
#[derive(Debug)]
struct LogLimits {
    /// Joins, failures and leaves. The burst is large enough to log the start or partition of a large cluster in full.
    join_leave: LogLimit,
    /// All other member events.
    other: LogLimit,
}

impl Default for LogLimits {
    fn default() -> Self {
        let join_leave = Rate { per_second: 100.0, burst: 10_000 };
        let other = Rate { per_second: 10.0, burst: 100 };
        Self { join_leave: LogLimit::new(join_leave), other: LogLimit::new(other) }
    }
}

impl LogLimits {
    /// Returns the limit that applies to `event`, if any.
    fn of(&mut self, event: &NodeEvent) -> Option<&mut LogLimit> {
        match event {
            NodeEvent::MemberJoined { .. } | NodeEvent::MemberFailed { .. } | NodeEvent::MemberLeft { .. } => {
                Some(&mut self.join_leave)
            }
            NodeEvent::MemberSuspected { .. }
            | NodeEvent::MemberRecovered { .. }
            | NodeEvent::MemberUpdated { .. }
            | NodeEvent::MemberConflict { .. } => Some(&mut self.other),
            _ => None,
        }
    }
}

/// A rate limit for one kind of log line.
#[derive(Debug)]
struct LogLimit {
    rate: Rate,
    bucket: TokenBucket,
    /// Lines suppressed since the last one was written.
    unlogged: u64,
}

impl LogLimit {
    fn new(rate: Rate) -> Self {
        Self { rate, bucket: TokenBucket::default(), unlogged: 0 }
    }

    /// Returns the number of lines suppressed before this one, or `None` if this one must be suppressed too.
    fn line(&mut self, now: Instant) -> Option<u64> {
        if !self.bucket.try_acquire(now, self.rate) {
            self.unlogged += 1;
            return None;
        }
        Some(std::mem::take(&mut self.unlogged))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_flood_of_events_about_members_is_logged_at_a_bounded_rate_and_the_rest_is_counted() {
        let mut limits = LogLimits::default();
        let start = Instant::now();
        let mut line = |event: NodeEvent, ms| {
            let now = start + Duration::from_millis(ms);
            limits.of(&event).map_or(Some(0), |limit| limit.line(now))
        };
        let suspected = || NodeEvent::MemberSuspected { name: "n".into() };
        let recovered = || NodeEvent::MemberRecovered { name: "n".into() };
        let written = (0..1_000).flat_map(|_| [line(suspected(), 0), line(recovered(), 0)]).flatten().count();
        assert_eq!(written, 100);
        assert_eq!(line(suspected(), 50), None);
        assert_eq!(line(recovered(), 150), Some(1_901), "includes the suppressed count");
        // The rate limit on suspicions does not apply to joins, failures, leaves or this node's own events.
        assert_eq!(line(NodeEvent::MemberFailed { name: "n".into() }, 150), Some(0));
        assert_eq!(line(NodeEvent::RingChanged { ring: "r".into(), instances: 1 }, 150), Some(0));
        let joined = (0..20_000).filter(|_| line(NodeEvent::MemberJoined { name: "n".into() }, 150).is_some()).count();
        assert_eq!(joined, 9_999);
    }

    #[test]
    fn events_suppressed_from_the_log_still_reach_subscribers() {
        let hub = EventHub::default();
        let mut reader = hub.subscribe();
        for _ in 0..500 {
            hub.publish(NodeEvent::MemberSuspected { name: "n".into() });
        }
        for _ in 0..500 {
            reader.try_recv().unwrap();
        }
    }
}
