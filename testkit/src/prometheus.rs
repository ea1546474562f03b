//! A real Prometheus of one's own, with the rules and the targets that a test gives it; and promtool.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::fleet::{PATIENCE, until};
use crate::running::Running;
use crate::{skip_or_fail, wait_until};

/// What of Prometheus is here: `$ANNULUS_PROMETHEUS`, `$ANNULUS_PROMTOOL`, or what `scripts/fetch-peers` fetched.
fn program(name: &str) -> Option<PathBuf> {
    let given = std::env::var_os(format!("ANNULUS_{}", name.to_uppercase())).map(PathBuf::from);
    let fetched = crate::root().join("target/peers").join(name).join("usr/bin").join(name);
    let found = given.or_else(|| fetched.is_file().then_some(fetched));
    if found.is_none() {
        skip_or_fail(&format!("{name} is missing; run scripts/fetch-peers"));
    }
    found
}

/// Runs `promtool`. `None`, with a message, where there is none.
///
/// # Panics
/// When there is none and everything is required.
pub fn promtool(arguments: &[&str], directory: &Path) -> Option<Output> {
    Some(Command::new(program("promtool")?).args(arguments).current_dir(directory).output().unwrap())
}

/// A node that is scraped.
#[derive(Clone, Debug)]
pub struct Target {
    /// Its name in alerts.
    pub instance: String,
    /// The namespace that it is in: fleets are told apart by it.
    pub namespace: String,
    /// `HOST:PORT`.
    pub address: String,
}

/// A running Prometheus. It ends with it.
pub struct Prometheus {
    directory: TempDir,
    url: String,
    client: reqwest::Client,
    _child: Running,
}

impl Prometheus {
    /// Starts one that looks at its targets every second, and at its rules twice as often. `None`, with a message,
    /// where there is none.
    ///
    /// # Panics
    /// When it does not start, or when there is none and everything is required.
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
        let client = reqwest::Client::builder().no_proxy().timeout(Duration::from_secs(10)).build().unwrap();
        let mut prometheus = Self { url: String::new(), client, _child: child.into(), directory };
        let answers = wait_until(PATIENCE, async || {
            let log = prometheus.log();
            let address =
                log.lines().find(|line| line.contains("Listening on")).and_then(|line| line.split("address=").nth(1));
            prometheus.url = format!("http://{}", address.unwrap_or("127.0.0.1:1"));
            let ready = prometheus.client.get(format!("{}/-/ready", prometheus.url)).send().await;
            ready.is_ok_and(|answer| answer.status().is_success())
        })
        .await;
        assert!(answers, "it does not start: {}", prometheus.log());
        Some(prometheus)
    }

    /// Where it answers.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// What it wrote so far.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
    }

    /// Says what is scraped from now on.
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
    /// When it is no query.
    pub async fn query(&self, query: &str) -> Vec<Value> {
        self.get("query", &[("query", query)]).await["result"].as_array().unwrap().clone()
    }

    /// The names of all metrics that there ever were.
    pub async fn names(&self) -> BTreeSet<String> {
        serde_json::from_value(self.get("label/__name__/values", &[]).await).unwrap()
    }

    /// The alerts that fire, by name.
    ///
    /// # Panics
    /// When one of them has a text that could not be made.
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

    /// Waits until an alert is over. Some problems are told for a minute and a half after they were seen last.
    pub async fn resolves(&self, alert: &str) {
        let over = wait_until(PATIENCE * 2, async || !self.firing().await.contains(alert)).await;
        assert!(over, "{alert} still fires");
    }
}
