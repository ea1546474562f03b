//! Runs Alertmanager servers, which share silences over a plain memberlist cluster.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use annulus_core::swim::SwimConfig;
use serde_json::{Value, json};

use super::loopback::Loopback;
use super::matrix::Peer;
use super::process::Process;
use super::release::Release;
use super::until;
use crate::child_process::with_mounts;
use crate::skip_or_fail;

/// Alertmanager 0.25: memberlist 0.2.2, no labels.
pub const V025: Release = Release::new(Peer::Alertmanager025, "alertmanager-0.25", PROGRAM);
/// Alertmanager 0.28: memberlist 0.5.0.
pub const V028: Release = Release::new(Peer::Alertmanager028, "alertmanager-0.28", PROGRAM);
/// The version in Debian's development branch.
pub const SID: Release = Release::new(Peer::AlertmanagerSid, "alertmanager-sid", PROGRAM);

const PROGRAM: &str = "prometheus-alertmanager";

/// The timings with which servers are started here.
pub fn swim_config() -> SwimConfig {
    SwimConfig {
        probe_interval: Duration::from_millis(500),
        probe_timeout: Duration::from_millis(200),
        gossip_interval: Duration::from_millis(100),
        push_pull_interval: Duration::from_secs(2),
        ..SwimConfig::lan()
    }
}

/// Debian's builds always read their templates from here, and exit if they are missing.
const TEMPLATES: &str = "/usr/share/prometheus/alertmanager";

/// A shell script that hides `/usr/share` and copies the package's templates there. It runs in a mount namespace,
/// so the host's files are not changed.
const WITH_TEMPLATES: &str = "mount -t tmpfs tmpfs /usr/share && mkdir -p /usr/share/prometheus && \
     cp -r \"$0\" /usr/share/prometheus/alertmanager";

/// Returns a command that runs `program` with its templates in place, or `None` if that is not possible here.
fn with_templates(program: &Path) -> Option<Command> {
    let templates = program.ancestors().nth(3)?.join(TEMPLATES.trim_start_matches('/'));
    if let Some(mut command) = with_mounts(WITH_TEMPLATES, &templates) {
        command.arg(program);
        return Some(command);
    }
    Path::new(TEMPLATES).join("default.tmpl").is_file().then(|| Command::new(program))
}

/// A running server. Killed when dropped.
pub struct Alertmanager {
    /// The process, to pause, terminate or kill it.
    pub process: Process,
    addr: SocketAddr,
    api: SocketAddr,
    http: reqwest::Client,
    _directory: tempfile::TempDir,
}

impl Alertmanager {
    /// Starts a server with short timings and waits until it responds. Reports a skip and returns `None` if the program
    /// is missing.
    pub async fn start(version: Release, at: &Loopback, options: &[String]) -> Option<Self> {
        Self::start_probing(version, at, Duration::from_millis(500), options).await
    }

    /// Like [`Alertmanager::start`], with probe interval `every`. A suspicion lasts four intervals.
    pub async fn start_probing(version: Release, at: &Loopback, every: Duration, options: &[String]) -> Option<Self> {
        let program = version.program()?;
        let Some(mut command) = with_templates(&program) else {
            skip_or_fail("alertmanager needs its templates in /usr/share, and no mount namespace can be had here");
            return None;
        };
        let directory = tempfile::tempdir().unwrap();
        let config = directory.path().join("alertmanager.yml");
        std::fs::write(&config, "route:\n  receiver: nobody\nreceivers:\n- name: nobody\n").unwrap();
        let addr = at.port(9094);
        let api = at.port(9093);
        command
            .arg(format!("--config.file={}", config.display()))
            .arg(format!("--storage.path={}", directory.path().join("data").display()))
            .args([format!("--web.listen-address={api}"), format!("--cluster.listen-address={addr}")])
            .args([format!("--cluster.probe-interval={}ms", every.as_millis())])
            .args(["--cluster.probe-timeout=200ms"])
            .args(["--cluster.gossip-interval=100ms", "--cluster.pushpull-interval=2s"])
            .args(["--cluster.settle-timeout=1s", "--cluster.reconnect-interval=1s", "--log.level=debug"])
            .args(options);
        let process = Process::start(&mut command);
        let http = crate::http_client().timeout(Duration::from_secs(5)).build().unwrap();
        let server = Self { process, addr, api, http, _directory: directory };
        until("alertmanager answers", async || (server.status().await, server.log()), |(status, _)| status.is_some())
            .await;
        Some(server)
    }

    /// Returns its gossip address.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Its log.
    pub fn log(&self) -> String {
        self.process.log()
    }

    async fn get(&self, path: &str) -> Option<Value> {
        self.http.get(format!("http://{}/api/v2/{path}", self.api)).send().await.ok()?.json().await.ok()
    }

    async fn status(&self) -> Option<Value> {
        let status = self.get("status").await?;
        status["cluster"]["name"].is_string().then_some(status)
    }

    /// Returns its member name, which it generates at startup.
    pub async fn name(&self) -> String {
        self.status().await.unwrap()["cluster"]["name"].as_str().unwrap().to_owned()
    }

    /// Returns the addresses of its alive and suspect members, including itself.
    pub async fn members(&self) -> Vec<String> {
        let status = self.status().await.unwrap_or_default();
        let peers = status["cluster"]["peers"].as_array().cloned().unwrap_or_default();
        let mut peers: Vec<String> = peers.iter().map(|peer| peer["address"].as_str().unwrap().to_owned()).collect();
        peers.sort();
        peers
    }

    /// Waits until the server's members have exactly these addresses, and returns the time taken.
    pub async fn sees(&self, members: &[SocketAddr]) -> Duration {
        let mut wanted: Vec<String> = members.iter().map(ToString::to_string).collect();
        wanted.sort();
        until(&format!("{} sees {wanted:?}", self.addr), async || self.members().await, |seen| *seen == wanted).await
    }

    /// Creates a silence, which the server gossips. A silence with a long comment does not fit in a packet.
    pub async fn silence(&self, comment: &str) {
        let silence = json!({
            "matchers": [{ "name": "alertname", "value": "none", "isRegex": false, "isEqual": true }],
            "startsAt": "2026-01-01T00:00:00Z", "endsAt": "2099-01-01T00:00:00Z",
            "createdBy": "interop", "comment": comment,
        });
        let request = self.http.post(format!("http://{}/api/v2/silences", self.api)).json(&silence);
        let answer = request.send().await.unwrap();
        assert!(answer.status().is_success(), "{:?}", answer.text().await);
    }

    /// Waits until it has a silence with this comment.
    pub async fn has_silence(&self, comment: &str) -> Duration {
        let comments = async || -> Vec<String> {
            let silences = self.get("silences").await.unwrap_or_default();
            let silences = silences.as_array().cloned().unwrap_or_default();
            silences.iter().map(|silence| silence["comment"].as_str().unwrap_or_default().to_owned()).collect()
        };
        let what = format!("{} has the silence {comment:.40}", self.addr);
        until(&what, comments, |comments| comments.iter().any(|one| one == comment)).await
    }
}
