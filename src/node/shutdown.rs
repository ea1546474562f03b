//! Shutdown and liveness of a node.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;

use super::{Node, blocking};
use crate::actors::diagnostics::exit::{Exit, ended};
use crate::actors::system::{Command, LeaveReport};
use crate::task;

impl Node {
    /// Shuts the node down gracefully.
    ///
    /// The node hands off its [shards](crate::sharding), leaves every ring, flushes pending mirror writes to the
    /// secondary store, and sends a leave message to the gossip cluster. Each step has a timeout, and the report lists
    /// the steps that did not finish. Calling this again waits for the shutdown and returns the same report.
    ///
    /// An instance that unregisters first moves its replicated rows to the others, for at most `hand_over_timeout`. If
    /// that fails, it stays LEAVING in the ring, and the report states why its disk is still needed.
    pub async fn leave(&self) -> LeaveReport {
        self.system.leaving.store(true, Ordering::Relaxed);
        let (done, left) = oneshot::channel();
        let _ = self.commands.send(Command::Leave(done));
        match left.await {
            Ok(report) => report,
            Err(_) => match self.closed().await {
                Exit::Stopped => self.system.left.get().cloned().unwrap_or_default(),
                Exit::Failed { actor, cause } => LeaveReport {
                    unfinished: vec![format!("could not leave, because the node had failed: {actor}: {cause}")],
                },
            },
        }
    }

    /// Blocking version of [`Node::leave`], for threads without an executor.
    ///
    /// Returns `None` if the shutdown takes more than `longest`. It then continues in the background. Do not call this
    /// from asynchronous code, because it blocks the thread.
    #[must_use]
    pub fn leave_blocking(&self, longest: Duration) -> Option<LeaveReport> {
        blocking::wait(&self.system.env, longest, self.leave())
    }

    /// Waits for `signal`, and then [leaves](Node::leave).
    ///
    /// Kubernetes, systemd and Docker stop a process with SIGTERM, so wait for that signal as well as Ctrl-C. Keep your
    /// server running until this returns: other nodes send requests to it until they see that it has left.
    ///
    /// ```no_run
    /// use tokio::signal::unix::{SignalKind, signal};
    ///
    /// # async fn example(node: annulus::Node) -> std::io::Result<()> {
    /// let mut sigterm = signal(SignalKind::terminate())?;
    /// let shutdown = async {
    ///     tokio::select! {
    ///         _ = sigterm.recv() => {}
    ///         _ = tokio::signal::ctrl_c() => {}
    ///     }
    /// };
    /// match node.run_until(shutdown).await {
    ///     Ok(report) if report.unfinished.is_empty() => {}
    ///     Ok(report) => eprintln!("not finished: {}", report.unfinished.join("; ")),
    ///     Err(exit) => eprintln!("{exit}"),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns the node's [`Exit`] if the node shuts down before the signal arrives.
    pub async fn run_until(&self, signal: impl Future<Output = ()>) -> Result<LeaveReport, Exit> {
        tokio::select! {
            biased;
            exit = self.closed() => Err(exit),
            () = signal => Ok(self.leave().await),
        }
    }

    /// Stops the node immediately without notifying other nodes, as a crash would. It is safe to call this again.
    pub async fn stop(&self) {
        self.system.leaving.store(true, Ordering::Relaxed);
        let (done, stopped) = oneshot::channel();
        let _ = self.commands.send(Command::Stop(done));
        let _ = stopped.await;
    }

    /// Releases the node's file locks after a test cluster has dropped its tasks.
    #[cfg(feature = "testing")]
    pub(crate) fn release_file_locks(&self) {
        self.system.file_locks.release();
    }

    /// Checks that the node's thread is responsive, by running an empty task on it.
    ///
    /// This normally returns at once. If the thread is blocked, for example by an application codec, the call waits
    /// until the thread resumes. Other nodes may declare this node dead during that time. Watchdogs should wrap the
    /// call in a timeout.
    ///
    /// # Errors
    /// Returns the node's [`Exit`] if the node has shut down.
    pub async fn pulse(&self) -> Result<(), Exit> {
        let task = task::spawn_on(&self.system.handle, async {});
        tokio::select! {
            biased;
            // Check for shutdown first, because a shared runtime would still run the task after the node has ended.
            exit = self.closed() => Err(exit),
            Ok(()) = task => Ok(()),
        }
    }

    /// Waits until the node has shut down, and returns whether it was stopped or an actor failed.
    pub async fn closed(&self) -> Exit {
        ended(&mut self.system.tree.exit()).await
    }

    /// Returns `true` once [`Node::leave`] or [`Node::stop`] has been called.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.system.leaving.load(Ordering::Relaxed)
    }
}
