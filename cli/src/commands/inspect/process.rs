//! Reads a process's configuration, metrics and runtime configuration.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;

use annulus::internal::runtime::MAX_RUNTIME_FILE_BYTES;
use annulus_dskit::convert::running::{RunningConfig, merge_runtime_files, runtime_file};
use annulus_dskit::inspect::{Metrics, RuntimeFile};
use reqwest::StatusCode;

use super::annulus_node::NodeConfig;
use super::contacts::{host_of, host_port, is_loopback};
use super::context::Context;
use super::failure::Failure;
use super::http::{Target, concurrently};
use super::kubernetes::ConfigMaps;
use super::metrics::Scrape;

const MAX_CONFIG_BYTES: usize = 1 << 20;

/// Maximum size of the `multi_kv_config` section of a runtime configuration.
const MAX_SECTION_BYTES: usize = 4096;

const CHANGED_PROCESS: &str = "different processes responded at this URL, so it belongs to a load balancer or the \
                               process restarted; pass each process's own URL, or try again";

/// The program behind a URL.
pub(super) enum Discovered {
    Dskit(Box<Process>),
    Annulus(NodeConfig),
}

/// A URL and the result of reading its configuration.
pub(super) type Found = (Target, Result<Discovered, String>);

/// A Cortex, Mimir, Loki or Tempo process.
pub(super) struct Process {
    pub(super) target: Target,
    pub(super) config: RunningConfig,
    /// Whether the process was reached on loopback, so that its loopback addresses may be followed.
    pub(super) is_local: bool,
    /// A hash of the whole configuration, which includes the process's IDs and addresses.
    pub(super) digest: u64,
    /// The content of the runtime file for use if the process does not serve it, or the way to supply that content.
    pub(super) runtime_copy: Result<RuntimeFile, String>,
    config_path: &'static str,
}

/// Reads the configuration of each target.
pub(super) async fn discover(context: &Context<'_>, targets: Vec<Target>) -> Vec<Found> {
    context.contacts.announce("process", targets.iter().map(|target| target.url.clone()));
    let results = concurrently(targets.iter().map(|target| read_config(context, target))).await;
    targets.into_iter().zip(results).collect()
}

pub(super) async fn read_config(context: &Context<'_>, target: &Target) -> Result<Discovered, String> {
    let (config_path, body) = match target.text("/config", MAX_CONFIG_BYTES).await {
        Ok(body) => ("/config", body),
        Err(first) if first.status == Some(StatusCode::NOT_FOUND) => {
            let body = target.text("/status/config", MAX_CONFIG_BYTES).await;
            ("/status/config", body.map_err(|second| format!("{}; {}", first.reason, second.reason))?)
        }
        Err(failure) => return Err(failure.reason),
    };
    if let Ok(config) = serde_json::from_str(&body) {
        return Ok(Discovered::Annulus(config));
    }
    let config = RunningConfig::parse(&body).map_err(|reason| format!("GET {config_path}: {reason}"))?;
    let digest = digest(&body);
    let is_local = target.pod().is_none() && is_loopback(&target.url, context.options.timeout).await;
    let runtime_copy = match &config.runtime_paths[..] {
        paths if paths.len() == context.options.runtime_files.len() => context.runtime_copy.clone(),
        [_] => Err("pass one copy of the file with --runtime-file".to_owned()),
        paths => Err(format!("pass --runtime-file for each of {:.400}, in that order", paths.join(", "))),
    };
    Ok(Discovered::Dskit(Box::new(Process {
        target: target.clone(),
        config,
        is_local,
        digest,
        runtime_copy,
        config_path,
    })))
}

/// Reads and merges the files of `--runtime-file`.
pub(super) fn read_runtime_copy(paths: &[PathBuf]) -> anyhow::Result<RuntimeFile> {
    let contents = paths.iter().map(|path| crate::input::bytes(Some(path), MAX_RUNTIME_FILE_BYTES));
    let contents = contents.collect::<anyhow::Result<Vec<_>>>()?;
    let files: Vec<_> = paths.iter().zip(&contents).map(|(path, bytes)| (path.as_path(), bytes.as_slice())).collect();
    merge_runtime_files(&files).map_err(anyhow::Error::msg)
}

fn digest(body: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    body.hash(&mut hasher);
    hasher.finish()
}

/// The metrics of one process at one time.
pub(super) struct Scraped {
    pub(super) metrics: Result<Metrics, String>,
    /// The value of `process_start_time_seconds`.
    pub(super) start_time: Option<String>,
}

