//! Sends the same requests to an Annulus agent or a Consul server.

use std::time::{Duration, Instant};

use annulus::JSON_PREFIX;
use annulus_testkit::cluster::agent::Agent;
use annulus_testkit::http_client;
use annulus_testkit::measure::timing::quantile;
use anyhow::{Result, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rand::distr::{Alphanumeric, SampleString as _};

use crate::WORKING_SET;

pub(crate) const VALUE_SIZE: usize = 100;

pub(crate) fn key(number: usize) -> String {
    format!("{JSON_PREFIX}{number:06}")
}

/// Cycles through the numbers of the working set's keys. The step is a large prime, because neighbouring keys would
/// share the pages of a batch in Annulus's file.
pub(crate) fn scattered_keys() -> impl Iterator<Item = usize> {
    (0..WORKING_SET).map(|number| number * 6173 % WORKING_SET).cycle()
}

/// Yields [`scattered_keys`] until `window` has passed.
pub(crate) fn keys_for(window: Duration) -> impl Iterator<Item = usize> {
    let end = Instant::now() + window;
    scattered_keys().take_while(move |_| Instant::now() < end)
}

/// The figures of a series of writes.
pub(crate) struct Writes {
    pub(crate) count: usize,
    pub(crate) per_second: f64,
    pub(crate) median_ms: f64,
    pub(crate) p99_ms: f64,
}

/// A client of one process.
pub(crate) struct Client {
    http: reqwest::Client,
    /// The URL to which a key is appended.
    base: String,
    write_query: String,
    value_size: usize,
}

impl Client {
    pub(crate) fn annulus(agent: &Agent) -> Self {
        Self {
            http: agent.client.clone(),
            base: format!("{}/api/v1/kv/", agent.url),
            write_query: String::new(),
            value_size: VALUE_SIZE,
        }
    }

    pub(crate) fn consul(host: &str) -> Result<Self> {
        Ok(Self {
            http: http_client().build()?,
            base: format!("http://{host}/v1/kv/"),
            write_query: String::new(),
            value_size: VALUE_SIZE,
        })
    }

    /// Makes an agent's writes wait for this many disks.
    pub(crate) fn disks(self, disks: usize) -> Self {
        Self { write_query: format!("?disks={disks}&within_ms=8000"), ..self }
    }

    /// Sets the length of the text in each value.
    pub(crate) fn value_size(self, value_size: usize) -> Self {
        Self { value_size, ..self }
    }

    /// Writes new random text to each key. Fails if any write does.
    pub(crate) async fn write(&self, keys: impl Iterator<Item = usize>, in_flight: usize) -> Result<Writes> {
        let body = || format!(r#"{{"v":"{}"}}"#, Alphanumeric.sample_string(&mut rand::rng(), self.value_size));
        let begun = Instant::now();
        let writes = stream::iter(keys).map(|number| self.put(number, body())).buffer_unordered(in_flight);
        let mut millis: Vec<f64> = writes.try_collect().await?;
        Ok(Writes {
            count: millis.len(),
            per_second: millis.len() as f64 / begun.elapsed().as_secs_f64(),
            median_ms: quantile(&mut millis, 0.5),
            p99_ms: quantile(&mut millis, 0.99),
        })
    }

    /// Writes `body` to a key, and returns the latency in milliseconds.
    pub(crate) async fn put(&self, number: usize, body: String) -> Result<f64> {
        let url = format!("{}{}{}", self.base, key(number), self.write_query);
        let begun = Instant::now();
        let response = self.http.put(&url).body(body).send().await?;
        let status = response.status();
        let text = response.text().await?;
        ensure!(status.is_success(), "PUT {url}: {status} {text}");
        Ok(begun.elapsed().as_secs_f64() * 1e3)
    }

    /// Returns the response to a read. `path` is a key with an optional query.
    pub(crate) async fn get(&self, path: &str) -> reqwest::Result<serde_json::Value> {
        self.http.get(format!("{}{path}", self.base)).send().await?.error_for_status()?.json().await
    }
}
