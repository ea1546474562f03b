//! The supervisor, which owns all other actors of a node.
//!
//! Each child is restarted in place by its own guard. A child that dies too often is escalated to the supervisor, which
//! restarts it together with all children started after it, as they may depend on its state (OTP's *rest-for-one*
//! strategy). After too many escalations the node ends and reports `Failed`, with the cause, through
//! [`crate::Node::closed`]. It neither continues in a broken state nor exits the application's process.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use actix::{Actor, AsyncContext, Context, StreamHandler, Supervised};
use futures_util::stream;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::guard::{ActorState, ChildEvent, ChildStatus, Control, Decision, Guarded, ignore_panic, panic_message};
use crate::actors::diagnostics::death::Death;
use crate::actors::diagnostics::events::{EventHub, NodeEvent};
use crate::actors::diagnostics::exit::Exit;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::protocol::drillable;
use crate::task::{self, watch};

/// Maximum escalations within [`ESCALATION_WINDOW`]. One more ends the node.
const MAX_ESCALATIONS: usize = 3;
const ESCALATION_WINDOW: Duration = Duration::from_secs(300);

/// Lifetime of the `actor_panicked` problem.
const PANIC_PROBLEM_TTL: Duration = Duration::from_secs(300);

/// The supervision tree: the supervised actors, in start order. Survives restarts of the supervisor.
pub(crate) struct Tree {
    children: Mutex<Vec<Guarded>>,
    statuses: Mutex<Vec<Arc<ChildStatus>>>,
    reports: tokio::sync::Mutex<mpsc::UnboundedReceiver<ChildEvent>>,
    report: mpsc::UnboundedSender<ChildEvent>,
    escalations: Mutex<VecDeque<Instant>>,
    exit: watch::Sender<Option<Exit>>,
    /// Set during shutdown, when children are expected to end.
    stopping: AtomicBool,
    events: EventHub,
}

impl Tree {
    pub(crate) fn new(events: EventHub) -> Arc<Self> {
        let (report, reports) = mpsc::unbounded_channel();
        Arc::new(Self {
            children: Mutex::default(),
            statuses: Mutex::default(),
            reports: tokio::sync::Mutex::new(reports),
            report,
            escalations: Mutex::default(),
            exit: watch::Sender::new(None),
            stopping: AtomicBool::new(false),
            events,
        })
    }

    /// Returns the sender for the guards' reports.
    pub(crate) fn reports(&self) -> mpsc::UnboundedSender<ChildEvent> {
        self.report.clone()
    }

    /// Adds a newly started child and monitors its guard. If the guard ends unexpectedly, nothing would restart the
    /// actor or update its status, so the node ends.
    pub(crate) fn adopt(self: &Arc<Self>, child: Guarded) {
        let Guarded { status, control, done } = child;
        self.statuses.lock().push(status.clone());
        let tree = self.clone();
        let watched = status.clone();
        let done = task::spawn_local(async move {
            let ended = ended(done).await;
            let cause = match (ended, watched.state()) {
                (Ok(()), _) if tree.stopping.load(Ordering::Relaxed) => return,
                (Ok(()), ActorState::Failed) => watched.last_death().map(|(_, death)| death.to_string()),
                (Ok(()), _) => None,
                (Err(panic), _) => Some(format!("its guard panicked: {panic}")),
            };
            watched.set_state(ActorState::Failed);
            tree.fail(&watched.name, cause.unwrap_or_else(|| "its guard exited unexpectedly".to_owned()));
        });
        self.children.lock().push(Guarded { status, control, done });
    }

    /// Spawns a task that the tree cannot work without. If the task ends before shutdown, the node ends.
    pub(crate) fn depend_on(self: &Arc<Self>, name: &'static str, task: impl Future<Output = ()> + 'static) {
        let tree = self.clone();
        let task = task::spawn_local(task);
        task::spawn_local(async move {
            let ended = ended(task).await;
            if !tree.stopping.load(Ordering::Relaxed) {
                tree.fail(name, ended.err().unwrap_or_else(|| "one of its tasks exited unexpectedly".to_owned()));
            }
        });
    }

