//! Runs the tasks on the database file. Creates and renews the file, and sets it aside if it is damaged.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use annulus_core::clock::Now;
use annulus_core::kv::gossip::durability::{Batch, Outcome, Task};
use redb::{Database, Error};

use super::backend::{Writable, locked, read_at};
use super::failed_sync::FailedSync;
use super::identity::{Fingerprint, Identity};
use super::opening::{builder, guarded, is_damage, open_checked, open_read_only};
use super::tables;
use super::trace::Trace;
use crate::config::state_file::{self, Directory as _};
use crate::env::device::Device;

/// The unit in which a file is copied. Blocks of zeros are skipped.
const COPY_BYTES: usize = 64 << 10;

/// The file that holds a node's values. All methods block.
pub(crate) struct ValueFile {
    path: PathBuf,
    device: Arc<dyn Device>,
    failed_sync: Arc<FailedSync>,
    trace: Trace,
    /// The length of the file after the last task.
    pub(crate) size: Arc<AtomicU64>,
    expected: Expected,
    open: Option<Open>,
    /// The state of the open file after the last task.
    fingerprint: Fingerprint,
}

/// What the path must lead to. Any other file has values that the node has not loaded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expected {
    Anything,
    NoFile,
    File(Identity),
}

struct Open {
    database: Database,
    file: Arc<File>,
    /// See [`Writable::is_abandoned`]. `None` if the database is read-only.
    is_abandoned: Option<Arc<AtomicBool>>,
}

impl ValueFile {
    /// If `path` is a symbolic link, its target is used, and only the markers stay beside the link.
    pub(crate) fn new(path: &Path, device: Arc<dyn Device>) -> Self {
        let failed_sync = Arc::new(FailedSync::of(path));
        Self {
            trace: Trace::of(path),
            size: Arc::default(),
            path: state_file::location(path),
            device,
            failed_sync,
            expected: Expected::Anything,
            open: None,
            fingerprint: Fingerprint::default(),
        }
    }

    pub(super) fn run(&mut self, now: Now, task: &Task) -> Outcome {
        let error = match guarded(|| self.try_run(now, task)) {
            Ok(outcome) => return outcome,
            Err(error) => error,
        };
        // The database refuses all work after an error, until it is opened again.
        self.abandon();
        self.size.store(fs::metadata(&self.path).map_or(0, |metadata| metadata.len()), Ordering::Relaxed);
        if self.failed_sync.is_set().unwrap_or(false) {
            self.failed_sync.set(&*self.device);
        }
        if self.is_replaced() {
            // The next start loads a file that may lack confirmed changes.
            let _ = self.trace.leave(now, &*self.device);
        }
        if !is_damage(&error) {
            return Outcome::Failed(error.to_string());
        }

        // The process may end before it has written a new file, or saved its doubt.
        let _ = self.trace.leave(now, &*self.device);
        let name = format!("values-{}-damaged.redb", now.unix_millis());
        let text = match self.device.rename(&self.path, &self.path.with_file_name(&name)) {
            Ok(()) => format!("the file was moved to {name}, because it is damaged ({error})"),
            Err(moving) if moving.kind() == ErrorKind::NotFound => "the file was deleted while in use".to_owned(),
            Err(moving) => return Outcome::Failed(format!("it is damaged ({error}), and cannot be moved: {moving}")),
        };
        self.expected = Expected::NoFile;
        Outcome::Lost(text)
    }

    /// Returns `true` if the path leads to another file than the one that this node has used.
    fn is_replaced(&self) -> bool {
        let Expected::File(used) = self.expected else { return false };
        fs::metadata(&self.path).is_ok_and(|found| Identity::of(&found) != used)
    }

    fn abandon(&mut self) {
        let Some(open) = self.open.take() else { return };
        open.is_abandoned.iter().for_each(|flag| flag.store(true, Ordering::Relaxed));
        let _ = catch_unwind(AssertUnwindSafe(|| drop(open)));
    }

