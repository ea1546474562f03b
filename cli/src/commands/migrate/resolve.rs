//! `annulus migrate resolve`: lists the keys that differ between the stores, and keeps one version or discards both.

mod differences;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use annulus::config::StoreName;
use annulus::migration::Resolution;
use annulus_core::cold::CollectMap as _;
use annulus_core::plural::count;
use anyhow::ensure;
use clap::builder::NonEmptyStringValueParser;
use futures_util::{StreamExt as _, stream};
use reqwest::Method;
use serde::Serialize;
use serde_json::json;

use self::differences::Differences;
use super::confirm::{confirm, is_interactive};
use super::progress::{STALL_LIMIT, stall_error};
use crate::client::retries::with_backoff;
use crate::client::{ApiResponse, Client, NodeArgs};
use crate::output::log::print_stderr;
use crate::output::{Format, escape, key_name, print_text};

const PATH: &str = "/api/v1/migration/resolve";

/// The node observes each key for half a second, so this many keys use all of its default request rate.
const CONCURRENT_KEYS: usize = 16;

/// The retries of a key when a store becomes unavailable after the comparison. The backoff doubles each time.
const RETRIES: u32 = 6;

#[derive(Debug, clap::Args)]
pub(crate) struct ResolveArgs {
    /// The full keys, as this command or `annulus migrate parity` lists them.
    #[arg(value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    keys: Vec<String>,
    /// Make the other store match this one. A key that this store lacks is deleted.
    #[arg(long, value_name = "STORE", conflicts_with = "discard")]
    keep: Option<StoreName>,
    /// Delete the keys from both stores, including the entries on which the stores agree.
    #[arg(long)]
    discard: bool,
    /// Show the entries that would be written and removed, without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
}

impl ResolveArgs {
    pub(crate) async fn run(self, target: &NodeArgs, output: Format) -> anyhow::Result<ExitCode> {
        let (client, all) = target.client_and_all()?;
        let named = BTreeSet::from_iter(self.keys);
        ensure!(!all || named.is_empty(), "give either keys or --all, not both");
        if self.keep.is_none() && !self.discard {
            return list(&client, &named, output).await;
        }
        ensure!(all || !named.is_empty(), "name the keys to resolve, or use --all for every key that differs");
        let selection =
            if all { Selection::All(Differences::read(&client, &named).await?) } else { Selection::Named(named) };
        let resolver = |dry_run| Resolver {
            client: &client,
            keep: self.keep,
            output,
            confirmed: None,
            report: Report::new(dry_run),
        };
        let mut confirmed = None;
        if !self.dry_run && !self.yes && is_interactive() {
            confirmed = Some(Resolver { output: Format::Json, ..resolver(true) }.confirm(&selection).await?);
        }
        let mut resolver = Resolver { confirmed, ..resolver(self.dry_run) };
        let ended = resolver.resolve(&selection).await;
        // Print the report even after an error, because earlier keys have been changed.
        let report = resolver.report;
        output.print(&report, || report.summary())?;
        ended?;
        report.check().map(|()| ExitCode::SUCCESS)
    }
}

async fn list(client: &Client, named: &BTreeSet<String>, output: Format) -> anyhow::Result<ExitCode> {
    let found = Differences::read(client, named).await?;
    output.print(&found, || match found.total() {
        0 => "nothing to resolve; `annulus migrate parity` also covers rings and keys without a codec".to_owned(),
        _ => found.text() + "To see the entries, give keys or --all, then --keep STORE or --discard, and --dry-run.",
    })?;
    Ok(if found.total() == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

enum Selection {
    Named(BTreeSet<String>),
    All(Differences),
}

/// One pass over the selected keys.
struct Resolver<'a> {
    client: &'a Client,
    /// `None` discards the keys.
    keep: Option<StoreName>,
    /// Text is printed key by key, so that an interrupted command has shown its changes.
    output: Format,
    /// The plan that the operator has confirmed. No other change is made.
    confirmed: Option<Digests>,
    report: Report,
}

/// The digest of the planned changes to each key.
type Digests = BTreeMap<String, String>;

impl Resolver<'_> {
    /// Shows the result of this dry run on standard error, and asks whether to apply it.
    async fn confirm(mut self, selection: &Selection) -> anyhow::Result<Digests> {
        self.resolve(selection).await?;
        let plan: String = self.report.resolved.iter().map(|resolution| describe(resolution, true)).collect();
        (plan + &self.report.summary()).lines().for_each(print_stderr);
        confirm("the resolution", "Removed and replaced entries cannot be recovered.", std::io::stdin().lock())?;
        Ok(self.report.resolved.iter().map(|one| (one.key.clone(), one.digest.clone())).collect_map())
    }

    async fn resolve(&mut self, selection: &Selection) -> anyhow::Result<()> {
        match selection {
            Selection::Named(keys) => self.each(keys, 0).await,
            Selection::All(found) if self.report.dry_run => {
                self.report.not_planned = found.total() - found.readable().count();
                self.each(&found.readable().cloned().collect(), RETRIES).await
            }
            Selection::All(found) => self.all(found.clone()).await,
        }
    }

    /// Resolves the readable keys of one comparison.
    async fn all(&mut self, mut found: Differences) -> anyhow::Result<()> {
        let keys: BTreeSet<String> = found.readable().cloned().collect();
        self.each(&keys, RETRIES).await?;
        keys.iter().filter(|key| !self.report.failed.contains_key(*key)).for_each(|key| found.remove(key));
        self.report.remaining = Some(found);
        Ok(())
    }

    async fn each(&mut self, keys: &BTreeSet<String>, retries: u32) -> anyhow::Result<()> {
        let Self { client, keep, .. } = *self;
        let dry_run = self.report.dry_run;
        let confirmed = self.confirmed.as_ref();
        let is_stopping = Cell::new(false);
        let requests = keys.iter().take_while(|_| !is_stopping.get()).map(|key| async move {
            let mut body = json!({ "key": key, "keep": keep, "discard": keep.is_none(), "dry_run": dry_run });
            match confirmed.map(|digests| digests.get(key)) {
                Some(None) => return (key, Err(anyhow::anyhow!("no plan was shown for {}", escape(key)))),
                Some(Some(digest)) => body["if_digest"] = digest.as_str().into(),
                None => {}
            }
            (key, send(client, body.to_string(), retries).await)
        });
        let mut responses = stream::iter(requests).buffered(CONCURRENT_KEYS);

        let mut outcome = Ok(());
        let mut last_error = None;
        while let Some((key, response)) = responses.next().await {
            match response {
                Ok(resolution) => {
                    if self.output == Format::Text {
                        print_text(&describe(&resolution, dry_run))?;
                    }
                    self.report.resolved.push(resolution);
                    last_error = None;
                }
                Err(error) => {
                    let error = format!("{error:#}");
                    self.report.failed.insert(key.clone(), error.clone());
                    // The same error for two keys, such as a missing token or an outage, would recur for all others.
                    // Requests in flight may still change their keys, so their results are collected.
                    if last_error.as_ref() == Some(&error) && !is_stopping.replace(true) {
                        outcome = Err(anyhow::anyhow!("stopped at {}: {error}", escape(key)));
                    }
                    last_error = Some(error);
                }
            }
        }
        outcome
    }
}

