//! A thread with a runtime of its own, for application code that may block.

use std::io;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::Env;
use crate::task;

/// Runs futures on a dedicated thread. In a simulation, they run on the current runtime.
///
/// Dropping the worker stops the thread without waiting for it, so a blocked thread cannot delay a shutdown.
#[derive(Debug)]
pub(crate) struct Worker(Option<(Handle, oneshot::Sender<()>)>);

impl Worker {
    /// Starts a worker whose thread has this name.
    pub(crate) fn start(env: &Env, name: String) -> io::Result<Self> {
        if env.0.is_some() {
            return Ok(Self(None));
        }
        let (stop, stopped) = oneshot::channel::<()>();
        let (report, started) = std::sync::mpsc::channel();
        std::thread::Builder::new().name(name).spawn(move || {
            match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    let _ = report.send(Ok(runtime.handle().clone()));
                    let _ = runtime.block_on(stopped);
                    runtime.shutdown_background();
                }
                Err(error) => drop(report.send(Err(error))),
            }
        })?;
        let runtime = started.recv().map_err(io::Error::other)??;
        Ok(Self(Some((runtime, stop))))
    }

    pub(crate) fn spawn<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        match &self.0 {
            Some((runtime, _)) => task::spawn_on(runtime, work),
            None => task::spawn(work),
        }
    }
}
