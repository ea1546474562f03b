//! `annulus kv`: reads and writes the store through a node.

mod accept_loss;
mod backup_file;
mod catch_up;
mod consul_json;
mod delete;
mod etcd_json;
mod export;
mod import;
mod import_report;
mod progress;
mod raw;
mod raw_file;
mod raw_key;
mod saved_file;
mod watch;

use std::path::Path;

use annulus::http::types::{StoreEntry, StoreKeys, Written};
use annulus::internal::MAX_BODY;
use annulus_core::escape::shell_word;
use annulus_core::kv::json;
use anyhow::{anyhow, ensure};
use clap::Subcommand;
use reqwest::Method;

use crate::client::{ApiResponse, NodeArgs, encode, segment};
use crate::input;
use crate::output::log::print_stderr;
use crate::output::{Format, escape, key_name, optional, pretty};

/// Maximum size of a value on standard input, including its indentation.
const MAX_INPUT: u64 = 64 << 20;

#[derive(Debug, Subcommand)]
pub(crate) enum KvCommand {
    /// Print the value of a key.
    #[command(after_help = "Example:\n  annulus kv get annulus/kv/settings")]
    Get {
        /// The key. Keys under annulus/kv/ hold maps of JSON values.
        key: String,
        /// Print the bytes of a raw value. Adds no line ending, except on a terminal.
        #[arg(long)]
        raw: bool,
    },
    /// Write a key.
    ///
    /// For a map of JSON values, sets the given entries, removes entries that are null, and keeps all others. A raw
    /// value can be changed only with --raw.
    #[command(after_help = "Example:\n  annulus kv put annulus/kv/settings '{\"colour\": \"red\"}'")]
    Put {
        /// The key.
        key: String,
        /// The value as JSON, or `-` to read it from standard input. It may start with a dash. If it equals an option
        /// of this command, put `--` before it.
        #[arg(allow_hyphen_values = true)]
        value: String,
        /// Store the value's bytes as they are, instead of reading them as JSON. The key must be under annulus/kv/.
        #[arg(long)]
        raw: bool,
        /// Write only if the key has this version; 0 means that it must not exist. Without --local, this is refused in
        /// gossip, and while the nodes of a migration use different stores.
        #[arg(long, value_name = "N")]
        if_version: Option<u64>,
        /// Let --if-version check only the queried node's copy. Writes through different nodes can then all succeed.
        #[arg(long, requires = "if_version")]
        local: bool,
        /// Wait until other nodes confirm the write: `majority`, `majority-of-N` (of a fleet of N nodes), `zones` (a
        /// node in most zones), or a number of nodes, including the queried one. Exits with 1 on a timeout, but the
        /// write is not undone.
        #[arg(long, value_name = "WHO")]
        confirm: Option<String>,
        #[command(flatten)]
        disks: Disks,
    },
    /// Delete a key, or all values under a prefix.
    #[command(after_help = "Examples:\n  annulus kv delete annulus/kv/settings\n  \
                            annulus kv delete --recurse annulus/kv/consul/ --dry-run")]
    Delete(delete::DeleteArgs),
    /// List the keys that start with a prefix.
    ///
    /// A file or pipe gets the exact names, unless they have control characters. Those are escaped, with a warning.
    #[command(after_help = "Example:\n  annulus kv list annulus/kv/")]
    List {
        /// The prefix. Default: all keys.
        #[arg(default_value = "")]
        prefix: String,
    },
    /// Print a key's value now and after every change, as one line of JSON each.
    ///
    /// Exits with 1 if the node stops, or is silent for 45 seconds.
    #[command(
        after_help = "Examples:\n  annulus kv watch annulus/kv/settings\n  annulus kv watch --recurse annulus/kv/"
    )]
    Watch(watch::WatchArgs),
    /// Wait until the node has caught up on the values in gossip, and show its progress.
    ///
    /// Exits with 1 and names the cause if catching up has stalled, or if keys may be missing.
    #[command(after_help = "Example:\n  annulus kv catch-up")]
    CatchUp(catch_up::CatchUpArgs),
    /// Accept the values as they are after a loss, and print what is accepted.
    ///
    /// Ends the problems disk_outdated, disk_set_aside and values_lost on all nodes and for good. If too few of the
    /// disks that last held the values are present (export_blocked), the live members take their place. Changes that
    /// only the missing disks had are then lost, including deletes, and exports succeed without them.
    #[command(after_help = "Example:\n  annulus kv accept-loss")]
    AcceptLoss,
    /// Write a backup of the application's values to standard output.
    ///
    /// Rings, shard tables and migration records are left out. Exits with 1 and names the cause if the node lacks the
    /// type of some keys, is catching up, has a full store, reaches no majority, or has a doubt about the values.
    #[command(after_help = "Example:\n  annulus kv export > values.jsonl")]
    Export(export::ExportArgs),
    /// Add the keys of a backup that are missing or were deleted.
    ///
    /// Checks the whole file before it changes anything, and names the keys that it skips because they differ. An
    /// interrupted import can be repeated. With --into, copies plain data from Consul or etcd instead.
    #[command(after_help = "Example:\n  annulus kv import values.jsonl --dry-run")]
    Import(import::ImportArgs),
}

