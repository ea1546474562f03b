//! Sums up a node's responses to the batches of an import.

use std::collections::BTreeMap;

use annulus::http::types::{ImportCapacity, ImportOutcome, Imported, ImportedKey};
use annulus_core::plural::count;
use anyhow::{Result, ensure};
use serde::Serialize;

use crate::output::log::print_stderr;
use crate::output::{escape, key_name};

const MAKE_ROOM: &str = "Raise the limit on all nodes, or select fewer keys with --prefix";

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

    pub(super) fn check_none_skipped(&self) -> Result<()> {
        let tense = if self.dry_run { "would be" } else { "is" };
        ensure!(
            self.skipped.is_empty(),
            "the import {tense} incomplete, because it skips {}. Pass --merge to join the keys that differ with \
             the backup, --overwrite to replace them, or --skip-differing to keep them",
            count(self.skipped.len(), "key")
        );
        Ok(())
    }

    /// Fails during a dry run if the first `checked` keys already show that all `keys` do not fit.
    pub(super) fn check_early(&self, keys: usize, checked: usize) -> Result<()> {
        let Some(ImportCapacity { needed_keys, free_keys: Some(free), max_keys, .. }) = self.capacity else {
            return Ok(());
        };
        // Refused keys and empty maps need no room, so the size of the file decides only if it is far too large.
        let is_far_too_large = max_keys.is_some_and(|max| (keys - checked) as u64 / 2 > max);
        ensure!(
            needed_keys <= free && !is_far_too_large,
            "it has {}, and memberlist.max_keys leaves room for {free} new ones. {MAKE_ROOM}",
            count(keys, "key")
        );
        Ok(())
    }

    fn check_capacity(&self) -> Result<()> {
        let Some(capacity) = self.capacity else {
            print_stderr(
                "warning: it is unknown whether the keys fit memberlist.max_keys and memberlist.max_bytes, because \
                 the node did not report its capacity",
            );
            return Ok(());
        };
        let shortages = [
            shortage("key", capacity.needed_keys, capacity.free_keys),
            shortage("byte", capacity.needed_bytes.try_into().unwrap_or(0), capacity.free_bytes),
        ];
        let shortages: Vec<String> = shortages.into_iter().flatten().collect();
        ensure!(shortages.is_empty(), "nothing was imported, because {}. {MAKE_ROOM}", shortages.join(", and "));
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
        let mut text = String::new();
        let mut line = |key: &str, remark: &str| text.extend([&*key_name(key), ": ", escape(remark).as_str(), "\n"]);
        if self.dry_run {
            self.added.iter().for_each(|key| line(key, "would be added"));
        }
        self.replaced.iter().for_each(|key| line(key, &format!("{tense}replaced")));
        self.merged.iter().for_each(|key| line(key, &format!("{tense}merged")));
        self.refused.iter().for_each(|(key, cause)| line(key, &format!("{tense}refused, because {cause}")));
        self.skipped.iter().for_each(|key| line(key, &format!("{tense}skipped, because it differs from the backup")));
        self.warnings.iter().for_each(|(key, warning)| line(key, &format!("WARNING: {warning}")));
        self.failed.iter().for_each(|(key, cause)| line(key, &format!("FAILED: {cause}")));

        text += &format!(
            "{} {tense}added, {} replaced, {} unchanged, {} skipped",
            count(self.added.len(), "key"),
            self.replaced.len(),
            self.unchanged,
            self.skipped.len()
        );
        if !self.merged.is_empty() {
            text += &format!(", {} merged", self.merged.len());
        }
        if !self.refused.is_empty() {
            text += &format!(", {} refused", self.refused.len());
        }
        text
    }
}

/// Describes the lack of keys or bytes, if there is one.
fn shortage(unit: &str, needed: u64, free: Option<u64>) -> Option<String> {
    let free = free.filter(|free| *free < needed)?;
    Some(format!("the import adds {} where memberlist.max_{unit}s leaves room for {free}", count(needed, unit)))
}
