//! Sums up a node's responses to the batches of an import.

use std::collections::BTreeMap;

use annulus::http::types::{ImportCapacity, ImportOutcome, Imported, ImportedKey};
use annulus_core::plural::count;
use anyhow::{Result, ensure};
use serde::Serialize;

use crate::output::escape;
use crate::output::log::print_stderr;

/// The outcome of one pass over the backup.
#[derive(Default, Serialize)]
pub(super) struct Report {
    /// Whether the pass only checked the keys.
    dry_run: bool,
    added: Vec<String>,
    unchanged: u64,
    replaced: Vec<String>,
    merged: Vec<String>,
    skipped: Vec<String>,
    refused: BTreeMap<String, String>,
    failed: BTreeMap<String, String>,
    warnings: BTreeMap<String, String>,
    /// The needs of all batches, and the free capacity at the last one. `None` if a response lacked these figures.
    #[serde(skip)]
    capacity: Option<ImportCapacity>,
}

impl Report {
    pub(super) fn new(dry_run: bool, warnings: BTreeMap<String, String>) -> Self {
        Self { dry_run, warnings, capacity: Some(ImportCapacity::default()), ..Self::default() }
    }

    pub(super) fn add_batch(&mut self, batch: &Imported) {
        batch.keys.iter().for_each(|key| self.add(key.clone()));
        self.capacity = self.capacity.zip(batch.capacity).map(|(earlier, mut total)| {
            total.needed_keys = total.needed_keys.saturating_add(earlier.needed_keys);
            total.needed_bytes = total.needed_bytes.saturating_add(earlier.needed_bytes);
            total
        });
    }

    /// Fails if a key failed, if all `keys` were refused, or if a dry run found that they do not fit.
    pub(super) fn check(&self, keys: usize) -> Result<()> {
        let effect = if self.dry_run { "nothing was imported" } else { "the import is incomplete" };
        ensure!(self.failed.is_empty(), "{effect}, because {} failed", count(self.failed.len(), "key"));
        ensure!(keys == 0 || self.refused.len() < keys, "{effect}, because all keys are Annulus's own data");
        if self.dry_run { self.check_capacity() } else { Ok(()) }
    }

    fn check_capacity(&self) -> Result<()> {
        let Some(capacity) = self.capacity else {
            print_stderr(
                "warning: it is unknown whether the keys fit memberlist.max_keys and memberlist.max_bytes, because \
                 the node is older than release 0.1.4",
            );
            return Ok(());
        };
        let shortages = [
            shortage("key", capacity.needed_keys, capacity.free_keys),
            shortage("byte", capacity.needed_bytes.try_into().unwrap_or(0), capacity.free_bytes),
        ];
        let shortages: Vec<String> = shortages.into_iter().flatten().collect();
        ensure!(
            shortages.is_empty(),
            "nothing was imported, because {}. Raise the limit on all nodes, or select fewer keys with --prefix",
            shortages.join(", and ")
        );
        Ok(())
    }

    fn add(&mut self, ImportedKey { key, outcome, mut message, .. }: ImportedKey) {
        match outcome {
            ImportOutcome::Added => self.added.push(key.clone()),
            ImportOutcome::Unchanged => self.unchanged += 1,
            ImportOutcome::Replaced => self.replaced.push(key.clone()),
            ImportOutcome::Skipped => self.skipped.push(key.clone()),
            ImportOutcome::Merged => self.merged.push(key.clone()),
            ImportOutcome::Refused => _ = self.refused.insert(key.clone(), message.take().unwrap_or_default()),
            _ => _ = self.failed.insert(key.clone(), message.take().unwrap_or_default()),
        }
        self.warnings.extend(message.map(|message| (key, message)));
    }

    pub(super) fn text(&self) -> String {
        let tense = if self.dry_run { "would be " } else { "" };
        let mut lines = Vec::new();
        if self.dry_run {
            lines.extend(self.added.iter().map(|key| format!("{key}: would be added")));
        }
        lines.extend(self.replaced.iter().map(|key| format!("{key}: {tense}replaced")));
        lines.extend(self.merged.iter().map(|key| format!("{key}: {tense}merged")));
        lines.extend(self.refused.iter().map(|(key, cause)| format!("{key}: {tense}refused, because {cause}")));
        lines.extend(
            self.skipped.iter().map(|key| format!("{key}: {tense}skipped, because it differs from the backup")),
        );
        lines.extend(self.warnings.iter().map(|(key, warning)| format!("{key}: WARNING: {warning}")));
        lines.extend(self.failed.iter().map(|(key, cause)| format!("{key}: FAILED: {cause}")));

        let mut summary = format!(
            "{} {tense}added, {} replaced, {} unchanged, {} skipped",
            count(self.added.len(), "key"),
            self.replaced.len(),
            self.unchanged,
            self.skipped.len()
        );
        if !self.merged.is_empty() {
            summary += &format!(", {} merged", self.merged.len());
        }
        if !self.refused.is_empty() {
            summary += &format!(", {} refused", self.refused.len());
        }
        lines.push(summary);
        if !self.skipped.is_empty() {
            lines.push("To replace the skipped keys, pass --overwrite.".to_owned());
        }
        lines.iter().map(|line| escape(line) + "\n").collect()
    }
}

/// Describes the lack of keys or bytes, if there is one.
fn shortage(unit: &str, needed: u64, free: Option<u64>) -> Option<String> {
    let free = free.filter(|free| *free < needed)?;
    Some(format!("the import adds {} where memberlist.max_{unit}s leaves room for {free}", count(needed, unit)))
}