/// The flag that makes a change wait for disks.
#[derive(clap::Args, Debug)]
pub(crate) struct Disks {
    /// Wait until the change is on the disks of nodes with memberlist.durable: a number of nodes, `majority-of-N`,
    /// `majority` or `zones`. Exits with 1 on a timeout, but the change is not undone.
    #[arg(long, value_name = "WHO")]
    disks: Option<String>,
}

impl Disks {
    fn parameter(&self) -> Option<String> {
        self.disks.as_ref().map(|who| format!("disks={}", encode(who)))
    }
}

/// Names the disks that confirmed a change.
fn on_disks(names: &[String]) -> String {
    if names.is_empty() { String::new() } else { format!(", on the disk of {}", escape(&names.join(", "))) }
}

impl KvCommand {
    pub(crate) async fn run(self, target: &NodeArgs, output: Format) -> anyhow::Result<()> {
        let client = target.client()?;
        match self {
            Self::CatchUp(args) => args.run(target, output).await,
            Self::AcceptLoss => accept_loss::run(&client, output).await,
            Self::Export(args) => args.run(&client).await,
            Self::Import(args) => args.run(&client, output).await,
            Self::Get { key, raw: true } => raw::get(&client, &key, output).await,
            Self::Get { key, raw: false } => {
                let entry: ApiResponse<StoreEntry> = client.get(&path(&key)?).await?;
                output.print(&entry, || pretty(&entry.value))
            }
            Self::Put { key, value, raw, if_version, local, confirm, disks } => {
                warn_about_file(&value);
                let client = if local { client.with_header("annulus-condition", "local") } else { client };
                let version = if_version.map(|version| format!("version={version}"));
                let confirm = confirm.map(|who| format!("confirm={}", encode(&who)));
                let parameters = [version, confirm, disks.parameter(), raw.then(|| "raw=true".to_owned())];
                let query: Vec<String> = parameters.into_iter().flatten().collect();
                let path = format!("{}?{}", path(&key)?, query.join("&"));
                let answer: ApiResponse<Written> = match raw {
                    true => raw::put(&client, &path, value).await?,
                    false => client.request(Method::PUT, &path, Some(json_argument(value)?)).await?,
                };
                output.print(&answer, || {
                    let done = if answer.written { "written" } else { "unchanged" };
                    let by = match answer.confirmed_by.is_empty() {
                        true => String::new(),
                        false => format!(", confirmed by {}", escape(&answer.confirmed_by.join(", "))),
                    };
                    format!("{done}, version {}{by}{}", optional(answer.version), on_disks(&answer.on_disks))
                })
            }
            Self::Delete(args) => args.run(&client, output).await,
            Self::List { prefix } => {
                let answer: ApiResponse<StoreKeys> = client.get(&prefix_path(&prefix)).await?;
                output.print(&answer, || answer.keys.iter().map(|key| key_name(key) + "\n").collect())
            }
            Self::Watch(args) => args.run(&client, output).await,
        }
    }
}

/// Returns the path that lists the keys under `prefix`.
fn prefix_path(prefix: &str) -> String {
    format!("/api/v1/kv?prefix={}", encode(prefix))
}

fn path(key: &str) -> anyhow::Result<String> {
    Ok(format!("/api/v1/kv/{}", segment(key)?))
}

/// Warns if `consul kv put` would read this value from a file.
fn warn_about_file(value: &str) {
    if let Some(file) = value.strip_prefix('@').filter(|file| Path::new(file).is_file()) {
        print_stderr(&format!(
            "warning: the value is the text {value:?}, and not the content of that file. To write the content, use \
             `- < {}` as the value",
            shell_word(file)
        ));
    }
}

fn json_argument(value: String) -> anyhow::Result<String> {
    let mut text = if value == "-" { input::text(None, MAX_INPUT)? } else { value };
    json::check(&text).map_err(|error| anyhow!("VALUE {error}"))?;
    remove_whitespace(&mut text);
    ensure!(text.len() <= MAX_BODY, "VALUE exceeds the limit of {} MiB, even without whitespace", MAX_BODY >> 20);
    Ok(text)
}

/// Removes the whitespace between the tokens of valid JSON.
fn remove_whitespace(json: &mut String) {
    let mut in_string = false;
    let mut escaped = false;
    json.retain(|character| {
        in_string ^= character == '"' && !escaped;
        escaped = character == '\\' && !escaped;
        in_string || !character.is_ascii_whitespace()
    });
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_whitespace_outside_strings_is_removed() {
        let mut json = "{\n  \"a b\": [1, \"\\\" \\\\\", \" \"]\r\n}".to_owned();
        super::remove_whitespace(&mut json);
        assert_eq!(json, r#"{"a b":[1,"\" \\"," "]}"#);
    }
}