/// Resolves one key.
async fn send(client: &Client, body: String, retries: u32) -> anyhow::Result<ApiResponse<Resolution>> {
    let attempt = || async {
        let request = client.request_untimed(Method::POST, PATH, Some(body.clone()));
        tokio::time::timeout(STALL_LIMIT, request).await.map_err(|_| stall_error(client))?
    };
    with_backoff(retries, attempt).await
}

/// The command's result.
#[derive(Serialize)]
struct Report {
    dry_run: bool,
    resolved: Vec<ApiResponse<Resolution>>,
    /// The error of each key that could not be resolved.
    failed: BTreeMap<String, String>,
    /// The number of differing keys that a dry run of `--all` leaves out.
    not_planned: usize,
    /// The differing keys that `--all` did not resolve.
    remaining: Option<Differences>,
}

impl Report {
    const fn new(dry_run: bool) -> Self {
        Self { dry_run, resolved: Vec::new(), failed: BTreeMap::new(), not_planned: 0, remaining: None }
    }

    fn summary(&self) -> String {
        let mut text: String =
            self.failed.iter().map(|(key, error)| format!("{}: FAILED: {error}\n", key_name(key))).collect();
        let changed = count(self.resolved.iter().filter(|resolution| !resolution.changes.is_empty()).count(), "key");
        text +=
            &if self.dry_run { format!("dry run: would change {changed}\n") } else { format!("changed {changed}\n") };
        if self.not_planned > 0 {
            text += &format!("NOT SHOWN: {} that the node cannot read.\n", count(self.not_planned, "more key"));
        }
        if let Some(remaining) = self.remaining.as_ref().filter(|remaining| remaining.total() > 0) {
            text += &format!("STILL DIFFERENT:\n{}", remaining.text());
        }
        text
    }

    /// Fails unless every selected key was resolved.
    fn check(&self) -> anyhow::Result<()> {
        if let Some((key, error)) = self.failed.first_key_value() {
            anyhow::bail!("cannot resolve {}; {}: {error}", count(self.failed.len(), "key"), escape(key));
        }
        let remaining = self.remaining.as_ref().map_or(0, Differences::total);
        ensure!(
            remaining == 0,
            "the stores still differ in {}; see `annulus migrate resolve`",
            count(remaining, "key")
        );
        Ok(())
    }
}

/// Formats a key, followed by one line for each kind of change in each store.
fn describe(resolution: &Resolution, dry_run: bool) -> String {
    let [write, remove, delete] =
        if dry_run { ["would write", "would remove", "would delete"] } else { ["wrote", "removed", "deleted"] };
    let mut text = format!("{}\n", key_name(&resolution.key));
    for change in &resolution.changes {
        for (verb, entries) in [(write, &change.written), (remove, &change.removed)] {
            if !entries.is_empty() {
                let names: Vec<_> = entries.iter().map(|name| format!("{name:?}")).collect();
                text += &format!("  {}: {verb} {}\n", change.store, names.join(", "));
            }
        }
        if change.deletes_key {
            text += &format!("  {}: {delete} the key\n", change.store);
        }
    }
    if resolution.changes.is_empty() {
        text += "  nothing to change\n";
    }
    text
}
