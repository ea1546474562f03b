//! Reads the file `log` in which this example kept its lines up to Annulus 0.1.6. A new service does not need this.

use std::io::ErrorKind;
use std::path::Path;

use annulus::rows::RowStore as _;
use anyhow::Result;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::Deserialize;
use tokio::fs;

use crate::ingester::line::Line;
use crate::ingester::store::Store;

/// The number of the log's entries that can share a sync.
const CONCURRENCY: usize = 1024;

/// One line of the log, in JSON.
#[derive(Deserialize)]
struct Entry {
    tenant: String,
    lines: Vec<Line>,
}

/// Merges a log into the store, if it exists, and then renames it to `log.imported`. After a crash, it starts again.
pub async fn import_log(path: &Path, store: &Store<Line>) -> Result<()> {
    let bytes = match fs::read(path).await {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        bytes => bytes?,
    };
    // A last entry that a crash has cut short was never acknowledged.
    let entries = bytes.split_inclusive(|byte| *byte == b'\n').filter(|text| text.ends_with(b"\n"));
    let merge = |text| async move {
        let entry: Entry = serde_json::from_slice(text)?;
        store.merge(&entry.tenant, entry.lines).await
    };
    stream::iter(entries).map(Ok).try_for_each_concurrent(CONCURRENCY, merge).await?;
    Ok(fs::rename(path, path.with_extension("imported")).await?)
}
