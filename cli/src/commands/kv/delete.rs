//! `annulus kv delete`: deletes one key, or the application's values under a prefix.

use std::collections::BTreeMap;

use annulus::JSON_PREFIX;
use annulus::http::types::{Deleted, StoreKeys};
use annulus_core::escape::quoted;
use annulus_core::kv::pair::check_key;
use annulus_core::plural::count;
use anyhow::{Result, ensure};
use futures_util::future::join_all;
use reqwest::{Method, StatusCode};
use serde::Serialize;

use super::progress::Progress;
use super::{Disks, on_disks, path, prefix_path};
use crate::client::retries::with_backoff;
use crate::client::{ApiResponse, Client, NodeError};
use crate::output::{Format, escape, key_name};

/// Maximum number of requests in flight.
const CONCURRENT_DELETES: usize = 16;

/// The retries of a request while the store is overloaded or down. Their pauses add up to 7.5 seconds.
const RETRIES: u32 = 4;

/// Limits a request to the application's values. A node that cannot apply this limit rejects the request.
const ONLY_VALUES: &str = "application=true";

#[derive(Debug, clap::Args)]
pub(crate) struct DeleteArgs {
    /// The key, or with --recurse the prefix.
    key: String,
    /// Delete every value whose key starts with KEY, so end a folder's name with a slash. Rings and Annulus's own
    /// records are kept and named.
    #[arg(long)]
    recurse: bool,
    /// List the keys that --recurse would delete, without deleting them.
    #[arg(long, requires = "recurse")]
    dry_run: bool,
    #[command(flatten)]
    disks: Disks,
}

impl DeleteArgs {
    pub(super) async fn run(self, client: &Client, output: Format) -> Result<()> {
        if self.recurse {
            return self.delete_prefix(client, output).await;
        }
        let response = self.delete(client, &self.key).await?;
        output.print(&response, || format!("{} is now absent{}", key_name(&self.key), on_disks(&response.on_disks)))
    }

    async fn delete(&self, client: &Client, key: &str) -> Result<ApiResponse<Deleted>> {
        let parameters = [self.disks.parameter(), self.recurse.then(|| ONLY_VALUES.to_owned())];
        let query: Vec<String> = parameters.into_iter().flatten().collect();
        client.request(Method::DELETE, &format!("{}?{}", path(key)?, query.join("&")), None).await
    }

    async fn delete_prefix(&self, client: &Client, output: Format) -> Result<()> {
        // An unset variable in a script must not delete all values.
        ensure!(!self.key.is_empty(), "the prefix is empty; give one such as {JSON_PREFIX}");
        let mut report = self.select(client).await?;
        if !self.dry_run {
            let unconfirmed = self.deleted_earlier(client).await?;
            let failed = self.delete_all(client, &[&report.deleted[..], &unconfirmed].concat()).await?;
            report.deleted.retain(|key| !failed.contains_key(key));
            report.failed = failed;
        }

        let printed = output.print(&report, || report.text());
        report.check(&self.key).and(printed)
    }

    async fn select(&self, client: &Client) -> Result<Report> {
        let path = prefix_path(&self.key);
        let all = list(client, &path).await?;
        let values = list(client, &format!("{path}&{ONLY_VALUES}&hidden=true")).await?;

        let deleted = values.keys.clone();
        let kept = all.keys.iter().filter(|key| deleted.binary_search(key).is_err()).cloned().collect();
        Ok(Report { dry_run: self.dry_run, deleted, kept, failed: BTreeMap::new(), hidden: values.hidden.clone() })
    }

    /// Returns the deleted keys that `--disks` must also wait for. An attempt that failed may have left their deletes
    /// in memory only.
    async fn deleted_earlier(&self, client: &Client) -> Result<Vec<String>> {
        if self.disks.parameter().is_none() {
            return Ok(Vec::new());
        }
        let path = format!("{}&{ONLY_VALUES}&deleted=true", prefix_path(&self.key));
        Ok(list(client, &path).await?.keys.clone())
    }