    /// Ends the node as failed, if it has not ended yet.
    fn fail(&self, name: &str, cause: String) {
        self.end(Exit::Failed { actor: name.to_owned(), cause: cause.clone() });
        ignore_panic(|| tracing::error!(actor = name, cause, "supervision of an actor failed; stopping the node"));
    }

    /// Marks all actors and the node as failed after the node's thread or task has disappeared.
    fn lost(&self, cause: &str) {
        if self.exit.borrow().is_some() {
            return;
        }
        for status in self.statuses() {
            if status.state() != ActorState::Stopped {
                status.set_state(ActorState::Failed);
            }
        }
        self.fail("node", cause.to_owned());
    }

    /// Returns the status of all children.
    pub(crate) fn statuses(&self) -> Vec<Arc<ChildStatus>> {
        self.statuses.lock().clone()
    }

    /// Returns a receiver for the node's exit status.
    pub(crate) fn exit(&self) -> watch::Receiver<Option<Exit>> {
        self.exit.subscribe()
    }

    /// Ends the node. Only the first call sets the exit status.
    pub(crate) fn end(&self, exit: Exit) {
        self.exit.send_if_modified(|current| {
            let first = current.is_none();
            if first {
                *current = Some(exit);
            }
            first
        });
    }

    /// Stops all children in reverse start order and waits for them to end.
    pub(crate) async fn stop_all(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        let children = std::mem::take(&mut *self.children.lock());
        for child in children.into_iter().rev() {
            let _ = child.control.send(Control::Stop);
            // The task that monitors the guard has already reported any failure.
            let _ = child.done.await;
        }
    }

    /// Handles a report from the supervisor's own guard. There is no parent to escalate to, so an escalation ends the
    /// node.
    pub(crate) fn handle_supervisor_event(&self, event: ChildEvent) {
        match event {
            ChildEvent::Restarted { status, death } => self.report_restart(&status, death),
            ChildEvent::Escalated { status, death, decision } => {
                let _ = decision.send(Decision::GiveUp);
                self.end(Exit::Failed { actor: status.name.clone(), cause: death.to_string() });
            }
        }
    }

    fn report_restart(&self, status: &ChildStatus, death: Death) {
        if let Death::Panic(message) = &death {
            let text = format!(
                "the actor panicked and was restarted: {message}. Please report this as a bug and include this \
                 message"
            );
            self.events.raise_for(PANIC_PROBLEM_TTL, ProblemCode::ActorPanicked, &status.name, Severity::Warning, text);
        }
        self.events.publish(NodeEvent::ActorRestarted { actor: status.name.clone(), death });
    }

    fn restart_those_after(&self, name: &str) {
        let children = self.children.lock();
        for child in children.iter().skip_while(|child| child.status.name != name).skip(1) {
            if child.status.state() == ActorState::Running {
                let _ = child.control.send(Control::Restart);
            }
        }
    }

    /// Records an escalation and returns whether it is within the limit.
    fn allow_escalation(&self) -> bool {
        let mut escalations = self.escalations.lock();
        let now = self.events.env().instant();
        escalations.retain(|at| now.duration_since(*at) <= ESCALATION_WINDOW);
        escalations.push_back(now);
        escalations.len() <= MAX_ESCALATIONS
    }
}

/// Waits for a task to end. Returns the message of its panic or cancellation as an error.
async fn ended(task: JoinHandle<()>) -> Result<(), String> {
    match task.await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(()) => Ok(()),
        Err(Ok(panic)) => Err(panic_message(&*panic)),
        Err(Err(error)) => Err(error.to_string()),
    }
}

/// A drop guard held by the task that runs the node. If it is dropped before the node has ended, it marks the node as
/// failed; otherwise tasks waiting for the exit status would hang.
pub(crate) struct ExitGuard(Arc<Tree>);

