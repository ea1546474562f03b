//! `annulus deploy`: prints this version's alerts, recording rules and dashboards, adapted to a fleet.
//!
//! The sources are the files in `deploy/`, which work unchanged if the Prometheus job is named `annulus`. Those files
//! spell each fleet-specific part in exactly one way, so plain text replacement is enough and preserves their comments.
//! The `alerts` tests load the output into promtool and a real Prometheus.

use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value, json};

use crate::output::Format;

// These are symbolic links, which Cargo follows when it packages the crate.
const ALERTS: &str = include_str!("../deploy/alerts.yaml");
const RECORDING: &str = include_str!("../deploy/recording.yaml");
const RING: &str = include_str!("../deploy/ring.json");
const GOSSIP: &str = include_str!("../deploy/gossip.json");
const MIGRATION: &str = include_str!("../deploy/migration.json");

/// The start of every metric selector in the files.
const SELECTOR: &str = "{job=~";
const JOB: &str = r#"{job=~"annulus""#;
/// The labels that identify a fleet.
const FLEET: &str = "cluster, namespace, job";
/// Metrics that Prometheus generates itself.
const BUILTIN_METRICS: [&str; 2] = ["ALERTS", "up"];

#[derive(Debug, Subcommand)]
pub(crate) enum DeployCommand {
    /// Print Prometheus alerts and recording rules for your fleet. Each alert links to a runbook.
    #[command(after_help = "Example:\n  annulus deploy rules --job 'ingester|distributor' > annulus-rules.yaml")]
    Rules(Rules),
    /// Print a Grafana dashboard as JSON, ready to import.
    #[command(after_help = "Example:\n  annulus deploy dashboard ring > ring.json")]
    Dashboard {
        /// The dashboard to print.
        name: Dashboard,
        #[command(flatten)]
        names: PrefixArgs,
    },
}

/// Prefixes of the nodes' metric names.
#[derive(Debug, Args)]
pub(crate) struct PrefixArgs {
    /// The nodes' `http.metrics_prefix`, for example `cortex_`.
    #[arg(long, default_value = "", value_name = "TEXT", value_parser = prefix)]
    metrics_prefix: String,

    /// The prefix that your server adds to every metric name, if it exports the node's metrics with its own.
    #[arg(long, default_value = "", value_name = "TEXT", value_parser = prefix)]
    host_prefix: String,
}

impl PrefixArgs {
    /// Returns the host prefix and the metrics prefix that apply to the metric `name`. This must match `Exposition` on
    /// the node; the `alerts` tests check that nodes export the resulting names.
    fn prefixes(&self, name: &str) -> [&str; 2] {
        // Recording rules, Prometheus's own metrics and process metrics have no prefix.
        if name.contains(':') || BUILTIN_METRICS.contains(&name) || name.starts_with("process_") {
            return ["", ""];
        }
        let begins = |starts: &[&str]| starts.iter().any(|start| name.starts_with(start));
        // `metrics_prefix` applies only to metrics that Grafana's databases export too. Mimir (prefix `cortex_`) does
        // not prefix its memberlist metrics.
        let theirs = match self.metrics_prefix.as_str() {
            "cortex_" => !begins(&["annulus_", "memberlist_"]),
            _ => begins(&["memberlist_client_", "memberlist_tcp_"]) || !begins(&["annulus_", "memberlist_"]),
        };
        [&self.host_prefix, if theirs { &self.metrics_prefix } else { "" }]
    }
}

/// Options of `deploy rules`.
#[derive(Debug, Args)]
pub(crate) struct Rules {
    /// Regular expression that matches the Prometheus jobs of the nodes, for example `ingester|distributor`.
    #[arg(long, default_value = "annulus", value_name = "REGEX", value_parser = one_word)]
    job: String,

    #[command(flatten)]
    names: PrefixArgs,

    /// The labels that identify a fleet. Omit `job` if nodes of several jobs form one gossip cluster.
    #[arg(long, default_value = "cluster,namespace,job", value_delimiter = ',', value_name = "LABELS")]
    #[arg(value_parser = label)]
    by: Vec<String>,

    /// URL of your own copy of the runbooks page. `#` and the alert's name in lower case are appended to it. By default,
    /// alerts link to the runbooks that nodes serve at `http://INSTANCE/explain`.
    #[arg(long, value_name = "URL", value_parser = one_word)]
    runbooks: Option<String>,

    /// Print a PrometheusRule resource for the Prometheus Operator in Kubernetes.
    #[arg(long)]
    prometheus_rule: bool,

    /// Multiply every duration in the rules by this factor, for example to make alerts fire sooner in a test.
    #[arg(long, default_value_t = 1.0, value_name = "FACTOR")]
    time_scale: f64,
}

/// The dashboards.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Dashboard {
    /// Problems and rings: instances, heartbeats and lookups.
    Ring,
    /// Members, packets and rejected traffic.
    Gossip,
    /// Migration between stores.
    Migration,
}

