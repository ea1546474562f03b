//! The two ways in which the database accesses its file.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

use crate::config::state_file;
use crate::env::Env;
use crate::env::device::Device;

/// The machine's own storage.
#[derive(Debug)]
struct Local {
    /// Off in a simulation, where no power cut can lose a write.
    syncs: bool,
}

impl Device for Local {
    fn sync(&self, file: &File) -> io::Result<()> {
        if self.syncs { file.sync_data() } else { Ok(()) }
    }

    fn sync_directory(&self, file: &Path) -> io::Result<()> {
        if self.syncs { state_file::sync_directory(file) } else { Ok(()) }
    }
}

pub(crate) fn device_of(env: &Env) -> Arc<dyn Device> {
    let simulated = env.simulated_device().and_then(|device| device.get().cloned());
    simulated.unwrap_or_else(|| Arc::new(Local { syncs: !env.is_simulated() }))
}

/// Remembers that a sync has failed, also for the next process. Linux then serves pages from its cache that it will
/// never write. The marker file needs no sync, because it matters only as long as that cache lasts.
#[derive(Debug)]
pub(super) struct FailedSync {
    marker: PathBuf,
    is_set: AtomicBool,
}

impl FailedSync {
    pub(super) fn of(file: &Path) -> Self {
        Self { marker: file.with_extension("unsynced"), is_set: AtomicBool::new(false) }
    }

    /// Records the failure. Repeat this, because the disk may not take the marker yet.
    pub(super) fn set(&self) {
        self.is_set.store(true, Ordering::Relaxed);
        let _ = File::create(&self.marker);
    }

    pub(super) fn is_set(&self) -> io::Result<bool> {
        Ok(self.is_set.load(Ordering::Relaxed) || self.marker.try_exists()?)
    }

    pub(super) fn clear(&self) -> io::Result<()> {
        self.is_set.store(false, Ordering::Relaxed);
        fs::remove_file(&self.marker).or_else(|error| if self.marker.try_exists()? { Err(error) } else { Ok(()) })
    }
}

/// Writes to the file, and holds its lock.
#[derive(Debug)]
pub(super) struct Writable {
    pub(super) file: Arc<File>,
    pub(super) device: Arc<dyn Device>,
    /// `None` for a temporary file, which is not used after a failure.
    pub(super) failed_sync: Option<Arc<FailedSync>>,
    /// Ends all changes, including those with which the database closes.
    pub(super) is_abandoned: Arc<AtomicBool>,
}

impl Writable {
    fn change(&self, change: impl FnOnce(&dyn Device, &File) -> io::Result<()>) -> Result<(), BackendError> {
        if self.is_abandoned.load(Ordering::Relaxed) {
            return Err(io::Error::other("the file is no longer in use").into());
        }
        Ok(change(&*self.device, &self.file)?)
    }
}

impl StorageBackend for Writable {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.file.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(read_at(&self.file, offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.change(|device, file| device.set_len(file, len))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.change(|device, file| device.sync(file).inspect_err(|_| self.failed_sync.iter().for_each(|it| it.set())))
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.change(|device, file| device.write(file, offset, data))
    }

    fn close(&self) -> Result<(), BackendError> {
        let _ = self.file.unlock();
        Ok(())
    }
}

/// Interprets an attempt to lock the file. Some file systems have no locks.
pub(super) fn locked(attempt: Result<(), TryLockError>) -> io::Result<()> {
    match attempt {
        Err(TryLockError::WouldBlock) => Err(io::Error::other("a running node has the file open")),
        Ok(()) | Err(TryLockError::Error(_)) => Ok(()),
    }
}

/// Reads from a file, with zeros beyond its end. Release 0.1.3 can leave a file whose unfinished commit refers to pages
/// there. Their checksums then fail, and the database returns to the commit before.
pub(super) fn read_at(file: &File, mut offset: u64, mut out: &mut [u8]) -> io::Result<()> {
    while !out.is_empty() {
        match read_some(file, offset, out) {
            Ok(0) => break,
            Ok(len) => {
                out = &mut out[len..];
                offset += len as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    out.fill(0);
    Ok(())
}

#[cfg(unix)]
fn read_some(file: &File, offset: u64, out: &mut [u8]) -> io::Result<usize> {
    std::os::unix::fs::FileExt::read_at(file, out, offset)
}

#[cfg(not(unix))]
fn read_some(mut file: &File, offset: u64, out: &mut [u8]) -> io::Result<usize> {
    io::Seek::seek(&mut file, io::SeekFrom::Start(offset))?;
    io::Read::read(&mut file, out)
}

/// Keeps all writes in memory. After a crash, the database must recover before it can be read, also on a disk that is
/// full or read-only.
#[derive(Debug)]
pub(super) struct ReadOnly(Mutex<Overlay>);

#[derive(Debug)]
struct Overlay {
    file: Arc<File>,
    /// The length that the database sees.
    len: u64,
    /// The length of the part that comes from the file.
    file_len: u64,
    /// The few writes of a recovery, oldest first.
    writes: Vec<Write>,
}

#[derive(Debug)]
struct Write {
    offset: u64,
    data: Vec<u8>,
}

impl ReadOnly {
    pub(super) fn new(file: Arc<File>) -> io::Result<Self> {
        locked(file.try_lock_shared())?;
        let len = file.metadata()?.len();
        Ok(Self(Mutex::new(Overlay { file, len, file_len: len, writes: Vec::new() })))
    }
}

impl StorageBackend for ReadOnly {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.lock().len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let overlay = &mut *self.0.lock();
        let end = offset.saturating_add(out.len() as u64);
        let (from_file, rest) = out.split_at_mut(overlay.file_len.min(end).saturating_sub(offset) as usize);
        read_at(&overlay.file, offset, from_file)?;
        rest.fill(0);

        for write in &overlay.writes {
            let start = offset.max(write.offset);
            let len = end.min(write.offset + write.data.len() as u64).saturating_sub(start) as usize;
            if len > 0 {
                let data = &write.data[(start - write.offset) as usize..][..len];
                out[(start - offset) as usize..][..len].copy_from_slice(data);
            }
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let overlay = &mut *self.0.lock();
        overlay.len = len;
        overlay.file_len = overlay.file_len.min(len);
        overlay.writes.iter_mut().for_each(|write| write.data.truncate(len.saturating_sub(write.offset) as usize));
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.0.lock().writes.push(Write { offset, data: data.to_vec() });
        Ok(())
    }
}
