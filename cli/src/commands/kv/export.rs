//! `annulus kv export`: writes a backup of the application's values to standard output.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};

use annulus_core::kv::backup::{Decoder, Encoder, Record};
use annulus_core::kv::pair::KeyValuePair;
use annulus_core::plural::count;
use anyhow::{Context as _, Result};

use super::consul_json::ConsulEncoder;
use super::progress::Progress;
use super::{explain_missing_route, raw};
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
    /// The format of the output.
    #[arg(long, value_enum, default_value_t)]
    format: FileFormat,
    /// Read and count the keys, but write no backup.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
enum FileFormat {
    /// A backup for `annulus kv import`.
    #[default]
    Annulus,
    /// JSON for `consul kv import`, with the prefix removed from each key. All values must be raw.
    Consul,
}

impl ExportArgs {
    pub(super) async fn run(mut self, client: &Client) -> Result<()> {
        if self.format == FileFormat::Consul {
            self.prefix = raw::folder(&self.prefix).context("--format consul")?;
        }
        // A terminal, as under `kubectl exec -t`, would mix standard error into the backup.
        let is_quiet = !self.dry_run && io::stdout().is_terminal() && io::stderr().is_terminal();
        let mut progress = Progress::new("exporting", None).quiet(is_quiet);
        match &self.disk {
            Some(disk) => self.export_disk(disk, &mut progress)?,
            None => self.export_node(client, &mut progress).await?,
        }

        if !is_quiet {
            let verb = if self.dry_run { "would export" } else { "exported" };
            print_stderr(&format!("{verb} {}", count(progress.done(), "key")));
        }
        Ok(())
    }

    fn consul_encoder(&self) -> Option<ConsulEncoder> {
        (self.format == FileFormat::Consul).then(|| ConsulEncoder::new(self.prefix.clone()))
    }

    async fn export_node(&self, client: &Client, progress: &mut Progress) -> Result<()> {
        let path = format!("/api/v1/export?prefix={}&partial={}", encode(&self.prefix), self.partial);
        let mut download = client.download(&path).await.map_err(explain_missing_route)?;

        let unusable = || format!("the response of {} is unusable", client.url());
        let mut decoder = Decoder::default();
        let mut consul = self.consul_encoder();
        while let Some(chunk) = download.chunk().await? {
            let records = decoder.push(&chunk).with_context(unusable)?;
            match &mut consul {
                Some(consul) => records.iter().try_for_each(|record| self.write_consul(consul, record, progress))?,
                None => {
                    progress.advance(records.len());
                    self.write(&chunk)?;
                }
            }
        }
        decoder.finish().with_context(unusable)?;
        if let Some(consul) = consul {
            self.write(consul.finish().as_bytes())?;
        } else if !self.partial && !self.dry_run {
            // The backup is good even if its time is not recorded, as by release 0.1.3.
            let _ = client.download(&format!("{path}&saved=true")).await;
        }
        Ok(())
    }

    fn export_disk(&self, disk: &Path, progress: &mut Progress) -> Result<()> {
        let mut encoder = Encoder::default();
        let mut consul = self.consul_encoder();
        let mut visit = |KeyValuePair { key, codec, value, .. }| {
            if !key.starts_with(&self.prefix) {
                return Ok(());
            }
            let record = Record { key, codec, value: value.into() };
            if let Some(consul) = &mut consul {
                return self.write_consul(consul, &record, progress);
            }
            progress.advance(1);
            self.write(encoder.record(record).as_bytes())
        };
        annulus::read_disk(disk, &mut visit).with_context(|| format!("cannot export {}", disk.display()))?;
        let end = consul.map_or_else(|| encoder.finish(), ConsulEncoder::finish);
        Ok(self.write(end.as_bytes())?)
    }

    fn write_consul(&self, encoder: &mut ConsulEncoder, record: &Record, progress: &mut Progress) -> io::Result<()> {
        if let Some(entry) = encoder.record(record) {
            progress.advance(1);
            return self.write(entry.as_bytes());
        }
        let cause = if record.key == self.prefix { "has no name without the prefix" } else { "is not a raw value" };
        let fault = format!("the key {:?} {cause}", record.key);
        if !self.partial {
            return Err(io::Error::other(format!("{fault}. Give another prefix, or pass --partial to leave it out")));
        }
        print_stderr(&format!("{fault}, and was left out"));
        Ok(())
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
