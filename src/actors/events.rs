//! What happens on a node, as a stream for its host, its logs and its pages.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use annulus_core::rate::{Rate, TokenBucket};
use annulus_core::ring::InstanceState;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::broadcast;

use super::exit::Exit;
use super::guard::Death;
use super::problems::{Noted, Problem, ProblemBoard, Severity};
use crate::env::Env;

/// Something worth telling.
#[derive(Clone, Debug, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
#[non_exhaustive]
pub enum NodeEvent {
    /// A member joined, or came back from the dead.
    MemberJoined {
        /// Its name.
        name: String,
    },
    /// A member changed its meta.
    MemberUpdated {
        /// Its name.
        name: String,
    },
    /// A member did not answer probes and has time to refute.
    MemberSuspected {
        /// Its name.
        name: String,
    },
    /// A suspicion was refuted.
    MemberRecovered {
        /// Its name.
        name: String,
    },
    /// A member is declared dead.
    MemberFailed {
        /// Its name.
        name: String,
    },
    /// A member left.
    MemberLeft {
        /// Its name.
        name: String,
    },
    /// Two members claim one name; the first is kept. Reported once a minute for each name, and for at most 64 names;
    /// how often it happens is in `annulus_packets_refused_total{reason="alive_conflict"}`.
    MemberConflict {
        /// The contested name.
        name: String,
        /// Address of the one that was refused.
        other: String,
    },
    /// The set of instances, their tokens or their states changed.
    RingChanged {
        /// Which ring.
        ring: String,
        /// Instances in it now.
        instances: usize,
    },
    /// A ring of partitions changed: partitions, their states, or their owners.
    PartitionRingChanged {
        /// Which ring.
        ring: String,
        /// Partitions in it now.
        partitions: usize,
    },
    /// This node's own instance changed its state.
    InstanceState {
        /// Which ring.
        ring: String,
        /// Before.
        from: InstanceState,
        /// Now.
        to: InstanceState,
    },
    /// Entries that other nodes sent were refused because of their dates: a clock is wrong, or a node that was cut off
    /// remembers instances that were removed. Reported once a minute at most.
    EntriesRefused {
        /// The key of the latest.
        key: String,
        /// How many since the last time, and why.
        refused: annulus_core::kv::Refused,
    },
    /// The runtime configuration changed.
    RuntimeConfigChanged {
        /// SHA-256 of the new one.
        hash: String,
    },
    /// The runtime configuration could not be used; the last good one stays.
    RuntimeConfigRefused {
        /// Why.
        reason: String,
    },
    /// This node has just started, and its runtime configuration names no primary, although an earlier one named
    /// another than the static configuration does: the section went away before the static configuration was changed.
    /// The node reads and writes the store of the static configuration, apart from those that kept the other one.
    RuntimePrimaryGone {
        /// The store that was named last.
        last: String,
        /// The store that is primary on this node.
        primary: String,
    },
    /// A step of a migration.
    Migration {
        /// Its name, as the field `step` of the log has it: `mirror_enabled`, `phase`, `gate_closed` and so on, listed
        /// in `docs/operations.md`. What it is about is in words only.
        step: &'static str,
        /// What happened, in words.
        what: String,
    },
    /// A store flip was carried out on this node.
    Flipped {
        /// The store that was primary.
        from: annulus_core::kv::StoreKind,
        /// The store that is primary now.
        to: annulus_core::kv::StoreKind,
        /// From the decision to the swap.
        took: Duration,
    },
    /// Something began to be wrong; see [`Node::problems`](crate::Node::problems).
    ProblemBegan {
        /// Its kind.
        code: &'static str,
        /// What it is about.
        subject: String,
        /// What is wrong, and what to do.
        text: String,
    },
    /// It is over.
    ProblemEnded {
        /// Its kind.
        code: &'static str,
        /// What it was about.
        subject: String,
    },
    /// The node has ended. The last event of every stream of events.
    Ended {
        /// How.
        exit: Exit,
    },
    /// An actor died and was started again.
    ActorRestarted {
        /// Which one.
        actor: String,
        /// How it died.
        death: Death,
    },
}

/// Where events go in and come out. A reader that is too slow misses the oldest ones and learns how many.
///
/// The room for events that wait (100 KB) is taken when somebody first wants to read them.
#[derive(Clone, Debug, Default)]
pub(crate) struct EventHub(Arc<Hub>);

#[derive(Debug, Default)]
struct Hub {
    env: Env,
    readers: OnceLock<broadcast::Sender<NodeEvent>>,
    limits: Mutex<LogLimits>,
    problems: ProblemBoard,
}

/// How many events wait for a reader.
const WAITING: usize = 1024;

impl EventHub {
    pub(crate) fn new(env: Env) -> Self {
        Self(Arc::new(Hub { env, ..Hub::default() }))
    }

    /// By which time events and problems are dated.
    pub(crate) fn env(&self) -> &Env {
        &self.0.env
    }

    /// Something is wrong until [`EventHub::clear`] says that it is over. Raise it as often as it is noticed: the log
    /// is logged when it begins and once a minute. `code` is for alerts and listed in `docs/operations.md`; `text` says
    /// what is wrong, why it matters, and what to do.
    pub(crate) fn raise(&self, code: &'static str, subject: &str, severity: Severity, text: impl Into<String>) {
        self.note(code, subject, severity, text.into(), None);
    }

    /// As [`EventHub::raise`], for what nobody can see the end of: it is over when it was not raised again for `lasts`.
    pub(crate) fn raise_for(
        &self,
        lasts: Duration,
        code: &'static str,
        subject: &str,
        severity: Severity,
        text: impl Into<String>,
    ) {
        self.note(code, subject, severity, text.into(), Some(lasts));
    }

