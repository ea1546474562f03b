//! `annulus kv import`: checks a backup, and then writes it through a node in batches.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use annulus::http::types::Imported;
use annulus_core::kv::backup::{Encoder, Record};
use anyhow::{Context as _, Result, ensure};
use reqwest::Method;
use serde::de::IgnoredAny;

use super::backup_file::BackupRecords;
use super::import_report::Report;
use super::progress::Progress;
use super::raw;
use super::raw_file::RawFile;
use super::saved_file::SavedFile;
use crate::client::{Client, NodeError};
use crate::output::Format;
use crate::output::log::print_stderr;

/// Maximum number of keys in one request.
const KEYS_PER_REQUEST: usize = 128;

/// The interval at which the command checks that the node is alive, while it waits for a request.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The size at which a request takes no more keys. It then stays within the node's limit, even with the largest value.
const BYTES_PER_REQUEST: usize = 256 << 10;

#[derive(Debug, clap::Args)]
pub(crate) struct ImportArgs {
    /// The backup, or `-` to read it from standard input. It may be gzipped.
    file: PathBuf,
    /// Import only the keys that start with this prefix in the file.
    #[arg(long)]
    prefix: Option<String>,
    /// Also replace the keys that differ from the backup, counters included. Their later changes are lost.
    #[arg(long)]
    overwrite: bool,
    /// Also join the keys that differ with the backup, so that counters keep both their saved and their newer
    /// increments. Later writes and removals of entries stay in force.
    #[arg(long, conflicts_with_all = ["overwrite", "into"])]
    merge: bool,
    /// Exit with 0 even if keys were skipped because they differ from the backup.
    #[arg(long)]
    skip_differing: bool,
    /// Read the JSON of `consul kv export`, `etcdctl get -w json` or etcd's gateway, and store its keys as raw values
    /// under this prefix, which must be under annulus/kv/. Annulus's own rings, leases and records are refused and
    /// named.
    #[arg(long, value_name = "PREFIX", value_parser = raw::folder)]
    into: Option<String>,
    /// Report the changes without making them.
    #[arg(long)]
    dry_run: bool,
}

impl ImportArgs {
    pub(super) async fn run(self, client: &Client, output: Format) -> Result<()> {
        let untouched = || format!("nothing was imported from {}", self.file.display());
        let prefix = self.prefix.as_deref().unwrap_or_default();
        let mut source = self.open(prefix).with_context(untouched)?;
        let keys = source.count().with_context(untouched)?;
        if keys == 0 {
            ensure!(prefix.is_empty(), "the file has no key that starts with {prefix:?}");
            print_stderr("warning: the file has no keys. Check the prefix and the access rights of the export");
        }

        let mut report = self.send(client, &mut source, keys, true).await.with_context(untouched)?;
        let mut verdict = report.check(keys);
        if !self.dry_run && verdict.is_ok() {
            // Each report holds the names of all keys.
            drop(report);
            let sent = self.send(client, &mut source, keys, false).await;
            report = sent.context("the import was interrupted, and can be repeated")?;
            verdict = report.check(keys);
        }

        drop(source);
        let printed = output.print(&report, || report.text());
        verdict.and(printed)?;
        if self.skip_differing { Ok(()) } else { report.check_none_skipped() }
    }

    fn open(&self, prefix: &str) -> Result<Source> {
        let file = SavedFile::open(&self.file)?;
        match &self.into {
            Some(into) => RawFile::read(file, prefix, into).map(Source::Raw),
            None => Ok(Source::Backup { file, prefix: prefix.to_owned() }),
        }
    }

    async fn send(&self, client: &Client, source: &mut Source, keys: usize, dry_run: bool) -> Result<Report> {
        let Self { overwrite, merge, .. } = self;
        let raw = self.into.is_some();
        let path = format!("/api/v1/import?overwrite={overwrite}&dry_run={dry_run}&merge={merge}&raw={raw}");
        let mut progress = Progress::new(if dry_run { "checking" } else { "importing" }, Some(keys));
        let mut report = Report::new(dry_run, source.warnings());

        let mut records = source.records()?;
        while let Some(batch) = next_batch(&mut records)? {
            let response = tokio::select! {
                biased;
                response = client.request_untimed::<Imported>(Method::POST, &path, Some(batch)) => response?,
                error = until_unreachable(client) => return Err(error),
            };
            report.add_batch(&response);
            progress.advance(response.keys.len());
            if dry_run && progress.done() < keys {
                report.check_early(keys, progress.done())?;
            }
        }
        Ok(report)
    }
}

/// Waits until the node stops responding. A request has no timeout, because it takes long beside a store with a rate
/// limit, and the node fails one that does not advance.
async fn until_unreachable(client: &Client) -> anyhow::Error {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        match client.get::<IgnoredAny>("/api/v1/problems").await {
            Err(error) if !error.is::<NodeError>() => return error,
            _ => {}
        }
    }
}

type Records<'a> = Box<dyn Iterator<Item = Result<Record>> + 'a>;

/// The keys that were selected for the import.
enum Source {
    Backup { file: SavedFile, prefix: String },
    Raw(RawFile),
}

impl Source {
    fn records(&mut self) -> Result<Records<'_>> {
        match self {
            Self::Backup { file, prefix } => Ok(Box::new(BackupRecords::new(file, prefix)?)),
            Self::Raw(file) => Ok(Box::new(file.records())),
        }
    }

    /// Counts the keys, which also verifies a backup's checksum.
    fn count(&mut self) -> Result<usize> {
        if let Self::Raw(file) = self {
            return Ok(file.count());
        }
        let mut progress = Progress::new("reading", None);
        for record in self.records()? {
            record?;
            progress.advance(1);
        }
        Ok(progress.done())
    }

    fn warnings(&self) -> BTreeMap<String, String> {
        match self {
            Self::Backup { .. } => BTreeMap::new(),
            Self::Raw(file) => file.warnings(),
        }
    }
}

/// Encodes the next records as a backup of their own. Returns `None` if none is left.
fn next_batch(records: &mut Records<'_>) -> Result<Option<String>> {
    let mut encoder = Encoder::default();
    let mut lines = String::new();
    for record in records.take(KEYS_PER_REQUEST) {
        lines += &encoder.record(record?);
        if lines.len() >= BYTES_PER_REQUEST {
            break;
        }
    }
    Ok((!lines.is_empty()).then(|| lines + &encoder.finish()))
}