    fn try_run(&mut self, now: Now, task: &Task) -> Result<Outcome, Error> {
        match task {
            Task::Open => self.with_database(false, &|_, database| tables::records(database).map(Outcome::Opened)),
            Task::Read { keys, after } => {
                self.with_database(false, &|_, database| tables::page(database, keys, after).map(Outcome::Read))
            }
            Task::Write(batch) => {
                self.with_database(true, &|file, database| file.write(database, batch).map(|()| Outcome::Written))?;
                // The volume may have been full when the file was opened.
                self.failed_sync.arm(&*self.device);
                if !batch.records.is_empty() {
                    // The batch is safe either way, and the next one tries again.
                    let _ = self.trace.clear(&*self.device);
                }
                Ok(Outcome::Written)
            }
            // A failure here is no reason to close the database.
            Task::Trace => match self.trace.leave(now, &*self.device) {
                Ok(()) => Ok(Outcome::Written),
                Err(error) => Ok(Outcome::Failed(error.to_string())),
            },
        }
    }

    fn with_database(
        &mut self,
        is_write: bool,
        work: &dyn Fn(&Self, &Database) -> Result<Outcome, Error>,
    ) -> Result<Outcome, Error> {
        self.check_path()?;
        if self.expected == Expected::NoFile {
            if !is_write {
                return Ok(Outcome::Opened(Vec::new()));
            }
            let file = self.new_database(|database| tables::write(database, &Batch::default()))?;
            self.install(&file)?;
        }

        // Writes to a file that was overwritten or truncated would succeed, and be lost.
        if let Some(open) = &self.open
            && Fingerprint::of(&open.file)? != self.fingerprint
        {
            return Err(Error::Corrupted("another program changed it while it was in use".to_owned()));
        }
        self.open.take_if(|open| is_write && open.is_abandoned.is_none());
        if self.open.is_none() {
            self.open = Some(self.open(is_write)?);
        }

        // The database stays in `self`, so that it is not closed while a panic unwinds.
        let Some(Open { database, file, .. }) = &self.open else { return Err(Error::DatabaseClosed) };
        let outcome = work(self, database)?;
        self.fingerprint = Fingerprint::of(file)?;
        self.size.store(self.fingerprint.len, Ordering::Relaxed);
        self.check_path()?;
        Ok(outcome)
    }

    /// Fails unless the path leads to what this node has used so far.
    fn check_path(&mut self) -> Result<(), Error> {
        let found = match fs::metadata(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Expected::NoFile,
            metadata => Expected::File(Identity::of(&metadata?)),
        };
        match (self.expected, found) {
            (Expected::Anything, Expected::NoFile) => self.expected = found,
            (Expected::Anything, _) => {}
            (expected, _) if expected == found => {}
            (_, Expected::NoFile) => return Err(Error::Corrupted("it was deleted".to_owned())),
            _ => {
                let text = "another file has appeared at this path. Move it away to keep this node's values, or restart \
                            the node to load it instead";
                return Err(io::Error::other(text).into());
            }
        }
        Ok(())
    }

    fn open(&mut self, must_write: bool) -> Result<Open, Error> {
        match self.open_writable() {
            Err(error) if !must_write && !is_damage(&error) => {}
            writable => return writable,
        }
        let file = self.open_file(false)?;
        let database = open_read_only(&file)?;
        Ok(Open { database, file, is_abandoned: None })
    }

    fn open_writable(&mut self) -> Result<Open, Error> {
        if self.failed_sync.is_set()? {
            self.renew()?;
        }
        let file = self.open_file(true)?;
        let is_abandoned = Arc::new(AtomicBool::new(false));
        let database = open_checked(|| {
            locked(file.try_lock())?;
            self.failed_sync.arm(&*self.device);
            // An earlier process may have ended between a rename and this sync.
            self.device.sync_names(&self.path)?;
            let failed_sync = Some(self.failed_sync.clone());
            Ok(Writable { failed_sync, is_abandoned: is_abandoned.clone(), ..self.backend(&file) })
        })?;
        Ok(Open { database, file, is_abandoned: Some(is_abandoned) })
    }