    /// Returns the keys that cannot be deleted, with the causes. Stops at an error that would fail other keys too.
    async fn delete_all(&self, client: &Client, keys: &[String]) -> Result<BTreeMap<String, String>> {
        let mut progress = Progress::new("deleting", Some(keys.len()));
        let mut failed = BTreeMap::new();
        for batch in keys.chunks(CONCURRENT_DELETES) {
            let responses = join_all(batch.iter().map(|key| self.delete(client, key))).await;
            for (key, response) in batch.iter().zip(responses) {
                match self.repeat_if_rejected(client, key, response).await {
                    Ok(_) => {}
                    Err(error) if concerns_only(key, &error) => _ = failed.insert(key.clone(), format!("{error:#}")),
                    Err(error) => {
                        let done = progress.done() - failed.len();
                        let total = count(keys.len(), "key");
                        return Err(error.context(format!(
                            "the delete stopped at {}, with {done} of {total} complete, and can be repeated",
                            quoted(key)
                        )));
                    }
                }
                progress.advance(1);
            }
        }
        Ok(failed)
    }

    /// Repeats a delete that an overloaded store has rejected. Call this for one key at a time: during a migration, a
    /// delete needs several requests in a row, and concurrent retries could each get only their first.
    async fn repeat_if_rejected(
        &self,
        client: &Client,
        key: &str,
        response: Result<ApiResponse<Deleted>>,
    ) -> Result<ApiResponse<Deleted>> {
        let is_rejected =
            response.as_ref().is_err_and(|error| NodeError::has_status(error, StatusCode::SERVICE_UNAVAILABLE));
        // With `--disks`, status 503 means that the wait for the disks has already timed out.
        if !is_rejected || self.disks.parameter().is_some() {
            return response;
        }
        with_backoff(RETRIES, || self.delete(client, key)).await
    }
}

async fn list(client: &Client, path: &str) -> Result<ApiResponse<StoreKeys>> {
    with_backoff(RETRIES, || client.get(path)).await
}

/// Returns `true` if the cause of `error` is the name of `key`, its content, or an access rule for it.
fn concerns_only(key: &str, error: &anyhow::Error) -> bool {
    if check_key(key).is_err() || path(key).is_err() {
        return true;
    }
    error.downcast_ref::<NodeError>().is_some_and(|error| match error.status {
        // A store's refusal, and not that of an observer or of a node that accepts no changes.
        StatusCode::FORBIDDEN => error.message.contains(" of key "),
        status => status == StatusCode::UNPROCESSABLE_ENTITY,
    })
}

/// The outcome of a recursive delete.
#[derive(Serialize)]
struct Report {
    dry_run: bool,
    deleted: Vec<String>,
    /// The keys under the prefix that are not the application's values.
    kept: Vec<String>,
    /// The values that could not be deleted, with the causes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    failed: BTreeMap<String, String>,
    /// The prefixes under which the store's access rules may hide further keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    hidden: Vec<String>,
}

impl Report {
    /// Fails if values may be left under `prefix`, or if it has only other keys.
    fn check(&self, prefix: &str) -> Result<()> {
        let mut causes = Vec::new();
        if !self.failed.is_empty() {
            causes.push(format!("{} failed; remove those with the store's own tools", count(self.failed.len(), "key")));
        }
        for hidden in &self.hidden {
            causes.push(format!(
                "the store's ACLs may hide keys under {hidden:?} from this node; add the missing rule to its token"
            ));
        }
        let verb = if self.dry_run { "would be" } else { "is" };
        ensure!(causes.is_empty(), "the delete {verb} incomplete, because {}", causes.join(", and "));
        ensure!(
            !self.deleted.is_empty() || self.kept.is_empty(),
            "nothing was deleted, because no key under {prefix:?} is a value of this node's application"
        );
        Ok(())
    }

    fn text(&self) -> String {
        let tense = if self.dry_run { "would be " } else { "" };
        let mut text = String::new();
        if self.dry_run {
            text.extend(self.deleted.iter().map(|key| key_name(key) + ": would be deleted\n"));
        }
        for key in &self.kept {
            text += &format!("{}: {tense}kept, because it is not a value of this node's application\n", key_name(key));
        }
        for (key, cause) in &self.failed {
            text += &format!("{}: FAILED: {}\n", key_name(key), escape(cause));
        }
        text + &format!("{} {tense}deleted, {} kept", count(self.deleted.len(), "key"), self.kept.len())
    }
}
