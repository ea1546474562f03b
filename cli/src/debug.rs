//! `annulus debug`: what somebody needs who looks into a cluster from afar.

use std::fs::{File, OpenOptions};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::Context as _;
use clap::Subcommand;
use serde_json::{Map, Value, json};

use crate::client::{Client, NodeArgs};
use crate::log::complain;
use crate::output::{Format, escape};

/// What every node is asked. No secret is in any of it, nor a value of the store.
const PATHS: [&str; 19] = [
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
    /// Write everything that nodes say about themselves into one file, to send to whoever helps. Secrets are hidden,
    /// and values of the store are not in it; names and addresses are. Of the whole cluster: --all.
    Bundle {
        /// The file, of JSON lines: the first says when and by whom it was made, each other one is a node with its
        /// answers by path. Default: annulus-debug-TIME.jsonl here. `-` is standard output, for a container whose files
        /// nobody can fetch.
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
}

impl DebugCommand {
    pub(crate) async fn run(self, target: &NodeArgs, output: Format) -> anyhow::Result<()> {
        let Self::Bundle { file } = self;
        let taken = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        let path = file.unwrap_or_else(|| format!("annulus-debug-{}.jsonl", taken.replace(':', "")).into());
        let clients = target.asked().await?;
        let printed = path.as_os_str() == "-";
        let mut file: Box<dyn Write> = if printed { Box::new(std::io::stdout()) } else { Box::new(create(&path)?) };
        writeln!(file, "{}", json!({ "annulus": env!("CARGO_PKG_VERSION"), "taken": taken, "nodes": clients.len() }))?;
        let mut silent = Vec::new();
        for client in &clients {
            let (answers, answered) = answers(client).await;
            if !answered {
                silent.push(client.url().to_owned());
            }
            writeln!(file, "{}", json!({ "node": client.url(), "answers": answers }))?;
        }
        file.flush().with_context(|| format!("cannot write {}", path.display()))?;
        if printed {
            // Nothing else goes between its lines.
            silent.iter().for_each(|url| complain(&format!("annulus: did not answer: {}", escape(url))));
            return Ok(());
        }
        let made = json!({ "file": path.display().to_string(), "nodes": clients.len(), "silent": silent });
        output.print(&made, || {
            let mut text = format!("{}: {} nodes\n", path.display(), clients.len());
            silent.iter().for_each(|url| text += &format!("did not answer: {}\n", escape(url)));
            text
        })
    }
}

/// A new file. Names and addresses of a cluster are not for everybody on this machine.
fn create(path: &Path) -> anyhow::Result<BufWriter<File>> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let file = options.open(path).with_context(|| format!("cannot make {}", path.display()))?;
    Ok(BufWriter::new(file))
}

/// What a node says, by path; where it refuses, why. And whether it answered at all.
async fn answers(client: &Client) -> (Map<String, Value>, bool) {
    let (mut answers, mut answered) = (Map::new(), false);
    for path in PATHS {
        let text = client.text(path).await;
        answered |= text.is_ok();
        let answer = match text {
            Ok(text) => serde_json::from_str(&text).unwrap_or(Value::String(text)),
            Err(error) => json!({ "error": format!("{error:#}") }),
        };
        answers.insert(path.to_owned(), answer);
    }
    (answers, answered)
}
