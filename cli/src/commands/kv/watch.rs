//! `annulus kv watch`: prints the changes of one key, or of the keys under a prefix.

use annulus::http::types::StoreChange;
use annulus_core::escape::quoted;
use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;

use super::{path, prefix_path, raw};
use crate::client::Client;
use crate::output::log::print_stderr;
use crate::output::{Format, compact_json, key_name};

#[derive(Debug, clap::Args)]
pub(crate) struct WatchArgs {
    /// The key, or with --recurse the prefix.
    key: String,
    /// Print the bytes of a raw value and a line ending, instead of JSON.
    #[arg(long)]
    raw: bool,
    /// Watch every key that starts with KEY. Each line then has the key, its version and its value. The last two are
    /// null after a delete. With --raw, the key and a colon precede each value.
    #[arg(long)]
    recurse: bool,
    /// After a map's first line, print only its changed entries, and mark such lines as "partial". Each line has the
    /// key, its version and its value.
    #[arg(long, conflicts_with = "raw")]
    changes: bool,
}

impl WatchArgs {
    pub(super) async fn run(self, client: &Client, output: Format) -> Result<()> {
        let mut path = match self.recurse {
            true => prefix_path(&self.key) + "&watch=true",
            false => path(&self.key)? + "?watch=true",
        };
        if self.raw {
            raw::check_output(output)?;
            path += "&raw=true";
        }

        if self.changes {
            path += "&changes=true";
        }
        let mut changes = client.stream(&path).await?;
        loop {
            let change: StoreChange = changes.next().await?;
            if self.raw {
                self.print_raw(&change)?;
            } else if self.recurse || self.changes {
                output.print(&change, || compact_json(&json!(change)))?;
            } else {
                output.print(&change, || compact_json(&change.value))?;
            }
        }
    }

    fn print_raw(&self, StoreChange { key, version, value, .. }: &StoreChange) -> Result<()> {
        if version.is_none() {
            print_stderr(&format!("there is no key {}", quoted(key)));
            return Ok(());
        }
        let Some(encoded) = value.as_str() else {
            ensure!(self.recurse, "the key's value is not raw; repeat this without --raw");
            print_stderr(&format!("the value of {} is not raw, and was left out", quoted(key)));
            return Ok(());
        };

        let mut line = if self.recurse { format!("{}:", key_name(key)).into_bytes() } else { Vec::new() };
        BASE64_STANDARD.decode_vec(encoded, &mut line).context("cannot parse an event from the node")?;
        line.push(b'\n');
        raw::print(&line)
    }
}
