//! The two ways in which the database accesses its file.

use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

use super::failed_sync::FailedSync;
use crate::config::state_file::{Directory, Native};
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

    fn create(&self, file: &Path) -> io::Result<()> {
        Native.ensure_present(file)
    }

    fn sync_directory(&self, file: &Path) -> io::Result<()> {
        if self.syncs { Native.try_sync(file) } else { Ok(()) }
    }
}

impl Directory for dyn Device + '_ {
    fn ensure_present(&self, file: &Path) -> io::Result<()> {
        self.create(file)
    }

    fn ensure_absent(&self, file: &Path) -> io::Result<()> {
        if file.try_exists()? { self.remove(file) } else { Ok(()) }
    }

    fn try_sync(&self, file: &Path) -> io::Result<()> {
        self.sync_directory(file)
    }
}

pub(crate) fn device_of(env: &Env) -> Arc<dyn Device> {
    let simulated = env.simulated_device().and_then(|device| device.get().cloned());
    simulated.unwrap_or_else(|| Arc::new(Local { syncs: !env.is_simulated() }))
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
        self.change(|device, file| {
            device.sync(file).inspect_err(|_| self.failed_sync.iter().for_each(|failed| failed.set(device)))
        })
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

/// A read beyond the end of the file. The database requires an error for it.
#[derive(Debug, thiserror::Error)]
#[error("it is truncated before byte {end}")]
pub(super) struct PastEnd {
    /// The length that the read needs.
    pub(super) end: u64,
}

impl From<PastEnd> for io::Error {
    fn from(error: PastEnd) -> Self {
        Self::new(ErrorKind::UnexpectedEof, error)
    }
}

/// Fills `out` from a file, or fails with [`PastEnd`].
pub(super) fn read_at(file: &File, offset: u64, out: &mut [u8]) -> io::Result<()> {
    read_exact_at(file, offset, out).map_err(|error| match error.kind() {
        ErrorKind::UnexpectedEof => PastEnd { end: offset.saturating_add(out.len() as u64) }.into(),
        _ => error,
    })
}

#[cfg(unix)]
fn read_exact_at(file: &File, offset: u64, out: &mut [u8]) -> io::Result<()> {
    std::os::unix::fs::FileExt::read_exact_at(file, out, offset)
}

#[cfg(not(unix))]
fn read_exact_at(mut file: &File, offset: u64, out: &mut [u8]) -> io::Result<()> {
    io::Seek::seek(&mut file, io::SeekFrom::Start(offset))?;
    io::Read::read_exact(&mut file, out)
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
        if end > overlay.len {
            return Err(io::Error::from(PastEnd { end }).into());
        }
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
        let overlay = &mut *self.0.lock();
        overlay.len = overlay.len.max(offset + data.len() as u64);
        overlay.writes.push(Write { offset, data: data.to_vec() });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::io::Write as _;

    use super::*;

    fn file_with(content: &[u8]) -> Arc<File> {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(content).unwrap();
        Arc::new(file)
    }

    fn read(backend: &dyn StorageBackend, offset: u64, len: usize) -> Option<Vec<u8>> {
        let mut out = vec![0xff; len];
        backend.read(offset, &mut out).ok().map(|()| out)
    }

    #[test]
    fn both_backends_refuse_reads_past_the_end_and_grow_with_zeros() {
        let device = Arc::new(Local { syncs: false });
        let writable = Writable { file: file_with(b"abcd"), device, failed_sync: None, is_abandoned: Arc::default() };
        let read_only = ReadOnly::new(file_with(b"abcd")).unwrap();
        for backend in [&writable as &dyn StorageBackend, &read_only] {
            assert_eq!(read(backend, 2, 2).unwrap(), b"cd");
            assert_eq!(read(backend, 2, 3), None);
            assert_eq!(read(backend, 9, 1), None);

            backend.set_len(2).unwrap();
            assert_eq!(read(backend, 0, 3), None);
            backend.set_len(4).unwrap();
            backend.write(5, b"e").unwrap();
            assert_eq!(read(backend, 0, 6).unwrap(), b"ab\0\0\0e");
            assert_eq!(backend.len().unwrap(), 6);
        }
    }
}
