//! `annulus kv delete`: deletes one key, or the application's values under a prefix.

use annulus::JSON_PREFIX;
use annulus::http::types::{Deleted, StoreKeys};
use annulus_core::plural::count;
use anyhow::{Context as _, Result, ensure};
use futures_util::{StreamExt as _, stream};
use reqwest::Method;
use serde::Serialize;

use super::progress::Progress;
use super::{Disks, explain_unknown_recursion, on_disks, path, prefix_path};
use crate::client::{ApiResponse, Client};
use crate::output::{Format, key_name};

/// Maximum number of requests in flight.
const CONCURRENT_DELETES: usize = 16;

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
        output.print(&response, || format!("{} is now absent{}", key_name(&self.key), on_disks(&response)))
    }

    async fn delete(&self, client: &Client, key: &str) -> Result<ApiResponse<Deleted>> {
        let parameters = [self.disks.parameter(), self.recurse.then(|| ONLY_VALUES.to_owned())];
        let query: Vec<String> = parameters.into_iter().flatten().collect();
        client.request(Method::DELETE, &format!("{}?{}", path(key)?, query.join("&")), None).await
    }

    async fn delete_prefix(&self, client: &Client, output: Format) -> Result<()> {
        // An unset variable in a script must not delete all values.
        ensure!(!self.key.is_empty(), "the prefix is empty; give one such as {JSON_PREFIX}");
        let report = self.select(client).await?;
        if !self.dry_run {
            let unconfirmed = self.deleted_earlier(client).await?;
            self.delete_all(client, &[&report.deleted[..], &unconfirmed].concat()).await?;
        }

        let printed = output.print(&report, || report.text());
        ensure!(
            !report.deleted.is_empty() || report.kept.is_empty(),
            "nothing was deleted, because no key under {:?} is a value of this node's application",
            self.key
        );
        printed
    }

    async fn select(&self, client: &Client) -> Result<Report> {
        let path = prefix_path(&self.key);
        let all = client.get::<StoreKeys>(&path).await?;
        let values = client.get::<StoreKeys>(&format!("{path}&{ONLY_VALUES}")).await;
        let deleted = values.map_err(explain_unknown_recursion)?.keys.clone();
        let kept = all.keys.iter().filter(|key| deleted.binary_search(key).is_err()).cloned().collect();
        Ok(Report { dry_run: self.dry_run, deleted, kept })
    }

    /// Returns the deleted keys that `--disks` must also wait for. An attempt that failed may have left their deletes
    /// in memory only.
    async fn deleted_earlier(&self, client: &Client) -> Result<Vec<String>> {
        if self.disks.parameter().is_none() {
            return Ok(Vec::new());
        }
        let path = format!("{}&{ONLY_VALUES}&deleted=true", prefix_path(&self.key));
        Ok(client.get::<StoreKeys>(&path).await?.keys.clone())
    }

    async fn delete_all(&self, client: &Client, keys: &[String]) -> Result<()> {
        let mut progress = Progress::new("deleting", Some(keys.len()));
        let mut responses = stream::iter(keys).map(|key| self.delete(client, key)).buffered(CONCURRENT_DELETES);
        for key in keys {
            let response = responses.next().await.transpose().map_err(explain_unknown_recursion);
            response.with_context(|| {
                let total = count(keys.len(), "key");
                format!(
                    "the delete stopped at {key:?}, with {} of {total} complete, and can be repeated",
                    progress.done()
                )
            })?;
            progress.advance(1);
        }
        Ok(())
    }
}

/// The outcome of a recursive delete.
#[derive(Serialize)]
struct Report {
    dry_run: bool,
    deleted: Vec<String>,
    /// The other keys under the prefix.
    kept: Vec<String>,
}

impl Report {
    fn text(&self) -> String {
        let tense = if self.dry_run { "would be " } else { "" };
        let mut text = String::new();
        if self.dry_run {
            text.extend(self.deleted.iter().map(|key| key_name(key) + ": would be deleted\n"));
        }
        for key in &self.kept {
            text += &format!("{}: {tense}kept, because it is not a value of this node's application\n", key_name(key));
        }
        text + &format!("{} {tense}deleted, {} kept", count(self.deleted.len(), "key"), self.kept.len())
    }
}
