//! Creates, opens and checks the database file, and sets it aside if it is damaged.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use annulus_core::clock::Now;
use annulus_core::kv::gossip::durability::{Batch, Outcome, Task};
use annulus_core::kv::pair::KeyValuePair;
use redb::backends::FileBackend;
use redb::{Database, Error, StorageBackend};

use super::backend::{ReadOnly, Writable};
use super::tables;

/// The size of the database's cache, in bytes. Reads are served from the gossip store.
const CACHE_BYTES: usize = 32 << 20;

/// The file that holds a node's values. All methods block.
pub(crate) struct ValueFile {
    path: PathBuf,
    syncs: bool,
    /// Whether the file must exist.
    exists: bool,
    open: Option<Open>,
}

struct Open {
    database: Database,
    is_writable: bool,
    /// The file's length after the last task.
    len: u64,
}

impl ValueFile {
    /// `syncs` is whether writes wait for the device.
    pub(crate) const fn new(path: PathBuf, syncs: bool) -> Self {
        Self { path, syncs, exists: false, open: None }
    }

    pub(super) fn run(&mut self, now: Now, task: &Task) -> Outcome {
        let error = match guarded(|| self.try_run(task)) {
            Ok(outcome) => return outcome,
            Err(error) => error,
        };
        // The database refuses all work after an error, until it is opened again.
        let open = self.open.take();
        let _ = catch_unwind(AssertUnwindSafe(|| drop(open)));
        if !is_damage(&error) {
            return Outcome::Failed(error.to_string());
        }

        let name = format!("values-{}-damaged.redb", now.unix_millis());
        let text = match fs::rename(&self.path, self.path.with_file_name(&name)) {
            Ok(()) => format!("the file was moved to {name}, because it is damaged ({error})"),
            Err(moving) if moving.kind() == ErrorKind::NotFound => "the file was deleted while in use".to_owned(),
            Err(moving) => return Outcome::Failed(format!("it is damaged ({error}), and cannot be moved: {moving}")),
        };
        self.exists = false;
        Outcome::Lost(text)
    }

    fn try_run(&mut self, task: &Task) -> Result<Outcome, Error> {
        let is_write = matches!(task, Task::Write(_));
        if !self.exists && !self.path.try_exists()? {
            if !is_write {
                return Ok(Outcome::Opened(Vec::new()));
            }
            self.create(&self.path, |database| tables::write(database, &Batch::default()))?;
        }
        self.exists = true;

        // Writes to a file that was deleted or truncated would succeed, and be lost.
        let len = self.len()?;
        if self.open.as_ref().is_some_and(|open| open.len != len) {
            return Err(Error::Corrupted("its length changed while it was in use".to_owned()));
        }
        let mut open = match self.open.take().filter(|open| open.is_writable || !is_write) {
            Some(open) => open,
            None => self.open(is_write)?,
        };

        let outcome = match task {
            Task::Open => Outcome::Opened(tables::records(&open.database)?),
            Task::Read { keys, after } => Outcome::Read(tables::page(&open.database, keys, after)?),
            Task::Write(batch) => self.write(&open.database, batch).map(|()| Outcome::Written)?,
        };
        open.len = self.len()?;
        self.open = Some(open);
        Ok(outcome)
    }

    fn len(&self) -> Result<u64, Error> {
        match fs::metadata(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Err(Error::Corrupted(error.to_string())),
            metadata => Ok(metadata?.len()),
        }
    }

    fn open(&self, must_write: bool) -> Result<Open, Error> {
        let writable = self.backend(&self.path, &mut OpenOptions::new()).and_then(open_checked);
        let is_writable = writable.is_ok();
        let database = match writable {
            Err(error) if !must_write && !is_damage(&error) => open_checked(ReadOnly::new(File::open(&self.path)?)?)?,
            writable => writable?,
        };
        Ok(Open { database, is_writable, len: 0 })
    }

    fn write(&self, database: &Database, batch: &Batch) -> Result<(), Error> {
        for replaced in &batch.replaced {
            let Some(path) = replaced.file.as_ref().map(|name| self.path.with_file_name(name)) else { continue };
            if !path.try_exists()? {
                self.create(&path, |copy| tables::copy(database, copy, replaced))?;
            }
        }
        tables::write(database, batch)
    }

    /// Creates a database under a temporary name first, so that a crash leaves no file that looks damaged.
    fn create(&self, path: &Path, fill: impl FnOnce(&Database) -> Result<(), Error>) -> Result<(), Error> {
        let directory = path.parent().unwrap_or(path);
        let temporary = self.path.with_extension("tmp");
        fs::create_dir_all(directory)?;
        let _ = fs::remove_file(&temporary);

        let mut options = OpenOptions::new();
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let backend = self.backend(&temporary, options.create_new(true))?;
        fill(&Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(backend)?)?;

        fs::rename(&temporary, path)?;
        if self.syncs {
            crate::config::state_file::sync_directory(path)?;
        }
        Ok(())
    }

    fn backend(&self, path: &Path, options: &mut OpenOptions) -> Result<Writable, Error> {
        let file = FileBackend::new(options.read(true).write(true).open(path)?)?;
        Ok(Writable { file, syncs: self.syncs })
    }
}

/// Opens an existing database, and verifies all its checksums.
fn open_checked(backend: impl StorageBackend) -> Result<Database, Error> {
    if backend.len()? == 0 {
        return Err(Error::Corrupted("it is empty".to_owned()));
    }
    let mut database = Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(backend)?;
    database.check_integrity()?;
    Ok(database)
}

/// The database panics on some damaged files, such as truncated ones.
fn guarded<T>(work: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    let damaged = |_| Err(Error::Corrupted("it is truncated or was overwritten".to_owned()));
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(damaged)
}

fn is_damage(error: &Error) -> bool {
    match error {
        Error::Io(error) => matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof),
        Error::Corrupted(_) | Error::TableDoesNotExist(_) | Error::TableTypeMismatch { .. } => true,
        _ => false,
    }
}

/// Calls `visit` with every live key in a file that no node has open. The file is not changed.
///
/// # Errors
/// Returns the first error of `visit`, or the reason why the file cannot be read.
pub fn read_disk(path: &Path, visit: &mut dyn FnMut(KeyValuePair) -> io::Result<()>) -> io::Result<()> {
    let backend = ReadOnly::new(File::open(path)?)?;
    guarded(|| tables::live_pairs(&open_checked(backend)?, visit)).map_err(|error| match error {
        Error::Io(error) if error.kind() != ErrorKind::InvalidData => error,
        error => io::Error::other(format!("the file is damaged, or is not a node's disk ({error})")),
    })
}
