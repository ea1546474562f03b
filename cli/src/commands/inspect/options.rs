//! The command's arguments.

use std::path::PathBuf;
use std::time::Duration;

use annulus::internal::parse_duration;

use super::access::AccessArgs;
use super::kubernetes::KubernetesArgs;

const AFTER_HELP: &str = "\
Exit codes: 0 safe, 1 unsafe, 2 invalid option or file, 3 unknown. For Annulus nodes
there is no verdict, and 0 means that --save or --against read every ring.

Examples:
  annulus inspect --namespace mimir
  annulus inspect http://ingester-0:8080 --http-port 8080
  annulus inspect localhost:8080 --consul localhost:8500 --consul-token-file token
  annulus inspect --consul consul:8500 --gossip ingester-0:7946 --label prod
  annulus inspect http://ingester-0:8080 --save before.json
  annulus inspect http://ingester-0:8080 --against before.json";

/// The fleet to inspect.
#[derive(Debug, clap::Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Inspect {
    /// The HTTP port of a process. Name each process itself, not a load balancer.
    #[arg(value_name = "URL", required_unless_present_any = ["consul", "etcd", "gossip", "namespace"])]
    pub(super) urls: Vec<String>,

    /// Also query all other ring instances, gossip members and seeds, at this port. These requests carry no
    /// credentials. With --namespace, query the pods at this port instead of the one that they declare.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(super) http_port: Option<u16>,

    /// File containing the Authorization header's value, such as `Bearer TOKEN`. It is sent only to the given URLs.
    #[arg(long, value_name = "FILE", requires = "urls")]
    pub(super) authorization_file: Option<PathBuf>,

    /// A current copy of the processes' runtime file, for Loki, which does not serve it. Repeat the option if
    /// `runtime_config.file` lists several files.
    #[arg(long = "runtime-file", value_name = "FILE")]
    pub(super) runtime_files: Vec<PathBuf>,

    /// Inspect only the ring with this key or name, such as collectors/ring or ingester. May be repeated.
    #[arg(long = "ring", value_name = "KEY")]
    pub(super) rings: Vec<String>,

    /// Search this key prefix for rings. May be repeated. Default: the processes' prefixes, or else collectors/,
    /// rulers/ and alertmanagers/.
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with = "rings")]
    pub(super) prefixes: Vec<String>,

    /// How long to observe. Default: two heartbeat periods, and longer while a suspected fault is unconfirmed.
    #[arg(long, value_name = "DURATION", value_parser = bounded_duration)]
    pub(super) window: Option<Duration>,

    /// Timeout of each request.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = positive_duration)]
    pub(super) timeout: Duration,

    /// The rings' heartbeat period. Default: the processes' setting, or else the measured period.
    #[arg(long, value_name = "DURATION", value_parser = positive_duration)]
    pub(super) heartbeat_period: Option<Duration>,

    /// The rings' heartbeat timeout. Default: the processes' setting, or else 1m.
    #[arg(long, value_name = "DURATION", value_parser = positive_duration)]
    pub(super) heartbeat_timeout: Option<Duration>,

    /// Leave a gate out of the verdict, after you have checked it in another way. May be repeated.
    #[arg(long = "override", value_name = "GATE=REASON", value_parser = crate::commands::migrate::preflight::gate)]
    pub(super) overrides: Vec<(String, String)>,

    /// Report on a rollback instead of the next step, and print the YAML that starts or completes it.
    #[arg(long)]
    pub(super) rollback: bool,

    /// Inspect repeatedly until interrupted, pausing for 2 seconds or for the given time (`--watch=30s`).
    #[arg(long, value_name = "PAUSE", num_args = 0..=1, default_missing_value = "2s", require_equals = true,
        value_parser = bounded_duration)]
    pub(super) watch: Option<Duration>,

    /// Save the owners of all keys to this file, for a later run with --against. With --watch, the file is saved once.
    #[arg(long, value_name = "FILE")]
    pub(super) save: Option<PathBuf>,

    /// Report the share of keys that changed owner since this file was saved.
    #[arg(long, value_name = "FILE")]
    pub(super) against: Option<PathBuf>,

    #[command(flatten)]
    pub(super) access: AccessArgs,

    #[command(flatten)]
    pub(super) kubernetes: KubernetesArgs,
}

impl Inspect {
    pub(super) fn selects(&self, key: &str, name: &str) -> bool {
        self.rings.is_empty() || self.rings.iter().any(|given| given == key || given == name)
    }
}

fn bounded_duration(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text).map_err(|error| error.to_string())?;
    if duration > Duration::from_secs(24 * 3600) { Err("must be at most 24h".to_owned()) } else { Ok(duration) }
}

fn positive_duration(text: &str) -> Result<Duration, String> {
    let duration = bounded_duration(text)?;
    if duration.is_zero() { Err("must be greater than zero".to_owned()) } else { Ok(duration) }
}