    fn note(&self, code: &'static str, subject: &str, severity: Severity, text: String, lasts: Option<Duration>) {
        let now = self.0.env.instant();
        self.expire(now);
        match self.0.problems.note(now, (code, subject), text.clone(), severity, lasts) {
            Noted::Begun => {
                tracing::warn!(problem = code, subject, "{text}");
                self.pass_on(NodeEvent::ProblemBegan { code, subject: subject.to_owned(), text });
            }
            Noted::Lasts => tracing::warn!(problem = code, subject, "still: {text}"),
            Noted::Nothing => {}
        }
    }

    /// A problem is over. Does nothing if there was none.
    pub(crate) fn clear(&self, code: &'static str, subject: &str) {
        if self.0.problems.end(code, subject) {
            self.ended(code, subject.to_owned());
        }
    }

    /// What is wrong now.
    pub(crate) fn problems(&self) -> &ProblemBoard {
        self.expire(self.0.env.instant());
        &self.0.problems
    }

    /// All that is wrong now, by code and subject.
    pub(crate) fn current_problems(&self) -> Vec<Problem> {
        self.problems().list(self.0.env.instant())
    }

    fn expire(&self, now: Instant) {
        for (code, subject) in self.0.problems.expire(now) {
            self.ended(code, subject);
        }
    }

    fn ended(&self, code: &'static str, subject: String) {
        tracing::info!(problem = code, subject, "problem resolved");
        self.pass_on(NodeEvent::ProblemEnded { code, subject });
    }

    pub(crate) fn publish(&self, event: NodeEvent) {
        let now = self.0.env.instant();
        let line = self.0.limits.lock().of(&event).map_or(Some(0), |limit| limit.line(now));
        match line {
            Some(0) => tracing::info!(event = ?event),
            Some(unlogged) => {
                tracing::info!(event = ?event, unlogged, "earlier member events were not logged (rate limit)")
            }
            None => {}
        }
        self.pass_on(event);
    }

    /// For readers, without a line in the log: it has one already.
    pub(crate) fn pass_on(&self, event: NodeEvent) {
        if let Some(readers) = self.0.readers.get() {
            // That they are all gone is fine.
            let _ = readers.send(event);
        }
    }

    pub(crate) fn subscribe(&self) -> broadcast::Receiver<NodeEvent> {
        self.0.readers.get_or_init(|| broadcast::Sender::new(WAITING)).subscribe()
    }
}

/// How many lines about members may be written. Others decide how often a member comes and goes, or is suspected and
/// recovers: where gossip is not encrypted, anybody does, by packets that are quickly forged.
#[derive(Debug)]
struct LogLimits {
    /// Who comes and goes: a large cluster that starts, or is cut in two, is logged whole.
    coming: LogLimit,
    /// Everything else about members.
    other: LogLimit,
}

impl Default for LogLimits {
    fn default() -> Self {
        let (coming, other) = (Rate { per_second: 100.0, burst: 10_000 }, Rate { per_second: 10.0, burst: 100 });
        Self { coming: LogLimit::new(coming), other: LogLimit::new(other) }
    }
}

impl LogLimits {
    /// The limit for this event, if there is one.
    fn of(&mut self, event: &NodeEvent) -> Option<&mut LogLimit> {
        match event {
            NodeEvent::MemberJoined { .. } | NodeEvent::MemberFailed { .. } | NodeEvent::MemberLeft { .. } => {
                Some(&mut self.coming)
            }
            NodeEvent::MemberSuspected { .. }
            | NodeEvent::MemberRecovered { .. }
            | NodeEvent::MemberUpdated { .. }
            | NodeEvent::MemberConflict { .. } => Some(&mut self.other),
            _ => None,
        }
    }
}

/// How often lines of one kind may be written, and how many were not.
#[derive(Debug)]
struct LogLimit {
    rate: Rate,
    bucket: TokenBucket,
    /// Lines left out since the last one.
    unlogged: u64,
}

impl LogLimit {
    fn new(rate: Rate) -> Self {
        Self { rate, bucket: TokenBucket::default(), unlogged: 0 }
    }

    /// Whether a line may be written now, and how many were left out before it.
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
        let (mut limits, start) = (LogLimits::default(), Instant::now());
        let mut line = |event: NodeEvent, ms| {
            let now = start + Duration::from_millis(ms);
            limits.of(&event).map_or(Some(0), |limit| limit.line(now))
        };
        let suspected = || NodeEvent::MemberSuspected { name: "n".into() };
        let recovered = || NodeEvent::MemberRecovered { name: "n".into() };
        let written = (0..1_000).flat_map(|_| [line(suspected(), 0), line(recovered(), 0)]).flatten().count();
        assert_eq!(written, 100);
        assert_eq!(line(suspected(), 50), None);
        assert_eq!(line(recovered(), 150), Some(1_901), "and how many were left out");
        // Neither who comes and goes nor what this node does itself has to wait for that.
        assert_eq!(line(NodeEvent::MemberFailed { name: "n".into() }, 150), Some(0));
        assert_eq!(line(NodeEvent::RingChanged { ring: "r".into(), instances: 1 }, 150), Some(0));
        let joined = (0..20_000).filter(|_| line(NodeEvent::MemberJoined { name: "n".into() }, 150).is_some()).count();
        assert_eq!(joined, 9_999);
    }

    #[test]
    fn what_is_not_logged_still_reaches_the_readers() {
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
