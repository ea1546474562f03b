//! `annulus kv export`: writes a backup of the application's values to standard output.

use std::io::{self, IsTerminal as _, Write as _};
use std::mem;
use std::path::{Path, PathBuf};

use annulus_core::kv::backup::{Decoder, Encoder, Record};
use annulus_core::kv::pair::KeyValuePair;
use annulus_core::plural::count;
use anyhow::{Context as _, Result};

use super::consul_json::{ConsulEncoder, ConsulKey};
use super::progress::Progress;
use super::raw;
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
    /// JSON for `consul kv import`, with the prefix removed from each key. All values must be raw. Keys that
    /// Consul would not accept are written too, and named in a warning.
    Consul,
}

impl ExportArgs {
    pub(super) async fn run(mut self, client: &Client) -> Result<()> {
        if self.format == FileFormat::Consul {
            self.prefix = raw::folder(&self.prefix).context("--format consul")?;
        }
        // A terminal, as under `kubectl exec -t`, would mix standard error into the backup.
        let is_quiet = !self.dry_run && io::stdout().is_terminal() && io::stderr().is_terminal();
        let mut export = Export::new(&self, Progress::new("exporting", None).quiet(is_quiet));
        match &self.disk {
            Some(disk) => export.read_disk(disk)?,
            None => export.read_node(client).await?,
        }

        if export.rejected > 0 {
            print_stderr(&format!(
                "warning: Consul would not accept {}, and stops an import at the first. To remove a leading slash \
                 from all names, add another slash to the prefix",
                count(export.rejected, "key")
            ));
        }
        if !is_quiet {
            let verb = if self.dry_run { "would export" } else { "exported" };
            print_stderr(&format!("{verb} {}", count(export.progress.done(), "key")));
        }
        Ok(())
    }
}

/// An export in progress.
struct Export<'a> {
    args: &'a ExportArgs,
    progress: Progress,
    backup: Encoder,
    consul: ConsulEncoder,
    /// The number of written keys that Consul would not accept.
    rejected: usize,
}

impl<'a> Export<'a> {
    fn new(args: &'a ExportArgs, progress: Progress) -> Self {
        Self { args, progress, backup: Encoder::default(), consul: ConsulEncoder::default(), rejected: 0 }
    }

    async fn read_node(&mut self, client: &Client) -> Result<()> {
        let ExportArgs { prefix, partial, format, dry_run, .. } = self.args;
        let path = format!("/api/v1/export?prefix={}&partial={partial}", encode(prefix));
        let mut download = client.download(&path).await?;

        // A terminal never gets the node's bytes, which could contain control characters.
        let is_copied = *format == FileFormat::Annulus && !io::stdout().is_terminal();
        let unusable = || format!("the response of {} is unusable", client.url());
        let mut decoder = Decoder::default();
        while let Some(chunk) = download.chunk().await? {
            let records = decoder.push(&chunk).with_context(unusable)?;
            if is_copied {
                self.progress.advance(records.len());
                self.write(&chunk)?;
            } else {
                records.into_iter().try_for_each(|record| self.write_record(record))?;
            }
        }
        decoder.finish().with_context(unusable)?;
        if !is_copied {
            self.write_end()?;
        }

        if *format == FileFormat::Annulus && !partial && !dry_run {
            // The backup is good even if its time is not recorded.
            let _ = client.download(&format!("{path}&saved=true")).await;
        }
        Ok(())
    }

    fn read_disk(&mut self, disk: &Path) -> Result<()> {
        let mut visit = |KeyValuePair { key, codec, value, .. }| match key.starts_with(&self.args.prefix) {
            true => self.write_record(Record { key, codec, value: value.into() }),
            false => Ok(()),
        };
        annulus::internal::read_disk(disk, &mut visit).with_context(|| format!("cannot export {}", disk.display()))?;
        Ok(self.write_end()?)
    }

    fn write_record(&mut self, record: Record) -> io::Result<()> {
        let text = match self.args.format {
            FileFormat::Annulus => Some(self.backup.record(record)),
            FileFormat::Consul => self.consul_entry(&record)?,
        };
        let Some(text) = text else { return Ok(()) };
        self.progress.advance(1);
        self.write(text.as_bytes())
    }

    /// Returns `None` if `--partial` leaves the record out.
    fn consul_entry(&mut self, record: &Record) -> io::Result<Option<String>> {
        let ExportArgs { prefix, partial, .. } = self.args;
        let Some(key) = ConsulKey::of(record, prefix) else {
            let cause = if record.key == *prefix { "has no name without the prefix" } else { "is not a raw value" };
            let fault = format!("the key {:?} {cause}", record.key);
            if !partial {
                let message = format!("{fault}. Give another prefix, or pass --partial to leave it out");
                return Err(io::Error::other(message));
            }
            print_stderr(&format!("{fault}, and was left out"));
            return Ok(None);
        };

        if let Some(refusal) = key.refusal() {
            // The key is still written, because the user can edit the file or raise Consul's limit.
            print_stderr(&format!("warning: {refusal}"));
            self.rejected += 1;
        }
        Ok(Some(self.consul.entry(key)))
    }

    fn write_end(&mut self) -> io::Result<()> {
        let end = match self.args.format {
            FileFormat::Annulus => mem::take(&mut self.backup).finish(),
            FileFormat::Consul => mem::take(&mut self.consul).finish(),
        };
        self.write(end.as_bytes())
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        if self.args.dry_run {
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
