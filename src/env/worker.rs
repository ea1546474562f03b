//! A thread with a runtime of its own, for application code that may block.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};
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
        if env.simulated.is_some() {
            return Ok(Self(None));
        }
        let (stop, stopped) = oneshot::channel::<()>();
        let runtime = start_thread(name, |runtime| _ = runtime.block_on(stopped))?;
        Ok(Self(Some((runtime, stop))))
    }

    pub(crate) fn spawn<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        match &self.0 {
            Some((runtime, _)) => task::spawn_on(runtime, work),
            None => task::spawn(work),
        }
    }
}

#[cfg(feature = "sharding")]
impl Env {
    /// Runs the future from `main` in a `LocalSet` on a new thread, which ends with it. In a simulation, the future
    /// runs in the current `LocalSet`.
    pub(crate) fn spawn_thread<F: Future<Output = ()> + 'static>(
        &self,
        name: String,
        main: impl FnOnce() -> F + Send + 'static,
    ) -> io::Result<()> {
        if self.simulated.is_some() {
            task::spawn_local(main());
            return Ok(());
        }
        start_thread(name, |runtime| runtime.block_on(async { tokio::task::LocalSet::new().run_until(main()).await }))
            .map(drop)
    }
}

fn start_thread(name: String, main: impl FnOnce(&Runtime) + Send + 'static) -> io::Result<Handle> {
    let (report, started) = std::sync::mpsc::channel();
    std::thread::Builder::new().name(name).spawn(move || match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            let _ = report.send(Ok(runtime.handle().clone()));
            main(&runtime);
            runtime.shutdown_background();
        }
        Err(error) => drop(report.send(Err(error))),
    })?;
    started.recv().map_err(io::Error::other)?
}
