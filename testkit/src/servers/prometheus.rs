//! Runs promtool, and a real Prometheus with a test's rules and targets.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::child_process::ChildGuard;
use crate::cluster::fleet::{WAIT_TIMEOUT, until};
use crate::{skip_or_fail, wait_until};

/// Finds a program: `$ANNULUS_PROMETHEUS`, `$ANNULUS_PROMTOOL`, or the download of `scripts/fetch-peers`.
fn program(name: &str) -> Option<PathBuf> {
    let given = std::env::var_os(format!("ANNULUS_{}", name.to_uppercase())).map(PathBuf::from);
    let fetched = crate::root().join("target/peers").join(name).join("usr/bin").join(name);
    let found = given.or_else(|| fetched.is_file().then_some(fetched));
    if found.is_none() {
        skip_or_fail(&format!("{name} is missing; run scripts/fetch-peers"));
    }
    found
}

/// Runs `promtool`. Reports a skip and returns `None` if it is missing.
///
/// # Panics
/// If it is missing and `ANNULUS_TEST_REQUIRE` is `all`.
pub fn promtool(arguments: &[&str], directory: &Path) -> Option<Output> {
    Some(Command::new(program("promtool")?).args(arguments).current_dir(directory).output().unwrap())
}

/// A node that is scraped.
#[derive(Clone, Debug)]
pub struct Target {
    /// Its name in alerts.
    pub instance: String,
    /// Its `namespace` label, which distinguishes fleets.
    pub namespace: String,
    /// `HOST:PORT`.
    pub address: String,
}

/// A running Prometheus. Killed when dropped.
pub struct Prometheus {
    directory: TempDir,
    url: String,
    client: reqwest::Client,
    _child: ChildGuard,
}

impl Prometheus {
    /// Starts a Prometheus that scrapes every second and evaluates rules twice per second. Reports a skip and returns
    /// `None` if it is missing.
    ///
    /// # Panics
    /// If it fails to start, or is missing while `ANNULUS_TEST_REQUIRE` is `all`.
    pub async fn start(job: &str, rules: &str) -> Option<Self> {
        let program = program("prometheus")?;
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str| directory.path().join(name);
        let config = json!({
            "global": { "scrape_interval": "1s", "scrape_timeout": "1s", "evaluation_interval": "500ms" },
            "rule_files": ["rules.yaml"],
            "scrape_configs": [{
                "job_name": job,
                "file_sd_configs": [{ "files": ["targets.json"], "refresh_interval": "1s" }],
            }],
        });
        std::fs::write(file("prometheus.yaml"), config.to_string()).unwrap();
        std::fs::write(file("rules.yaml"), rules).unwrap();
        std::fs::write(file("targets.json"), "[]").unwrap();
        let log = std::fs::File::create(file("log")).unwrap();
        let child = Command::new(program)
            .args(["--config.file=prometheus.yaml", "--storage.tsdb.path=data", "--web.listen-address=127.0.0.1:0"])
            .current_dir(directory.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        let client = crate::http_client().timeout(Duration::from_secs(10)).build().unwrap();
        let mut prometheus = Self { url: String::new(), client, _child: child.into(), directory };
        let answers = wait_until(WAIT_TIMEOUT, async || {
            let log = prometheus.log();
            let address =
                log.lines().find(|line| line.contains("Listening on")).and_then(|line| line.split("address=").nth(1));
            prometheus.url = format!("http://{}", address.unwrap_or("127.0.0.1:1"));
            let ready = prometheus.client.get(format!("{}/-/ready", prometheus.url)).send().await;
            ready.is_ok_and(|answer| answer.status().is_success())
        })
        .await;
        assert!(answers, "Prometheus did not start: {}", prometheus.log());
        Some(prometheus)
    }

    /// Returns its URL.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns its log.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
    }

    /// Replaces the scrape targets.
    pub fn scrape(&self, targets: &[Target]) {
        let labels = |target: &Target| json!({ "instance": target.instance, "namespace": target.namespace });
        let targets: Vec<_> =
            targets.iter().map(|target| json!({ "targets": [target.address], "labels": labels(target) })).collect();
        let next = self.directory.path().join("next");
        std::fs::write(&next, json!(targets).to_string()).unwrap();
        std::fs::rename(next, self.directory.path().join("targets.json")).unwrap();
    }

    async fn get(&self, path: &str, query: &[(&str, &str)]) -> Value {
        let answer = self.client.get(format!("{}/api/v1/{path}", self.url)).query(query).send().await.unwrap();
        let answer: Value = answer.json().await.unwrap();
        assert_eq!(answer["status"], "success", "{query:?}: {answer}");
        answer["data"].clone()
    }

    /// The series that a query gives now.
    ///
    /// # Panics
    /// If the query is invalid.
    pub async fn query(&self, query: &str) -> Vec<Value> {
        self.get("query", &[("query", query)]).await["result"].as_array().unwrap().clone()
    }

    /// Returns the names of all metrics seen so far.
    pub async fn names(&self) -> BTreeSet<String> {
        serde_json::from_value(self.get("label/__name__/values", &[]).await).unwrap()
    }

    /// The alerts that fire, by name.
    ///
    /// # Panics
    /// If an alert's template failed to expand.
    pub async fn firing(&self) -> BTreeSet<String> {
        let alerts = self.get("alerts", &[]).await["alerts"].as_array().unwrap().clone();
        let firing = alerts.iter().filter(|alert| alert["state"] == "firing").map(|alert| {
            let texts = alert["annotations"].to_string();
            assert!(!texts.contains("<error") && !texts.contains("<no value>"), "{alert}");
            alert["labels"]["alertname"].as_str().unwrap().to_owned()
        });
        firing.collect()
    }

    /// Waits until an alert fires.
    pub async fn fires(&self, alert: &str) {
        until(&format!("{alert} fires"), async || self.firing().await.contains(alert)).await;
    }

    /// Waits until an alert stops firing. Some problems are reported for 90 seconds after they last occurred.
    pub async fn resolves(&self, alert: &str) {
        let over = wait_until(WAIT_TIMEOUT * 2, async || !self.firing().await.contains(alert)).await;
        assert!(over, "{alert} still fires");
    }
}
