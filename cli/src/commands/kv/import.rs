//! `annulus kv import`: checks a backup, and then writes it through a node in batches.

use std::collections::BTreeMap;
use std::path::PathBuf;

use annulus::http::types::{ImportOutcome, Imported, ImportedKey};
use annulus_core::kv::backup::{Encoder, Record};
use annulus_core::plural::count;
use anyhow::{Context as _, Result, ensure};
use reqwest::Method;
use serde::Serialize;

use super::backup_file::BackupFile;
use super::explain_missing_route;
use super::progress::Progress;
use crate::client::Client;
use crate::output::{Format, escape};

/// Maximum number of keys in one request, which a slow store must write within the client's timeout.
const KEYS_PER_REQUEST: usize = 128;

#[derive(Debug, clap::Args)]
pub(crate) struct ImportArgs {
    /// The backup, or `-` to read it from standard input.
    file: PathBuf,
    /// Import only the keys that start with this prefix.
    #[arg(long)]
    prefix: Option<String>,
    /// Also replace the keys that differ from the backup, counters included. Their later changes are lost.
    #[arg(long)]
    overwrite: bool,
    /// Report the changes without making them.
    #[arg(long)]
    dry_run: bool,
}

impl ImportArgs {
    pub(super) async fn run(self, client: &Client, output: Format) -> Result<()> {
        let untouched = || format!("nothing was imported from {}", self.file.display());
        let prefix = self.prefix.as_deref().unwrap_or_default();
        let mut backup = BackupFile::open(&self.file, prefix).with_context(untouched)?;
        ensure!(backup.keys > 0 || prefix.is_empty(), "the backup has no key that starts with {prefix:?}");

        let mut report = self.send(client, &mut backup, true).await.with_context(untouched)?;
        if !self.dry_run && report.failed.is_empty() {
            let sent = self.send(client, &mut backup, false).await;
            report = sent.context("the import was interrupted, and can be repeated")?;
        }

        let printed = output.print(&report, || report.text());
        let effect = if report.dry_run { "nothing was imported" } else { "the import is incomplete" };
        ensure!(report.failed.is_empty(), "{effect}, because {} failed", count(report.failed.len(), "key"));
        printed
    }

    async fn send(&self, client: &Client, backup: &mut BackupFile, dry_run: bool) -> Result<Report> {
        let path = format!("/api/v1/import?overwrite={}&dry_run={dry_run}", self.overwrite);
        let mut progress = Progress::new(if dry_run { "checking" } else { "importing" }, Some(backup.keys));
        let mut report = Report { dry_run, ..Report::default() };

        let mut reader = backup.read()?;
        while let Some(records) = reader.next_records()? {
            for batch in records.chunks(KEYS_PER_REQUEST) {
                let response = client.request::<Imported>(Method::POST, &path, Some(encode(batch))).await;
                response.map_err(explain_missing_route)?.keys.iter().for_each(|key| report.add(key.clone()));
                progress.advance(batch.len());
            }
        }
        Ok(report)
    }
}

/// Encodes a batch as a backup of its own.
fn encode(batch: &[Record]) -> String {
    let mut encoder = Encoder::default();
    let lines: String = batch.iter().map(|record| encoder.record(record.clone())).collect();
    lines + &encoder.finish()
}

/// The outcome of one pass over the backup.
#[derive(Default, Serialize)]
struct Report {
    /// Whether the pass only checked the keys.
    dry_run: bool,
    added: Vec<String>,
    unchanged: u64,
    replaced: Vec<String>,
    skipped: Vec<String>,
    failed: BTreeMap<String, String>,
    warnings: BTreeMap<String, String>,
}

impl Report {
    fn add(&mut self, ImportedKey { key, outcome, mut message, .. }: ImportedKey) {
        match outcome {
            ImportOutcome::Added => self.added.push(key.clone()),
            ImportOutcome::Unchanged => self.unchanged += 1,
            ImportOutcome::Replaced => self.replaced.push(key.clone()),
            ImportOutcome::Skipped => self.skipped.push(key.clone()),
            _ => _ = self.failed.insert(key.clone(), message.take().unwrap_or_default()),
        }
        self.warnings.extend(message.map(|message| (key, message)));
    }

    fn text(&self) -> String {
        let tense = if self.dry_run { "would be " } else { "" };
        let mut lines = Vec::new();
        if self.dry_run {
            lines.extend(self.added.iter().map(|key| format!("{key}: would be added")));
        }
        lines.extend(self.replaced.iter().map(|key| format!("{key}: {tense}replaced")));
        lines.extend(
            self.skipped.iter().map(|key| format!("{key}: {tense}skipped, because it differs from the backup")),
        );
        lines.extend(self.warnings.iter().map(|(key, warning)| format!("{key}: WARNING: {warning}")));
        lines.extend(self.failed.iter().map(|(key, cause)| format!("{key}: FAILED: {cause}")));

        lines.push(format!(
            "{} {tense}added, {} replaced, {} unchanged, {} skipped",
            count(self.added.len(), "key"),
            self.replaced.len(),
            self.unchanged,
            self.skipped.len()
        ));
        if !self.skipped.is_empty() {
            lines.push("To replace the skipped keys, pass --overwrite.".to_owned());
        }
        lines.iter().map(|line| escape(line) + "\n").collect()
    }
}
