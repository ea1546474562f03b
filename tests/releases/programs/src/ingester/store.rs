//! A store for rows of any type, in one redb file.

use std::fs::File;
use std::mem::take;
use std::path::Path;
use std::sync::Arc;

use annulus::rows::{Row, RowKey, RowStore, ScannedRow, UnreadableRow};
use anyhow::{Context as _, Result, anyhow};
use parking_lot::Mutex;
use redb::{
    Database, ReadOnlyTable, ReadTransaction, ReadableDatabase as _, ReadableTable as _, TableDefinition,
    WriteTransaction,
};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

/// The rows in CBOR, by tenant and key.
const ROWS: TableDefinition<'_, (&str, &[u8]), &[u8]> = TableDefinition::new("rows");

/// The library's record. It shares the file with the rows, so that it is lost with them.
const RECORD: TableDefinition<'_, (), &[u8]> = TableDefinition::new("record");

/// One instance's rows. Concurrent writes share a transaction, and so a sync. Concurrent scans share a snapshot.
pub struct Store<R> {
    database: Arc<Database>,
    /// The writes for the next transaction.
    writes: Arc<Queue<Write<R>>>,
    /// The scans for the next snapshot.
    scans: Arc<Queue<Scan<R>>>,
}

type Queue<T> = Mutex<Vec<T>>;

struct Scan<R> {
    tenant: String,
    from: RowKey,
    limit: usize,
    done: oneshot::Sender<Result<Vec<ScannedRow<R>>>>,
}

struct Write<R> {
    change: Change<R>,
    done: oneshot::Sender<Result<()>>,
}

enum Change<R> {
    Merge { tenant: String, rows: Vec<R> },
    Remove { tenant: String, keys: Vec<RowKey> },
    SaveRecord(Vec<u8>),
    RemoveRecord,
}

impl<R: Row> Store<R> {
    /// Opens or creates a file, and verifies its checksums. Blocks the thread, so call it at the start.
    pub fn open(path: &Path) -> Result<Self> {
        let database = Database::builder().set_check_integrity_on_open(true).create(path);
        let database = database.with_context(|| format!("cannot open {}", path.display()))?;
        // An empty transaction creates the tables.
        commit::<R>(database.begin_write()?, Vec::new())?;
        // A new file survives a power cut only if its directory is synced.
        File::open(path.canonicalize()?.with_file_name(""))?.sync_all()?;
        Ok(Self { database: Arc::new(database), writes: Arc::default(), scans: Arc::default() })
    }

    /// Removes the record and keeps the rows, which makes a restored or copied file a new disk.
    pub async fn remove_record(&self) -> Result<()> {
        self.write(Change::RemoveRecord).await
    }

    /// Returns when the change is on disk.
    async fn write(&self, change: Change<R>) -> Result<()> {
        let (done, outcome) = oneshot::channel();
        self.enqueue(&self.writes, Write { change, done }, commit_queue);
        outcome.await.context("the transaction has panicked")?
    }

    /// Adds an item to a queue. For the first item, it also starts `drain` on another thread.
    fn enqueue<T: Send + 'static>(&self, queue: &Arc<Queue<T>>, item: T, drain: fn(Arc<Database>, &Queue<T>)) {
        let mut items = queue.lock();
        items.push(item);
        if items.len() == 1 {
            let database = self.database.clone();
            let queue = queue.clone();
            // The task lets waiting requests join the queue first, so that they share one switch of threads.
            tokio::spawn(async move { drop(spawn_blocking(move || drain(database, &queue))) });
        }
    }

    /// Runs `read` on a snapshot, which has only synced transactions.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(ReadTransaction) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let database = self.database.clone();
        spawn_blocking(move || read(database.begin_read()?)).await?
    }
}

impl<R: Row> RowStore for Store<R> {
    type Row = R;
    type Error = anyhow::Error;

    async fn merge(&self, tenant: &str, rows: Vec<R>) -> Result<()> {
        self.write(Change::Merge { tenant: tenant.to_owned(), rows }).await
    }

    async fn scan(&self, tenant: &str, from: &RowKey, limit: usize) -> Result<Vec<ScannedRow<R>>> {
        let (done, rows) = oneshot::channel();
        self.enqueue(&self.scans, Scan { tenant: tenant.to_owned(), from: from.clone(), limit, done }, scan_queue);
        rows.await.context("a scan has panicked")?
    }

