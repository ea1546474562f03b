//! How a node ends: it leaves, is stopped, or fails. And whether it still runs.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;

use super::{Node, blocking};
use crate::actors::exit::{Exit, ended};
use crate::actors::system::{Command, LeaveReport};
use crate::task;

impl Node {
    /// Leaves: signs off from every ring, brings the mirror's outbox to the other store, says goodbye to the members,
    /// ends the node. Each step has its limit; the report names what could not be finished. Safe to call again: that
    /// waits for the end, and gives the same report.
    pub async fn leave(&self) -> LeaveReport {
        self.system.leaving.store(true, Ordering::Relaxed);
        let (done, left) = oneshot::channel();
        let _ = self.commands.send(Command::Leave(done));
        match left.await {
            Ok(report) => report,
            Err(_) => match self.closed().await {
                Exit::Stopped => self.system.left.get().cloned().unwrap_or_default(),
                Exit::Failed { actor, cause } => LeaveReport {
                    unfinished: vec![format!("nothing was signed off, the node had failed: {actor}: {cause}")],
                },
            },
        }
    }

    /// [`Node::leave`] for plain threads, which need no executor: waits for so long at most. `None` when it was not
    /// over by then; the node goes on leaving.
    ///
    /// Not for asynchronous code: it would hold up its thread.
    #[must_use]
    pub fn leave_blocking(&self, longest: Duration) -> Option<LeaveReport> {
        blocking::wait(&self.system.env, longest, self.leave())
    }

    /// Runs until `signal` is ready, for example `tokio::signal::ctrl_c()`, and then leaves; or until the node has
    /// ended by itself.
    ///
    /// ```no_run
    /// # async fn example(node: annulus::Node) {
    /// let shutdown = async { drop(tokio::signal::ctrl_c().await) };
    /// match node.run_until(shutdown).await {
    ///     Ok(report) if report.unfinished.is_empty() => {}
    ///     Ok(report) => eprintln!("not finished: {}", report.unfinished.join("; ")),
    ///     Err(exit) => eprintln!("{exit}"),
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Exit`], when the node ended before the signal came.
    pub async fn run_until(&self, signal: impl Future<Output = ()>) -> Result<LeaveReport, Exit> {
        tokio::select! {
            () = signal => Ok(self.leave().await),
            exit = self.closed() => Err(exit),
        }
    }

    /// Ends the node at once, without a word to anybody, as a crash would. Safe to call again.
    pub async fn stop(&self) {
        self.system.leaving.store(true, Ordering::Relaxed);
        let (done, stopped) = oneshot::channel();
        let _ = self.commands.send(Command::Stop(done));
        let _ = stopped.await;
    }

    /// Waits until the node's own thread has taken up a task. That is at once, unless something holds the thread up,
    /// such as a codec of the application that blocks: then it is when that goes on, and until then others take this
    /// node for dead. For watchdogs, which give it a limit of theirs.
    ///
    /// # Errors
    /// [`Exit`], when the node has ended.
    pub async fn pulse(&self) -> Result<(), Exit> {
        let task = task::spawn_on(&self.system.handle, async {});
        tokio::select! {
            biased;
            // A runtime that others use as well goes on without the node.
            exit = self.closed() => Err(exit),
            Ok(()) = task => Ok(()),
        }
    }

    /// Waits until the node has ended, and says how: asked to, or because an actor could not be kept alive.
    pub async fn closed(&self) -> Exit {
        ended(&mut self.system.tree.exit()).await
    }

    /// Whether this node was asked to leave or to stop.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.system.leaving.load(Ordering::Relaxed)
    }
}
