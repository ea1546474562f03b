//! The clients and their ledger.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use annulus_testkit::{PortLease, http_client};
use ingester::line::Line;
use parking_lot::Mutex;
use reqwest::{Client, Method};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::RwLock;
use tokio::time::sleep;

pub(crate) const DISTRIBUTOR: &str = "distributor";
pub(crate) const QUERIER: &str = "querier";
pub(crate) const TENANTS: [&str; 4] = ["bank", "blog", "game", "shop"];

/// An ingester's zone is the first letter of its id.
const PROCESSES: [&str; 11] = [DISTRIBUTOR, QUERIER, "a-1", "b-1", "c-1", "a-2", "b-2", "c-2", "a-3", "b-3", "c-3"];

const PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
pub(crate) enum Port {
    Http,
    Messages,
    Gossip,
}

#[derive(Default)]
pub(crate) struct Ledger {
    /// The acknowledged lines, by tenant.
    pub(crate) lines: BTreeMap<&'static str, BTreeSet<Line>>,
    pub(crate) writes: usize,
    pub(crate) reads: usize,
    pub(crate) failures: usize,
    /// Whether several zones are down.
    pub(crate) may_fail: bool,
    last_time: u64,
}

impl Ledger {
    pub(crate) fn new_line(&mut self) -> Line {
        self.last_time += 1;
        Line { time: self.last_time, stream: format!("stream-{}", self.last_time % 211), text: "text".to_owned() }
    }

    fn note_failure(&mut self, error: &str) {
        assert!(self.may_fail, "a request has failed: {error}");
        self.failures += 1;
    }
}

pub(crate) struct Clients {
    client: Client,
    ports: Vec<u16>,
    /// The processes that the load balancer has. Each request holds this lock.
    pub(crate) balanced: RwLock<BTreeSet<&'static str>>,
    pub(crate) ledger: Mutex<Ledger>,
}

impl Clients {
    pub(crate) fn new() -> Arc<Self> {
        // actix-web closes an idle connection after 5 s, which would race with a new request.
        let client = http_client().pool_idle_timeout(Duration::from_secs(3)).build().unwrap();
        let ports = PortLease::new(3 * PROCESSES.len()).release();
        Arc::new(Self { client, ports, balanced: RwLock::default(), ledger: Mutex::default() })
    }

    pub(crate) fn port(&self, process: &str, port: Port) -> u16 {
        self.ports[3 * PROCESSES.iter().position(|id| *id == process).unwrap() + port as usize]
    }

    pub(crate) fn address(&self, process: &str, port: Port) -> String {
        format!("127.0.0.1:{}", self.port(process, port))
    }

    pub(crate) async fn call(&self, process: &str, method: Method, path: &str, body: Value) -> Result<String, String> {
        let request = self.client.request(method, format!("http://{}/{path}", self.address(process, Port::Http)));
        let request = if body.is_null() { request } else { request.json(&body) };
        let response = request.send().await.map_err(|error| format!("{path}: {error:?}"))?;
        let status = response.status();
        let text = response.text().await.map_err(|error| format!("{path}: {error:?}"))?;
        if status.is_success() { Ok(text) } else { Err(format!("{path}: {status}: {text}")) }
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, process: &str, path: &str) -> Result<T, String> {
        let text = self.call(process, Method::GET, path, Value::Null).await?;
        Ok(serde_json::from_str(&text).unwrap())
    }

    /// Repeats a failed write, so that every line on a disk is in the ledger in the end.
    pub(crate) async fn write_forever(self: Arc<Self>) {
        for tenant in TENANTS.into_iter().cycle() {
            let lines = [(); 2].map(|()| self.ledger.lock().new_line());
            let path = format!("logs/{tenant}");
            loop {
                sleep(PAUSE).await;
                let balanced = self.balanced.read().await;
                if !balanced.contains(DISTRIBUTOR) {
                    continue;
                }
                let result = self.call(DISTRIBUTOR, Method::POST, &path, json!(lines)).await;
                let mut ledger = self.ledger.lock();
                if let Err(error) = result {
                    ledger.note_failure(&error);
                    continue;
                }
                ledger.lines.entry(tenant).or_default().extend(lines);
                ledger.writes += 1;
                break;
            }
        }
    }

    pub(crate) async fn read_forever(self: Arc<Self>) {
        for tenant in TENANTS.into_iter().cycle() {
            sleep(2 * PAUSE).await;
            let balanced = self.balanced.read().await;
            if balanced.contains(QUERIER) {
                self.read(tenant).await;
            }
        }
    }

    pub(crate) async fn read(&self, tenant: &str) {
        let acknowledged = self.ledger.lock().lines.get(tenant).cloned().unwrap_or_default();
        let lines: Vec<Line> = match self.get(QUERIER, &format!("logs/{tenant}")).await {
            Ok(lines) => lines,
            Err(error) => return self.ledger.lock().note_failure(&error),
        };
        assert!(lines.is_sorted_by(|one, next| one < next), "the lines of {tenant} are repeated or out of order");
        let missing: Vec<&Line> = acknowledged.iter().filter(|line| lines.binary_search(line).is_err()).collect();
        assert!(missing.is_empty(), "{tenant} lacks {} acknowledged lines, such as {:?}", missing.len(), missing[0]);
        self.ledger.lock().reads += 1;
    }
}