    fn open_file(&mut self, is_writable: bool) -> io::Result<Arc<File>> {
        let file = OpenOptions::new().read(true).write(is_writable).open(&self.path)?;
        self.expected = Expected::File(Identity::of(&file.metadata()?));
        Ok(Arc::new(file))
    }

    fn write(&self, database: &Database, batch: &Batch) -> Result<(), Error> {
        for replaced in &batch.replaced {
            let Some(path) = replaced.file.as_ref().map(|name| self.path.with_file_name(name)) else { continue };
            if !path.try_exists()? {
                self.new_database(|copy| tables::copy(database, copy, replaced))?;
                self.device.rename(&self.temporary(), &path)?;
            }
            self.device.sync_names(&path)?;
        }
        tables::write(database, batch)?;

        // After a crash, the database takes a damaged last commit for an unfinished one, and returns to the one before.
        // With an empty commit on top, both have the batch.
        Ok(database.begin_write()?.commit()?)
    }

    /// Replaces the file with a copy of which every page has been synced. Whatever a failed sync has lost, the copy is
    /// no worse than the file after a power cut.
    fn renew(&mut self) -> Result<(), Error> {
        let old = self.open_file(false)?;
        locked(old.try_lock())?;
        let len = old.metadata()?.len();
        let copy = self.new_file(|copy| {
            let mut block = vec![0; COPY_BYTES];
            for offset in (0..len).step_by(COPY_BYTES) {
                block.truncate((len - offset).min(COPY_BYTES as u64) as usize);
                // A copy by the kernel could share the blocks that were never written.
                read_at(&old, offset, &mut block)?;
                if block.iter().any(|byte| *byte != 0) {
                    self.device.write(copy, offset, &block)?;
                }
            }
            self.device.set_len(copy, len)?;
            Ok(self.device.sync(copy)?)
        })?;
        self.install(&copy)
    }

    /// Creates a database under the temporary name, so that a crash leaves no file that looks damaged.
    fn new_database(&self, fill: impl FnOnce(&Database) -> Result<(), Error>) -> Result<Arc<File>, Error> {
        self.new_file(|file| {
            let database = builder().create_with_backend(self.backend(file))?;
            fill(&database)?;
            Ok(database.close()?)
        })
    }

    /// Creates the temporary file. Removes it again if `fill` fails, because the disk may be full.
    fn new_file(&self, fill: impl FnOnce(&Arc<File>) -> Result<(), Error>) -> Result<Arc<File>, Error> {
        let temporary = self.temporary();
        self.create_directory(temporary.parent().unwrap_or(&temporary))?;
        let _ = fs::remove_file(&temporary);

        let mut options = OpenOptions::new();
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let file = Arc::new(options.read(true).write(true).create_new(true).open(&temporary)?);
        fill(&file).inspect_err(|_| _ = fs::remove_file(&temporary))?;
        Ok(file)
    }

    fn create_directory(&self, directory: &Path) -> io::Result<()> {
        fs::create_dir_all(directory)?;
        // Any of the directories may be new. Those that this node may not open are not.
        directory.ancestors().for_each(|ancestor| _ = self.device.sync_names(ancestor));
        Ok(())
    }

    /// Makes the temporary file, which is synced, the node's file.
    fn install(&mut self, file: &File) -> Result<(), Error> {
        self.check_path()?;
        self.device.rename(&self.temporary(), &self.path)?;
        self.expected = Expected::File(Identity::of(&file.metadata()?));
        self.device.sync_names(&self.path)?;
        Ok(self.failed_sync.clear(&*self.device)?)
    }

    fn temporary(&self) -> PathBuf {
        self.path.with_extension("tmp")
    }

    fn backend(&self, file: &Arc<File>) -> Writable {
        Writable { file: file.clone(), device: self.device.clone(), failed_sync: None, is_abandoned: Arc::default() }
    }
}
