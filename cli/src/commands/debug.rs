//! `annulus debug`: collects diagnostics for remote troubleshooting.

use std::fs::{File, OpenOptions};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::Context as _;
use clap::Subcommand;
use reqwest::StatusCode;
use serde_json::{Map, Value, json};

use crate::client::discovery::{self, Selection};
use crate::client::{Client, NodeArgs, NodeError};
use crate::output::log::print_stderr;
use crate::output::{Format, compact_json, escape};

/// The paths fetched from every node. None of them exposes a secret or a stored value.
const PATHS: [&str; 20] = [
    "/",
    "/ready",
    "/api/v1/problems",
    "/api/v1/summary",
    "/api/v1/members",
    "/api/v1/messages",
    "/api/v1/label",
    "/api/v1/keys",
    "/api/v1/rings",
    "/api/v1/partition-rings",
    "/api/v1/shards",
    "/api/v1/kv",
    "/api/v1/migration",
    "/api/v1/migration/history",
    "/api/v1/migration/guide",
    "/api/v1/migration/log",
    "/api/v1/actors",
    "/config",
    "/runtime_config",
    "/metrics",
];

#[derive(Debug, Subcommand)]
pub(crate) enum DebugCommand {
    /// Write the nodes' status, configuration and metrics to one file, for a bug report or support request.
    ///
    /// The file contains names and addresses, but no secrets and no stored values. Use --all for the whole cluster.
    /// Keys and the migration's status need the admin token, which is sent only to nodes given with --node.
    #[command(after_help = "Example:\n  annulus debug bundle --all --file bundle.jsonl")]
    Bundle {
        /// Output file, in JSON Lines: a header with the time and version, then one line per node with its responses by
        /// path. Use `-` for standard output, for example in a container. Default: annulus-debug-TIME.jsonl in the
        /// current directory.
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
}

impl DebugCommand {
    pub(crate) async fn run(self, target: &NodeArgs, output: Format) -> anyhow::Result<()> {
        let Self::Bundle { file } = self;
        let taken = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        let path = file.unwrap_or_else(|| format!("annulus-debug-{}.jsonl", taken.replace(':', "")).into());
        let Selection { clients, unreached } = target.select().await?;
        let printed = path.as_os_str() == "-";
        let mut file: Box<dyn Write> = if printed { Box::new(std::io::stdout()) } else { Box::new(create(&path)?) };
        let version = env!("CARGO_PKG_VERSION");
        let header = json!({ "annulus": version, "taken": taken, "nodes": clients.len(), "not_queried": unreached });
        writeln!(file, "{}", compact_json(&header))?;
        let mut silent: Vec<String> = unreached.iter().filter_map(|member| member.url.clone()).collect();
        let mut incomplete = 0;
        for client in &clients {
            let Fetched { answers, answered, refused } = fetch_all(client).await;
            if !answered {
                silent.push(client.url().to_owned());
            }
            incomplete += usize::from(refused);
            writeln!(file, "{}", compact_json(&json!({ "node": client.url(), "answers": answers })))?;
        }
        file.flush().with_context(|| format!("cannot write {}", path.display()))?;
        if incomplete > 0 {
            print_stderr(&format!(
                "annulus: the bundle lacks the keys and the migration's status of {} (http.protect_values). To include \
                 them, name each node with --node, and pass --token-file",
                annulus_core::plural::count(incomplete, "node")
            ));
        }
        if printed {
            // Standard output must contain only the bundle.
            silent.iter().for_each(|url| print_stderr(&format!("annulus: did not answer: {}", escape(url))));
            return discovery::require_none(&unreached);
        }
        let made = json!({ "file": path.display().to_string(), "nodes": clients.len(), "silent": silent });
        output.print(&made, || {
            let mut text = format!("{}: {}\n", path.display(), annulus_core::plural::count(clients.len(), "node"));
            silent.iter().for_each(|url| text += &format!("did not answer: {}\n", escape(url)));
            text
        })?;
        discovery::require_none(&unreached)
    }
}

/// Creates a file that only its owner can read, because it will hold the cluster's names and addresses.
fn create(path: &Path) -> anyhow::Result<BufWriter<File>> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let file = options.open(path).with_context(|| format!("cannot create {}", path.display()))?;
    Ok(BufWriter::new(file))
}

/// One node's part of a bundle.
struct Fetched {
    /// The response or error for each path.
    answers: Map<String, Value>,
    /// Whether any request succeeded.
    answered: bool,
    /// Whether the node denied access to any path.
    refused: bool,
}

async fn fetch_all(client: &Client) -> Fetched {
    let mut answers = Map::new();
    let mut answered = false;
    let mut refused = false;
    for path in PATHS {
        let text = client.text(path).await;
        answered |= text.is_ok();
        refused |= text.as_ref().is_err_and(needs_token);
        let answer = match text {
            Ok(text) => serde_json::from_str(&text).unwrap_or(Value::String(text)),
            Err(error) => json!({ "error": format!("{error:#}") }),
        };
        answers.insert(path.to_owned(), answer);
    }
    Fetched { answers, answered, refused }
}

fn needs_token(error: &anyhow::Error) -> bool {
    let is_denied = [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN]
        .into_iter()
        .any(|status| NodeError::has_status(error, status));
    is_denied && error.to_string().contains("http.protect_values")
}
