//! The requests that both sides are timed with.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::fleet::Pair;
use crate::{MEASURED, WARM_UP};

pub(crate) const CALLERS: usize = 64;

/// The number of keys in each request that fills a side. etcd allows no more in a transaction.
const FILLED_TOGETHER: usize = 128;

/// The number of those requests in flight.
const FILLERS: usize = 8;

/// A client of one side.
pub(crate) trait Client: Clone + Send + 'static {
    fn write(&mut self, key: String, value: String) -> impl Future<Output = Result<()>> + Send;
    fn write_all(&mut self, pairs: Vec<Pair>) -> impl Future<Output = Result<()>> + Send;
    fn read(&mut self, key: String) -> impl Future<Output = Result<Option<String>>> + Send;
}

#[derive(Clone, Copy)]
pub(crate) enum Work {
    Put,
    Get,
    /// Puts and gets in turn.
    Both,
}

/// The rows of both sides.
#[derive(Clone, Copy)]
pub(crate) struct Data {
    pub(crate) keys: usize,
    pub(crate) value_bytes: usize,
}

impl Data {
    /// Returns a key with a value of random letters. A later version sorts higher.
    fn pair(self, number: usize, version: u32) -> Pair {
        const NOISE_BYTES: usize = 16 << 20;
        static NOISE: LazyLock<String> =
            LazyLock::new(|| Alphanumeric.sample_string(&mut StdRng::seed_from_u64(0), NOISE_BYTES));
        let mut value = format!("{version:010}");
        let start = BuildHasherDefault::<DefaultHasher>::new().hash_one([number, version as usize]) as usize;
        value += &NOISE[start % (NOISE_BYTES - self.value_bytes)..][..self.value_bytes - value.len()];
        Pair { key: format!("key-{number:08}"), value }
    }
}

/// The only writer of its keys, so it knows the result of each get.
struct Caller<C> {
    client: C,
    data: Data,
    number: usize,
    /// The last acknowledged version of each key.
    versions: Vec<u32>,
    rng: StdRng,
}

impl<C: Client> Caller<C> {
    fn pair(&self, index: usize) -> Pair {
        self.data.pair(index * CALLERS + self.number, self.versions[index])
    }

    async fn put(&mut self, index: usize) -> Result<()> {
        self.versions[index] += 1;
        let Pair { key, value } = self.pair(index);
        self.client.write(key, value).await
    }

    async fn get(&mut self, index: usize) -> Result<()> {
        let Pair { key, value: expected } = self.pair(index);
        let found = self.client.read(key).await?;
        ensure!(found.as_ref() == Some(&expected), "a get returned {found:?} instead of {expected:?}");
        Ok(())
    }

    async fn run(mut self, work: Work, progress: Arc<Progress>) -> Result<Self> {
        let mut is_put = false;
        while !progress.is_stopped.load(Ordering::Relaxed) {
            let index = self.rng.random_range(0..self.versions.len());
            is_put = match work {
                Work::Put => true,
                Work::Get => false,
                Work::Both => !is_put,
            };
            let began = Instant::now();
            if is_put {
                self.put(index).await?;
            } else {
                self.get(index).await?;
            }
            progress.latencies.lock().unwrap_or_else(PoisonError::into_inner).push(began.elapsed());
        }
        Ok(self)
    }
}

#[derive(Default)]
struct Progress {
    latencies: Mutex<Vec<Duration>>,
    is_stopped: AtomicBool,
}

/// The result of one period.
#[derive(Clone, Copy)]
pub(crate) struct Figures {
    pub(crate) per_second: f64,
    pub(crate) p99_ms: f64,
}

/// The idle callers of one side.
pub(crate) struct Load<C>(Vec<Caller<C>>);

impl<C: Client> Load<C> {
    /// Writes the first version of every key.
    pub(crate) async fn fill(client: C, data: Data) -> Result<Self> {
        let write = |first: usize| {
            let pairs = (first..data.keys).take(FILLED_TOGETHER).map(|number| data.pair(number, 0)).collect();
            let mut client = client.clone();
            async move { client.write_all(pairs).await }
        };
        let writes = stream::iter((0..data.keys).step_by(FILLED_TOGETHER)).map(write).buffer_unordered(FILLERS);
        writes.try_collect::<()>().await?;
        let caller = |number: usize| Caller {
            client: client.clone(),
            data,
            number,
            versions: vec![0; data.keys / CALLERS],
            rng: StdRng::seed_from_u64(number as u64),
        };
        Ok(Self((0..CALLERS).map(caller).collect()))
    }

    /// Measures one period after a warm-up.
    pub(crate) async fn measure(&mut self, work: Work, in_flight: usize) -> Result<Figures> {
        let mut running = self.start(work, in_flight);
        sleep(WARM_UP).await;
        let figures = running.measure().await;
        self.stop(running).await?;
        Ok(figures)
    }

    /// Runs each of `in_flight` callers in a task.
    pub(crate) fn start(&mut self, work: Work, in_flight: usize) -> Running<C> {
        let progress = Arc::new(Progress::default());
        let tasks = self.0.drain(..in_flight).map(|caller| tokio::spawn(caller.run(work, progress.clone()))).collect();
        Running { tasks, progress, since: Instant::now() }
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
    since: Instant,
}

impl<C> Running<C> {
    /// Returns the figures since the last call.
    pub(crate) fn take(&mut self) -> Figures {
        let mut latencies =
            std::mem::take(&mut *self.progress.latencies.lock().unwrap_or_else(PoisonError::into_inner));
        let per_second =
            latencies.len() as f64 / std::mem::replace(&mut self.since, Instant::now()).elapsed().as_secs_f64();
        latencies.sort_unstable();
        let p99 = latencies.get(latencies.len() * 99 / 100);
        Figures { per_second, p99_ms: p99.map_or(f64::INFINITY, |p99| p99.as_secs_f64() * 1000.0) }
    }

    /// Returns the figures of a period that begins now.
    pub(crate) async fn measure(&mut self) -> Figures {
        self.take();
        sleep(MEASURED).await;
        self.take()
    }
}