/// Reads the metrics and the runtime configuration of each process.
///
/// `earlier` holds the start times from the previous call. With it, each URL must still lead to the same process.
pub(super) async fn scrape(processes: &[Process], earlier: Option<&[Option<String>]>) -> Vec<Scraped> {
    let scrapes = processes.iter().enumerate().map(|(index, process)| async move {
        let scraped = process.scrape(earlier.and_then(|times| times.get(index))).await;
        scraped.unwrap_or_else(|reason| Scraped { metrics: Err(reason), start_time: None })
    });
    let mut all = concurrently(scrapes).await;

    // A runtime configuration can have megabytes of tenant limits, so each version is read from only one process.
    let mut by_hash: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for (index, scraped) in all.iter().enumerate() {
        if let Ok(Metrics { runtime_hash: Some(hash), .. }) = &scraped.metrics {
            by_hash.entry(hash.clone()).or_default().push(index);
        }
    }
    let files = concurrently(by_hash.values().map(|indexes| processes[indexes[0]].runtime_file())).await;
    let mut config_maps = ConfigMaps::default();
    for (indexes, file) in by_hash.values().zip(files) {
        for &index in indexes {
            let file = match &file {
                Ok(file) => Ok(*file),
                Err(reason) => {
                    let copy = processes[index].unserved_runtime_file(&mut config_maps).await;
                    copy.map_err(|remedy| format!("{reason}; {remedy}"))
                }
            };
            if let Ok(metrics) = &mut all[index].metrics {
                metrics.runtime = Some(file);
            }
        }
    }
    all
}

impl Process {
    /// Returns whether a ring of the process's target uses gossip.
    pub(super) const fn gossips(&self) -> bool {
        self.config.process.gossip.is_needed
    }

    /// Returns the host and port at which the process would accept gossip.
    pub(super) fn gossip_address(&self) -> Option<String> {
        let endpoint = &self.config.gossip;
        let host = endpoint.host.clone().or_else(|| host_of(&self.target.url))?;
        Some(host_port(&host, endpoint.port))
    }

    async fn scrape(&self, earlier: Option<&Option<String>>) -> Result<Scraped, String> {
        let mut scrape = Scrape::default();
        self.target.lines("/metrics", |lines| scrape.read(lines)).await?;
        let start_time = scrape.start_time.take();
        if let Some(earlier) = earlier {
            let restarted = earlier.is_some() && *earlier != start_time;
            // An address from a ring is the instance's own, so only a given URL can be a load balancer.
            if restarted || (self.target.is_given && self.current_digest().await? != self.digest) {
                return Err(CHANGED_PROCESS.to_owned());
            }
        }
        let metrics = scrape.finish(|kv_name| self.config.ring_of_client(kv_name).map(str::to_owned));
        Ok(Scraped { metrics: metrics.map_err(|reason| format!("GET /metrics: {reason}")), start_time })
    }

    async fn current_digest(&self) -> Result<u64, String> {
        Ok(digest(&self.target.text(self.config_path, MAX_CONFIG_BYTES).await?))
    }

    /// Returns the copy from `--runtime-file`, or else the content of a pod's ConfigMap.
    async fn unserved_runtime_file(&self, config_maps: &mut ConfigMaps) -> Result<RuntimeFile, String> {
        let (Err(remedy), Some(pod)) = (&self.runtime_copy, self.target.pod()) else {
            return self.runtime_copy.clone();
        };
        config_maps.runtime_file(pod, &self.config.runtime_paths).await.map_err(|reason| format!("{reason}; {remedy}"))
    }

    /// Returns the `multi_kv_config` section of `/runtime_config`.
    async fn runtime_file(&self) -> Result<RuntimeFile, String> {
        let mut section = String::new();
        let mut inside = false;
        let mut keep = |line: &str| {
            inside = line.starts_with("multi_kv_config:") || (inside && line.starts_with(' '));
            if inside {
                section.push_str(line);
                section.push('\n');
            }
            if section.len() > MAX_SECTION_BYTES { Err("multi_kv_config is too long".to_owned()) } else { Ok(()) }
        };
        let read = self.target.lines("/runtime_config", |lines| lines.lines().try_for_each(&mut keep)).await;
        match read {
            // With its UI enabled, Loki redirects every unknown path.
            Err(Failure { status: Some(status), .. }) if status.is_redirection() || status == StatusCode::NOT_FOUND => {
                Err("/runtime_config is not served".to_owned())
            }
            Err(failure) => Err(failure.reason),
            Ok(()) if section.is_empty() => Err("/runtime_config has no multi_kv_config".to_owned()),
            Ok(()) => runtime_file(&section).map_err(|reason| format!("GET /runtime_config: {reason}")),
        }
    }
}
