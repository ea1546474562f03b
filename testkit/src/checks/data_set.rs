//! Fills a large store through an agent's HTTP API, and checks that an agent has all of it.

use std::collections::BTreeSet;
use std::fmt;

use annulus::JSON_PREFIX;
use annulus::http::types::StoreKeys;
use futures_util::{StreamExt as _, stream};
use rand::SeedableRng as _;
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;

use crate::cluster::agent::Agent;
use crate::measure::samples::digits;

/// The number of requests in flight.
const CONCURRENCY: usize = 32;

/// The number of positions at which a value can start in the random text. It is prime, so that all values differ.
const POSITIONS: usize = 1_000_003;

/// Numbered keys, each with one entry of random text.
pub struct DataSet {
    keys: usize,
    value_size: usize,
    /// The values are slices of this text. They repeat too far apart for gossip's compression to notice.
    text: String,
}

impl DataSet {
    pub fn new(keys: usize, value_size: usize) -> Self {
        let text = Alphanumeric.sample_string(&mut StdRng::seed_from_u64(1), POSITIONS + value_size);
        Self { keys, value_size, text }
    }

    /// Calls `action` concurrently with each key and its text.
    pub async fn for_each(&self, action: impl AsyncFn(String, &str)) {
        stream::iter(self.entries()).for_each_concurrent(CONCURRENCY, |(key, text)| action(key, text)).await;
    }

    /// Iterates over each key and its text.
    pub fn entries(&self) -> impl Iterator<Item = (String, &str)> {
        (0..self.keys)
            .map(|number| (key(number), &self.text[number * self.value_size % POSITIONS..][..self.value_size]))
    }

    /// Writes every key. Each write must be acknowledged.
    pub async fn write(&self, agent: &Agent) {
        self.for_each(async |key, text| {
            request(agent, "PUT", &key, &format!(r#"{{"text":"{text}"}}"#)).await;
        })
        .await;
    }

    /// Deletes every key.
    pub async fn delete(&self, agent: &Agent) {
        self.for_each(async |key, _| drop(request(agent, "DELETE", &key, "").await)).await;
    }

    /// Returns the number of keys that the agent does not list.
    pub async fn missing(&self, agent: &Agent) -> usize {
        let (status, body) = agent.get(&format!("/api/v1/kv?prefix={JSON_PREFIX}")).await;
        assert_eq!(status, 200, "{} cannot list its keys: {body}", agent.id);
        let listed = BTreeSet::from_iter(serde_json::from_str::<StoreKeys>(&body).unwrap().keys);
        (0..self.keys).filter(|number| !listed.contains(&key(*number))).count()
    }

    /// Asserts that the agent lists every key now.
    pub async fn assert_keys(&self, agent: &Agent) {
        let missing = self.missing(agent).await;
        assert!(missing == 0, "{} lacks {missing} of {} keys:\n{}", agent.id, self.keys, agent.log());
    }

    /// Asserts that the agent returns every value unchanged.
    pub async fn assert_values(&self, agent: &Agent) {
        self.for_each(async |key, text| {
            let body = request(agent, "GET", &key, "").await;
            // Parsing this much JSON would take minutes in a test build.
            let rest = body.split_once(r#""text":{"value":""#).and_then(|(_, found)| found.strip_prefix(text));
            let is_equal = rest.is_some_and(|rest| rest.starts_with('"'));
            assert!(is_equal, "{key} has changed on {}: {body:.200}", agent.id);
        })
        .await;
    }
}

impl fmt::Display for DataSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} MB in {} keys", digits((self.keys * self.value_size) as f64 / 1e6), self.keys)
    }
}

fn key(number: usize) -> String {
    format!("{JSON_PREFIX}data/{number:06}")
}

async fn request(agent: &Agent, method: &str, key: &str, body: &str) -> String {
    let (status, response) = agent.request(method, &format!("/api/v1/kv/{key}"), body).await;
    assert_eq!(status, 200, "{method} {key} on {}: {response}", agent.id);
    response
}
