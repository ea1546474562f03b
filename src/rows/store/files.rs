//! Runs the database in a directory: one thread writes, and opens the database again after a failure.

#![expect(clippy::disallowed_methods, reason = "a simulation uses `Volume` instead")]

use std::fs::{self, File, TryLockError};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{io, iter};

use annulus_core::rows::model::any_store::{Call, Origin, Outcome};
use annulus_core::rows::model::message::Failure;
use annulus_core::rows::store::writing::{self, Change};
use annulus_core::rows::store::{Tables, log};
use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;

use super::database::{Database, Start, WORKING_ROOM, damaged};
use super::{Engine, Read, answer};
use crate::config::state_file::{Directory as _, Native};

/// The interval at which the writer looks at the free space, and at the rewrite that it has started.
const TICK: Duration = Duration::from_millis(250);

/// The shortest pause before the database is opened again.
const REOPEN_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Files {
    shared: Arc<Shared>,
    /// `None` once the store is being dropped.
    writes: Option<mpsc::Sender<Write>>,
    writer: Option<JoinHandle<()>>,
}

struct Shared {
    /// The error is the reason why it could not be opened again.
    database: RwLock<Result<Database, String>>,
    lack_of_room: Mutex<Option<String>>,
    /// Set after a commit has ended, because the tables can show its first changes before its last.
    log_end: AtomicU64,
}

struct Write {
    changes: Vec<Change>,
    done: oneshot::Sender<Result<Vec<Outcome>, Failure>>,
}

impl Files {
    pub(super) fn open(directory: &Path, start: Start) -> io::Result<Self> {
        let name = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", directory.display()));
        let lock = lock(directory).map_err(name)?;
        let directory = directory.canonicalize().map_err(name)?;
        let database = open_database(&directory, start).map_err(name)?;
        let log_end = log::end(&database).map_err(io::Error::other).map_err(name)?.into();
        let shared = Arc::new(Shared { database: RwLock::new(Ok(database)), lack_of_room: Mutex::default(), log_end });
        let (writes, queue) = mpsc::channel();
        let writer = Writer { directory, shared: shared.clone(), outage: None, rewrite: None, _lock: lock };
        let writer = thread::Builder::new().name("annulus-rows".to_owned()).spawn(move || writer.run(&queue))?;
        Ok(Self { shared, writes: Some(writes), writer: Some(writer) })
    }
}

/// Creates the directory if need be, and keeps other stores out of it.
fn lock(directory: &Path) -> io::Result<File> {
    let absolute = std::path::absolute(directory)?;
    let missing: Vec<&Path> = absolute.ancestors().take_while(|path| !path.exists()).collect();
    fs::create_dir_all(directory)?;
    missing.into_iter().try_for_each(|created| Native.sync_names(created))?;
    let file = File::options().append(true).create(true).open(directory.join("lock"))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(io::Error::new(io::ErrorKind::ResourceBusy, "another store has it open")),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// The engine can panic on damaged files.
fn open_database(directory: &Path, start: Start) -> io::Result<Database> {
    catch_unwind(|| Database::open(directory, start)).unwrap_or_else(|_| Err(damaged("its files cannot be read")))
}

impl Engine for Files {
    fn read(&self, read: Read) {
        let shared = self.shared.clone();
        tokio::task::spawn_blocking(move || match &*shared.database.read() {
            Ok(database) => read(Ok(database)),
            Err(reason) => read(Err(reason.clone())),
        });
    }

    fn write(&self, changes: Vec<Change>) -> Call<'static, Vec<Outcome>> {
        let (done, result) = oneshot::channel();
        let _ = self.writes.as_ref().map(|writes| writes.send(Write { changes, done }));
        answer(result)
    }

    fn log_end(&self) -> u64 {
        self.shared.log_end.load(Ordering::Acquire)
    }

    fn lack_of_room(&self) -> Option<String> {
        self.shared.lack_of_room.lock().clone()
    }
}

/// Waits until the directory can be opened again.
impl Drop for Files {
    fn drop(&mut self) {
        self.writes = None;
        let _ = self.writer.take().map(JoinHandle::join);
    }
}

struct Writer {
    directory: PathBuf,
    shared: Arc<Shared>,
    outage: Option<Outage>,
    rewrite: Option<JoinHandle<io::Result<()>>>,
    _lock: File,
}

