//! The requests that both sides are timed with.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::{MEASURED, WARM_UP};

pub(crate) const CALLERS: usize = 64;
const KEYS_PER_CALLER: usize = 160;

/// A client of one side.
pub(crate) trait Client: Clone + Send + 'static {
    fn write(&mut self, key: String, value: String) -> impl Future<Output = Result<()>> + Send;
    fn read(&mut self, key: String) -> impl Future<Output = Result<Option<String>>> + Send;
}

#[derive(Clone, Copy)]
pub(crate) enum Work {
    Put,
    Get,
    /// Puts and gets in turn.
    Both,
}

/// Returns a value of 100 bytes. A later version sorts higher.
pub(crate) fn value(key: &str, version: u64) -> String {
    format!("{version:020}{key:.<80}")
}

/// The only writer of its keys, so it knows the result of each get.
struct Caller<C> {
    client: C,
    number: usize,
    /// The last acknowledged version of each key.
    versions: Vec<u64>,
    rng: StdRng,
}

impl<C: Client> Caller<C> {
    fn key(&self, index: usize) -> String {
        format!("key-{:08}", index * CALLERS + self.number)
    }

    async fn put(&mut self, index: usize) -> Result<()> {
        let key = self.key(index);
        self.versions[index] += 1;
        let value = value(&key, self.versions[index]);
        self.client.write(key, value).await
    }

    async fn get(&mut self, index: usize) -> Result<()> {
        let key = self.key(index);
        let expected = value(&key, self.versions[index]);
        let found = self.client.read(key).await?;
        ensure!(found.as_ref() == Some(&expected), "a get returned {found:?} instead of {expected:?}");
        Ok(())
    }

    async fn run(mut self, work: Work, progress: Arc<Progress>) -> Result<Self> {
        let mut is_put = false;
        while !progress.is_stopped.load(Ordering::Relaxed) {
            let index = self.rng.random_range(0..KEYS_PER_CALLER);
            is_put = match work {
                Work::Put => true,
                Work::Get => false,
                Work::Both => !is_put,
            };
            if is_put {
                self.put(index).await?;
            } else {
                self.get(index).await?;
            }
            progress.completed.fetch_add(1, Ordering::Relaxed);
        }
        Ok(self)
    }
}

#[derive(Default)]
struct Progress {
    completed: AtomicU64,
    is_stopped: AtomicBool,
}

/// The idle callers of one side.
pub(crate) struct Load<C>(Vec<Caller<C>>);

impl<C: Client> Load<C> {
    /// Writes the first version of every key.
    pub(crate) async fn fill(client: C) -> Result<Self> {
        let fill = |number: usize| {
            let rng = StdRng::seed_from_u64(number as u64);
            let mut caller = Caller { client: client.clone(), number, versions: vec![0; KEYS_PER_CALLER], rng };
            tokio::spawn(async move {
                for index in 0..KEYS_PER_CALLER {
                    caller.put(index).await?;
                }
                anyhow::Ok(caller)
            })
        };
        let callers = try_join_all((0..CALLERS).map(fill)).await?;
        Ok(Self(callers.into_iter().collect::<Result<_>>()?))
    }

    /// Returns the requests per second after a warm-up.
    pub(crate) async fn rate(&mut self, work: Work, in_flight: usize) -> Result<f64> {
        let running = self.start(work, in_flight);
        sleep(WARM_UP).await;
        let rate = running.rate().await;
        self.stop(running).await?;
        Ok(rate)
    }

    /// Runs each of `in_flight` callers in a task.
    pub(crate) fn start(&mut self, work: Work, in_flight: usize) -> Running<C> {
        let progress = Arc::new(Progress::default());
        let tasks = self.0.drain(..in_flight).map(|caller| tokio::spawn(caller.run(work, progress.clone()))).collect();
        Running { tasks, progress }
    }

    /// Fails if any request has failed or returned a wrong value.
    pub(crate) async fn stop(&mut self, running: Running<C>) -> Result<()> {
        running.progress.is_stopped.store(true, Ordering::Relaxed);
        for task in running.tasks {
            self.0.push(task.await??);
        }
        Ok(())
    }
}

/// Callers that are sending requests.
pub(crate) struct Running<C> {
    tasks: Vec<JoinHandle<Result<Caller<C>>>>,
    progress: Arc<Progress>,
}

impl<C> Running<C> {
    /// Returns the number of requests that have completed since the last call.
    pub(crate) fn reset(&self) -> f64 {
        self.progress.completed.swap(0, Ordering::Relaxed) as f64
    }

    /// Returns the requests per second from now on.
    pub(crate) async fn rate(&self) -> f64 {
        let began = Instant::now();
        self.reset();
        sleep(MEASURED).await;
        self.reset() / began.elapsed().as_secs_f64()
    }
}