impl ExitGuard {
    pub(crate) fn new(tree: Arc<Tree>) -> Self {
        Self(tree)
    }
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        let panicked = std::thread::panicking();
        self.0.lost(if panicked { "the node's thread panicked" } else { "the task that runs the node was dropped" });
    }
}

/// The supervisor actor.
pub(crate) struct Supervisor {
    tree: Arc<Tree>,
}

impl Supervisor {
    pub(crate) fn new(tree: Arc<Tree>) -> Self {
        Self { tree }
    }
}

impl Actor for Supervisor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.add_stream(stream::unfold(self.tree.clone(), |tree| async move {
            let event = tree.reports.lock().await.recv().await?;
            Some((event, tree))
        }));
    }
}

impl Supervised for Supervisor {
    // Nothing to rebuild: all state is in the `Tree`, and `started` resubscribes to the guards' reports.
    fn restarting(&mut self, _: &mut Self::Context) {}
}

drillable!(Supervisor);

/// Handles the guards' reports.
impl StreamHandler<ChildEvent> for Supervisor {
    fn handle(&mut self, event: ChildEvent, _: &mut Self::Context) {
        match event {
            ChildEvent::Restarted { status, death } => self.tree.report_restart(&status, death),
            ChildEvent::Escalated { status, death, decision } => self.decide(&status, &death, decision),
        }
    }
}

impl Supervisor {
    fn decide(&self, status: &ChildStatus, death: &Death, decision: tokio::sync::oneshot::Sender<Decision>) {
        if self.tree.allow_escalation() {
            ignore_panic(|| {
                tracing::error!(actor = %status.name, cause = %death,
                    "actor crashed too often; restarting it and all actors started after it");
            });
            self.tree.restart_those_after(&status.name);
            let _ = decision.send(Decision::Restart);
        } else {
            let _ = decision.send(Decision::GiveUp);
            self.tree.end(Exit::Failed { actor: status.name.clone(), cause: death.to_string() });
            ignore_panic(|| {
                tracing::error!(actor = %status.name, cause = %death, "actor keeps crashing; stopping the node");
            });
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::actors::run_local;

    /// Runs `work` as a task that the tree depends on (if `own_task`), or else in place of a child's guard. Returns the
    /// node's exit status and the child's state afterwards.
    fn ends(own_task: bool, work: impl Future<Output = ()> + 'static) -> (Exit, ActorState) {
        run_local(async move {
            let tree = Tree::new(EventHub::default());
            let status = ChildStatus::new("gossip");
            if own_task {
                tree.depend_on("gossip", work);
            } else {
                let (control, _) = mpsc::unbounded_channel();
                tree.adopt(Guarded { status: status.clone(), control, done: tokio::task::spawn_local(work) });
            }
            let exit = tree.exit().wait_for(Option::is_some).await.unwrap().clone().unwrap();
            (exit, status.state())
        })
    }

    #[test]
    fn a_guard_that_ends_unexpectedly_ends_the_node_as_failed() {
        let (exit, state) = ends(false, async { panic!("failed printing to stderr") });
        let cause = "its guard panicked: failed printing to stderr".to_owned();
        assert_eq!((exit, state), (Exit::Failed { actor: "gossip".to_owned(), cause }, ActorState::Failed));
        let (exit, state) = ends(false, async {});
        assert!(matches!(exit, Exit::Failed { .. }) && state == ActorState::Failed, "{exit:?}");
        assert!(matches!(ends(true, async { panic!("x") }).0, Exit::Failed { cause, .. } if cause == "x"));
        assert!(matches!(ends(true, async {}).0, Exit::Failed { .. }));
    }

    #[test]
    fn requested_guard_shutdown_is_not_a_failure() {
        run_local(async {
            let tree = Tree::new(EventHub::default());
            let (control, mut controls) = mpsc::unbounded_channel();
            let done = tokio::task::spawn_local(async move {
                let _ = controls.recv().await;
            });
            tree.adopt(Guarded { status: ChildStatus::new("gossip"), control, done });
            tree.stop_all().await;
            assert_eq!(*tree.exit().borrow(), None);
        });
    }
}