impl DeployCommand {
    pub(crate) fn run(&self, output: Format) -> anyhow::Result<ExitCode> {
        match self {
            Self::Rules(rules) => {
                let text = rules.text()?;
                output.print(&json!({ "rules": text }), || text.clone())?;
            }
            Self::Dashboard { name, names } => {
                let text = add_prefixes(name.json(), names);
                output.print(&serde_json::from_str::<Value>(&text)?, || text.clone())?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Dashboard {
    const fn json(self) -> &'static str {
        match self {
            Self::Ring => RING,
            Self::Gossip => GOSSIP,
            Self::Migration => MIGRATION,
        }
    }
}

impl Rules {
    /// Returns the alerts and recording rules as one file, with the options applied.
    fn text(&self) -> anyhow::Result<String> {
        ensure!(self.time_scale > 0.0 && self.time_scale <= 1e9, "--time-scale must be above 0 and at most 1e9");
        let mut recorded = self.by.clone();
        if !recorded.iter().any(|label| label == "job") {
            // The dashboards filter by `job`.
            recorded.push("job".to_owned());
        }
        let recording = RECORDING.replace(FLEET, &recorded.join(", "));
        // Append the recording groups to the list of alert groups.
        let (about, groups) = recording.split_once("groups:\n").context("the recording rules have no groups")?;
        let text = format!("{}\n{about}{groups}", ALERTS.replace(FLEET, &self.by.join(", ")));
        let text = add_prefixes(&text, &self.names);
        // Escape backslashes and quotes for a quoted PromQL string.
        let job = self.job.replace('\\', r"\\").replace('"', r#"\""#);
        let text = text.replace(JOB, &format!(r#"{SELECTOR}"{job}""#));
        let text = match &self.runbooks {
            Some(url) => link_runbooks(&text, url),
            None => text,
        };
        let text =
            if (self.time_scale - 1.0).abs() < f64::EPSILON { text } else { scale_durations(&text, self.time_scale) };
        Ok(if self.prometheus_rule { resource(&text) } else { text })
    }
}

/// Points every alert's `runbook_url` at its section of `page`.
fn link_runbooks(text: &str, page: &str) -> String {
    let mut alert = String::new();
    let line = |line: &str| {
        if let Some(name) = line.trim_start().strip_prefix("- alert: ") {
            alert = name.to_lowercase();
        }
        match line.split_once("runbook_url: ") {
            Some((indent, _)) => format!("{indent}runbook_url: {page}#{alert}\n"),
            None => format!("{line}\n"),
        }
    };
    text.lines().map(line).collect()
}

/// Adds the configured prefixes to every metric name.
fn add_prefixes(text: &str, names: &PrefixArgs) -> String {
    let mut out = String::with_capacity(text.len() * 5 / 4);
    let mut parts = text.split(SELECTOR).peekable();
    while let Some(part) = parts.next() {
        if parts.peek().is_none() {
            out.push_str(part);
            break;
        }
        let before = part.trim_end_matches(|symbol: char| symbol.is_ascii_alphanumeric() || "_:".contains(symbol));
        let name = &part[before.len()..];
        let [host, grafana] = names.prefixes(name);
        out.extend([before, host, grafana, name, SELECTOR]);
    }
    out
}

/// Multiplies every `for`, `interval` and range by `factor`.
fn scale_durations(text: &str, factor: f64) -> String {
    let scale = |time: &str| {
        let time = humantime::parse_duration(time).ok()?;
        Some(format!("{}ms", time.mul_f64(factor).as_millis().max(1)))
    };
    let line = |line: &str| {
        for key in ["for: ", "interval: "] {
            if let Some((indent, time)) = line.split_once(key)
                && let Some(time) = scale(time).filter(|_| indent.trim().is_empty())
            {
                return format!("{indent}{key}{time}\n");
            }
        }
        let mut parts = line.split('[');
        let mut out = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            match part.split_once(']').and_then(|(time, rest)| Some((scale(time)?, rest))) {
                Some((time, rest)) => out.extend(["[", &time, "]", rest]),
                None => out.extend(["[", part]),
            }
        }
        out + "\n"
    };
    text.lines().map(line).collect()
}

/// Wraps the rules in a `PrometheusRule` resource.
fn resource(rules: &str) -> String {
    let indent = |line: &str| if line.is_empty() { "\n".to_owned() } else { format!("  {line}\n") };
    let rules: String = rules.lines().map(indent).collect();
    format!("apiVersion: monitoring.coreos.com/v1\nkind: PrometheusRule\nmetadata:\n  name: annulus\nspec:\n{rules}")
}

fn one_word(text: &str) -> Result<String, String> {
    let odd = |symbol: char| symbol.is_whitespace() || symbol.is_control();
    if text.is_empty() || text.contains(odd) { Err("must be one word".to_owned()) } else { Ok(text.to_owned()) }
}

fn label(text: &str) -> Result<String, String> {
    let known = |symbol: char| symbol.is_ascii_alphanumeric() || symbol == '_';
    match text.chars().all(known) && !text.is_empty() && !text.starts_with(|symbol: char| symbol.is_ascii_digit()) {
        true => Ok(text.to_owned()),
        false => Err("must contain only letters, digits and _, and must not start with a digit".to_owned()),
    }
}

fn prefix(text: &str) -> Result<String, String> {
    if text.is_empty() { Ok(String::new()) } else { label(text) }
}