/// A failure after which the database must be opened again before it is written. Reads continue.
struct Outage {
    cause: String,
    retry_at: Instant,
}

impl Writer {
    fn run(mut self, queue: &mpsc::Receiver<Write>) {
        let mut tick_at = Instant::now();
        loop {
            if Instant::now() >= tick_at {
                self.tick();
                tick_at = Instant::now() + TICK;
            }
            match queue.recv_timeout(TICK) {
                Ok(first) => self.write(iter::once(first).chain(queue.try_iter()).collect()),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return self.close(),
            }
        }
    }

    fn write(&mut self, mut writes: Vec<Write>) {
        let counts: Vec<usize> = writes.iter().map(|write| write.changes.len()).collect();
        let changes = writes.iter_mut().flat_map(|write| write.changes.drain(..)).collect();
        let shared = self.shared.clone();
        let mut outcomes = self.with_database(|database| {
            let outcomes = writing::apply(database, changes)?;
            shared.log_end.store(log::end(database)?, Ordering::Release);
            Ok(outcomes.into_iter())
        });
        for (write, count) in writes.into_iter().zip(counts) {
            let own = outcomes.as_mut().map(|outcomes| outcomes.take(count).collect());
            let _ = write.done.send(own.map_err(Failure::store));
        }
    }

    /// Runs `work` unless there is an outage. Its failure begins one.
    fn with_database<T>(&mut self, work: impl FnOnce(&Database) -> Result<T, String>) -> Result<T, String> {
        if let Some(outage) = &self.outage {
            return Err(outage.cause.clone());
        }
        let database = self.shared.database.read();
        let result = catch_unwind(AssertUnwindSafe(|| work(database.as_ref()?)));
        drop(database);
        result.unwrap_or_else(|_| Err("a write has panicked".to_owned())).inspect_err(|cause| self.fail(cause))
    }

    fn fail(&mut self, cause: &str) {
        tracing::warn!(directory = %self.directory.display(), cause, "the store of the rows fails; it will reopen");
        self.outage = Some(Outage { cause: cause.to_owned(), retry_at: Instant::now() + REOPEN_PAUSE });
    }

    fn tick(&mut self) {
        let rewritten = self.rewrite.take_if(|rewrite| rewrite.is_finished()).map(JoinHandle::join);
        if let Some(Ok(Err(error))) = rewritten {
            self.fail(&error.to_string());
        }
        if self.rewrite.is_none() && self.outage.as_ref().is_some_and(|outage| Instant::now() >= outage.retry_at) {
            self.reopen();
        }
        let shared = self.shared.clone();
        let may_rewrite = self.rewrite.is_none();
        let due = self.with_database(|database| {
            database.delete_replaced_files().map_err(|error| error.to_string())?;
            let room = database.room()?;
            let lack = room.lack_for(Origin::Client);
            let due = may_rewrite.then(|| database.take_table_to_rewrite(room.free, lack.is_some())).flatten();
            *shared.lack_of_room.lock() = lack;
            Ok(due)
        });
        if let Ok(Some(table)) = due {
            let rewrite = move || shared.database.read().as_ref().map_or(Ok(()), |database| database.rewrite(table));
            self.rewrite = thread::Builder::new().name("annulus-rewrite".to_owned()).spawn(rewrite).ok();
        }
    }

    fn reopen(&mut self) {
        let mut database = self.shared.database.write();
        // Without room, opening could fail, and then reads would fail too.
        if database.is_ok() && fs4::available_space(&self.directory).is_ok_and(|free| free < WORKING_ROOM) {
            return;
        }
        *database = Err("it is closed".to_owned());
        *database = open_database(&self.directory, Start::Existing).map_err(|error| error.to_string());
        let failure = database.as_ref().err().cloned();
        self.outage = failure.map(|cause| Outage { cause, retry_at: Instant::now() + REOPEN_PAUSE });
    }

    fn close(mut self) {
        let _ = self.rewrite.take().map(JoinHandle::join);
        // Every commit is on disk, whether or not this succeeds.
        let _ = self.with_database(|database| database.sync_witness().map_err(|error| error.to_string()));
        *self.shared.database.write() = Err("it is closed".to_owned());
    }
}
