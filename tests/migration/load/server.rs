//! A store that counts, delays and rejects the requests for application values.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use annulus::stores::backend::{
    Backend, BackendError, BackendFuture, Batch, Capabilities, Consistency, Refusal, Versioned,
};
use annulus::testing::MemoryBackend;
use annulus_core::rate::{Rate, TokenBucket};
use tokio::time::{Instant, sleep};

pub(super) const PREFIX: &str = "values/";

#[derive(Clone, Default)]
pub(super) struct Server {
    pub(super) store: MemoryBackend,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(super) struct State {
    /// The time of each request.
    pub(super) requests: Vec<Instant>,
    pub(super) keys_read: usize,
    pub(super) writes: usize,
    /// The number of requests for the migration record.
    pub(super) record_requests: usize,
    pub(super) rejects_every: Option<usize>,
    /// The limit on all requests, including those for rings.
    pub(super) rate: Option<Rate>,
    bucket: TokenBucket,
    pub(super) is_forbidden: bool,
    pub(super) time_per_key: Duration,
    pub(super) time_per_listing: Duration,
    pub(super) time_per_write: Duration,
}

impl Server {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn check_rate(&self) -> Result<(), BackendError> {
        let state = &mut *self.state();
        let is_admitted = state.rate.is_none_or(|rate| state.bucket.try_acquire(Instant::now().into_std(), rate));
        if is_admitted { Ok(()) } else { Err("status 429".into()) }
    }

    /// Counts a request. If it is for application values and is accepted, returns the time that `serve` gives it.
    fn admit(&self, keys: &[&str], serve: impl FnOnce(&mut State) -> Duration) -> Result<Duration, BackendError> {
        self.check_rate()?;
        let mut state = self.state();
        state.record_requests += keys.iter().filter(|key| key.ends_with("/record")).count();
        if !keys.iter().any(|key| key.starts_with(PREFIX)) {
            return Ok(Duration::ZERO);
        }

        state.requests.push(Instant::now());
        if state.is_forbidden {
            return Err(Refusal("status 403".into()).into());
        }
        if state.rejects_every.is_some_and(|period| state.requests.len().is_multiple_of(period)) {
            return Err("status 429".into());
        }
        Ok(serve(&mut state))
    }
}

impl Backend for Server {
    fn capabilities(&self) -> Capabilities {
        self.store.capabilities().max_batch(64)
    }

    fn get<'a>(&'a self, key: &'a str, consistency: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        Box::pin(async move { self.get_many(&[key], consistency).await?.remove(0) })
    }

    fn get_many<'a>(&'a self, keys: &'a [&'a str], consistency: Consistency) -> BackendFuture<'a, Batch> {
        Box::pin(async move {
            let time = self.admit(keys, |state| {
                state.keys_read += keys.len();
                state.time_per_key * keys.len() as u32
            })?;
            sleep(time).await;
            self.store.get_many(keys, consistency).await
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, consistency: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        Box::pin(async move {
            sleep(self.admit(&[prefix], |state| state.time_per_listing)?).await;
            self.store.list(prefix, consistency).await
        })
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        Box::pin(async move {
            let time = self.admit(&[key], |state| {
                state.writes += 1;
                state.time_per_write
            })?;
            sleep(time).await;
            self.store.write(key, value, expected).await
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        self.store.delete(key)
    }

    fn delete_if<'a>(&'a self, key: &'a str, version: u64) -> BackendFuture<'a, bool> {
        Box::pin(async move {
            self.check_rate()?;
            self.store.delete_if(key, version).await
        })
    }
}
