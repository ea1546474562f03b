//! `annulus kv export`: writes a backup of the application's values to standard output.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use annulus_core::kv::backup::{Decoder, Encoder, Record};
use annulus_core::kv::pair::KeyValuePair;
use annulus_core::plural::count;
use anyhow::{Context as _, Result};

use super::explain_missing_route;
use super::progress::Progress;
use crate::client::{Client, encode};
use crate::output::log::print_stderr;

#[derive(Debug, clap::Args)]
pub(crate) struct ExportArgs {
    /// Export only the keys that start with this prefix. Default: all values.
    #[arg(default_value = "")]
    prefix: String,
    /// Export the keys that this node has, even if other members or the store have keys of other types, or cannot be
    /// checked.
    #[arg(long)]
    partial: bool,
    /// Read this file instead of a node: a disk that was set aside, or the values.redb of a stopped node.
    #[arg(long, value_name = "FILE", conflicts_with = "partial")]
    disk: Option<PathBuf>,
    /// Read and count the keys, but write no backup.
    #[arg(long)]
    dry_run: bool,
}

impl ExportArgs {
    pub(super) async fn run(self, client: &Client) -> Result<()> {
        let mut progress = Progress::new("exporting", None);
        match &self.disk {
            Some(disk) => self.export_disk(disk, &mut progress)?,
            None => self.export_node(client, &mut progress).await?,
        }

        let verb = if self.dry_run { "would export" } else { "exported" };
        print_stderr(&format!("{verb} {}", count(progress.done(), "key")));
        Ok(())
    }

    async fn export_node(&self, client: &Client, progress: &mut Progress) -> Result<()> {
        let path = format!("/api/v1/export?prefix={}&partial={}", encode(&self.prefix), self.partial);
        let mut download = client.download(&path).await.map_err(explain_missing_route)?;

        let unusable = || format!("the response of {} is unusable", client.url());
        let mut decoder = Decoder::default();
        while let Some(chunk) = download.chunk().await? {
            progress.advance(decoder.push(&chunk).with_context(unusable)?.len());
            self.write(&chunk)?;
        }
        decoder.finish().with_context(unusable)
    }

    fn export_disk(&self, disk: &Path, progress: &mut Progress) -> Result<()> {
        let mut encoder = Encoder::default();
        let mut visit = |KeyValuePair { key, codec, value, .. }| {
            if !key.starts_with(&self.prefix) {
                return Ok(());
            }
            progress.advance(1);
            self.write(encoder.record(Record { key, codec, value: value.into() }).as_bytes())
        };
        annulus::read_disk(disk, &mut visit).with_context(|| format!("cannot export {}", disk.display()))?;
        Ok(self.write(encoder.finish().as_bytes())?)
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        if self.dry_run {
            return Ok(());
        }
        let mut stdout = io::stdout().lock();
        // Keep only the error's text, because `main` treats a broken pipe as success.
        stdout
            .write_all(bytes)
            .and_then(|()| stdout.flush())
            .map_err(|error| io::Error::other(format!("cannot write the backup: {error}")))
    }
}
