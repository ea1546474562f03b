//! Reads the files in which earlier releases of this example kept their lines. A new service does not need this.

use std::fs::{self, File};
use std::io::BufReader;
use std::path::Path;

use annulus::rows::{DiskStore, RowStore as _};
use anyhow::{Context as _, Result};
use futures_util::{TryStreamExt as _, stream};
use redb::{Database, ReadableDatabase as _, ReadableTable as _, TableDefinition};
use serde::Deserialize;

use crate::line::Line;

/// The number of entries that can share a sync.
const CONCURRENCY: usize = 1024;

/// The lines of 0.2.0 in CBOR, by tenant and key.
const ROWS: TableDefinition<'_, (&str, &[u8]), &[u8]> = TableDefinition::new("rows");

const RECORD: TableDefinition<'_, (), &[u8]> = TableDefinition::new("record");

/// Lines of one tenant. The log of 0.1.6 has one of these on each line, in JSON.
#[derive(Deserialize)]
struct Entry {
    tenant: String,
    lines: Vec<Line>,
}

/// Opens the store in an ingester's folder, and imports the files `lines.redb` and `log` if they exist.
///
/// Each file is renamed once its lines are on disk, so an import starts again after a crash. After a rollback, 0.2.0
/// then joins with an empty disk. It would count a stale file as a replica.
pub async fn open_store(folder: &Path, is_restored: bool) -> Result<DiskStore<Line>> {
    let redb = folder.join("lines.redb");
    let log = folder.join("log");
    let directory = folder.join("lines");
    if redb.try_exists()? {
        // After a rollback, only the file's record is current. The lines that the store still has do no harm.
        let store = DiskStore::open(&directory)?;
        let record = import_redb(&redb, &store).await.with_context(|| format!("cannot import {}", redb.display()))?;
        if let Some(record) = record {
            store.save_record(record).await?;
        }
        mark_imported(&redb)?;
    }
    let store = if is_restored { DiskStore::open_restored(directory) } else { DiskStore::open(directory) }?;
    if log.try_exists()? {
        import_log(&log, &store).await.with_context(|| format!("cannot import {}", log.display()))?;
        mark_imported(&log)?;
    }
    Ok(store)
}

/// Merges the lines of a file of 0.2.0 into the store, and returns the file's record.
pub async fn import_redb(path: &Path, store: &DiskStore<Line>) -> Result<Option<Vec<u8>>> {
    let database = Database::builder().set_cache_size(16 << 20).set_check_integrity_on_open(true).open(path)?;
    let snapshot = database.begin_read()?;
    let rows = snapshot.open_table(ROWS)?;
    let entries = rows.iter()?.map(|row| {
        let (key, line) = row?;
        Ok(Entry { tenant: key.value().0.to_owned(), lines: vec![serde_cbor::from_slice(line.value())?] })
    });
    merge(entries, store).await?;
    Ok(snapshot.open_table(RECORD)?.get(())?.map(|record| record.value().to_vec()))
}

async fn import_log(path: &Path, store: &DiskStore<Line>) -> Result<()> {
    let entries = serde_json::Deserializer::from_reader(BufReader::new(File::open(path)?)).into_iter();
    merge(entries.map(|entry| entry.context("correct or remove the line that is not a whole entry")), store).await
}

async fn merge(entries: impl Iterator<Item = Result<Entry>>, store: &DiskStore<Line>) -> Result<()> {
    let merge = async |entry: Entry| Ok(store.merge(&entry.tenant, entry.lines).await?);
    stream::iter(entries).try_for_each_concurrent(CONCURRENCY, merge).await
}

fn mark_imported(path: &Path) -> Result<()> {
    fs::rename(path, path.with_added_extension("imported"))?;
    Ok(File::open(path.with_file_name("."))?.sync_all()?)
}
