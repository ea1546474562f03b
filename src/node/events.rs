//! A node's events and problems.

use std::time::Duration;

use futures_util::{Stream, StreamExt as _, stream};
use tokio::sync::broadcast;

use super::{Node, blocking};
use crate::actors::diagnostics::events::NodeEvent;
use crate::actors::diagnostics::exit::ended;
use crate::actors::diagnostics::problems::{Problem, Severity};

impl Node {
    /// Returns a stream of the node's future events.
    ///
    /// A consumer that falls more than 1024 events behind misses the oldest. The last event is [`NodeEvent::Ended`].
    pub fn events(&self) -> impl Stream<Item = NodeEvent> + Send + Unpin + use<> {
        let reader = Some((self.system.events.subscribe(), self.system.tree.exit()));
        Box::pin(stream::unfold(reader, |reader| async move {
            let (mut receiver, mut exit) = reader?;
            loop {
                let received = tokio::select! {
                    biased;
                    // Deliver queued events before `Ended`.
                    received = receiver.recv() => received,
                    exit = ended(&mut exit) => return Some((NodeEvent::Ended { exit }, None)),
                };
                match received {
                    Ok(event) => return Some((event, Some((receiver, exit)))),
                    Err(broadcast::error::RecvError::Lagged(missed)) => {
                        tracing::warn!(missed, "an event subscriber was too slow and missed events");
                    }
                    // The node is shutting down and is about to publish its exit status.
                    Err(broadcast::error::RecvError::Closed) => {
                        return Some((NodeEvent::Ended { exit: ended(&mut exit).await }, None));
                    }
                }
            }
        }))
    }

    /// Blocking version of [`Node::events`], for threads without an executor. The last item is [`NodeEvent::Ended`].
    pub fn events_blocking(&self) -> impl Iterator<Item = NodeEvent> + Send + use<> {
        let env = self.system.env.clone();
        let mut events = self.events();
        std::iter::from_fn(move || blocking::wait(&env, Duration::MAX, events.next()).flatten()).fuse()
    }

    /// Returns the changes that the node recorded in the last few minutes, for the overview page.
    #[cfg(feature = "pages")]
    pub(crate) fn recent_changes(&self) -> crate::actors::diagnostics::history::RecentChanges {
        self.system.events.history().recent(self.system.env.now())
    }

    /// Returns the node's active problems: faults that it keeps running with. The list is empty on a healthy node.
    ///
    /// Problems also appear in the log, the `annulus_problems` metric and `/ready`.
    #[must_use]
    pub fn problems(&self) -> Vec<Problem> {
        self.system.events.current_problems()
    }

    /// Reports an application problem, which stays active until [`Node::clear_problem`] is called.
    ///
    /// Like the node's own problems, it is logged when it begins and once a minute, and appears in [`Node::problems`],
    /// the `annulus_problems` metric and `/ready`.
    ///
    /// - `code` is a snake-case identifier for alerts. Choose one that is not a [`ProblemCode`](crate::ProblemCode).
    /// - `subject` names the affected object, and may be empty.
    /// - `text` should state what is wrong, why it matters and what to do.
    pub fn raise_problem(&self, code: &'static str, subject: &str, severity: Severity, text: impl Into<String>) {
        self.system.events.raise_named(code, subject, severity, text.into());
    }

    /// Clears the problem with this code and subject, if it is active.
    pub fn clear_problem(&self, code: &'static str, subject: &str) {
        self.system.events.clear_named(code, subject);
    }
}