    async fn remove(&self, tenant: &str, keys: Vec<RowKey>) -> Result<()> {
        self.write(Change::Remove { tenant: tenant.to_owned(), keys }).await
    }

    async fn tenants(&self, after: &str, limit: usize) -> Result<Vec<String>> {
        let mut from = successor(after);
        self.read(move |snapshot| {
            let table = snapshot.open_table(ROWS)?;
            let mut tenants = Vec::new();
            while tenants.len() < limit {
                let Some(first) = table.range((from.as_str(), &[][..])..)?.next() else { break };
                let tenant = first?.0.value().0.to_owned();
                from = successor(&tenant);
                tenants.push(tenant);
            }
            Ok(tenants)
        })
        .await
    }

    async fn load_record(&self) -> Result<Option<Vec<u8>>> {
        self.read(|snapshot| {
            let table = snapshot.open_table(RECORD)?;
            let record = table.get(())?;
            Ok(record.map(|record| record.value().to_vec()))
        })
        .await
    }

    async fn save_record(&self, record: Vec<u8>) -> Result<()> {
        self.write(Change::SaveRecord(record)).await
    }
}

/// Returns the lowest name above a tenant's.
fn successor(tenant: &str) -> String {
    format!("{tenant}\0")
}

/// Runs all queued scans. The snapshot begins after they were queued, so it has every write acknowledged before them.
fn scan_queue<R: Row>(database: Arc<Database>, queue: &Queue<Scan<R>>) {
    let scans = take(&mut *queue.lock());
    let open = || anyhow::Ok(database.begin_read()?.open_table(ROWS)?);
    let pages: Vec<_> = match open() {
        Ok(table) => scans.iter().map(|scan| read_page(&table, scan)).collect(),
        Err(error) => scans.iter().map(|_| Err(anyhow!("{error:#}"))).collect(),
    };
    // A caller may now close the store and open it again.
    drop(database);
    for (scan, page) in scans.into_iter().zip(pages) {
        let _ = scan.done.send(page);
    }
}

fn read_page<R: Row>(table: &ReadOnlyTable<(&str, &[u8]), &[u8]>, scan: &Scan<R>) -> Result<Vec<ScannedRow<R>>> {
    let end = successor(&scan.tenant);
    let keys = (scan.tenant.as_str(), scan.from.as_bytes())..(end.as_str(), &[][..]);
    let mut rows = Vec::new();
    for entry in table.range(keys)?.take(scan.limit) {
        let (key, value) = entry?;
        let row = serde_cbor::from_slice(value.value());
        rows.push(
            row.map_err(|error| UnreadableRow { key: RowKey::from_bytes(key.value().1), reason: error.to_string() }),
        );
    }
    Ok(rows)
}

/// Waits for the running transaction, and then commits all writes that have been queued in the meantime.
fn commit_queue<R: Row>(database: Arc<Database>, queue: &Queue<Write<R>>) {
    let transaction = database.begin_write().map_err(anyhow::Error::from);
    let writes = take(&mut *queue.lock());
    let (changes, callers): (Vec<_>, Vec<_>) = writes.into_iter().map(|write| (write.change, write.done)).unzip();
    let outcome = transaction.and_then(|transaction| commit(transaction, changes));
    // A caller may now close the store and open it again.
    drop(database);
    for done in callers {
        let _ = done.send(outcome.as_ref().copied().map_err(|error| anyhow!("{error:#}")));
    }
}

fn commit<R: Row>(transaction: WriteTransaction, changes: Vec<Change<R>>) -> Result<()> {
    let mut table = transaction.open_table(ROWS)?;
    let mut record = transaction.open_table(RECORD)?;
    for change in changes {
        match change {
            Change::Merge { tenant, rows } => {
                for mut row in rows {
                    let key = row.key();
                    let key = (tenant.as_str(), key.as_bytes());
                    // A version that cannot be decoded is replaced.
                    if let Some(stored) = table.get(key)?.and_then(|bytes| serde_cbor::from_slice(bytes.value()).ok()) {
                        row.merge(stored);
                    }
                    table.insert(key, serde_cbor::to_vec(&row)?.as_slice())?;
                }
            }
            Change::Remove { tenant, keys } => {
                for key in keys {
                    table.remove((tenant.as_str(), key.as_bytes()))?;
                }
            }
            Change::SaveRecord(bytes) => _ = record.insert((), bytes.as_slice())?,
            Change::RemoveRecord => _ = record.remove(())?,
        }
    }
    drop((table, record));
    Ok(transaction.commit()?)
}
