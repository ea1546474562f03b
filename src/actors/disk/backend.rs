//! The two ways in which the database accesses its file.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};

use parking_lot::Mutex;
use redb::StorageBackend;
use redb::backends::FileBackend;

/// Writes to the file.
#[derive(Debug)]
pub(super) struct Writable {
    pub(super) file: FileBackend,
    /// Off in a simulation, where no power cut can lose a write.
    pub(super) syncs: bool,
}

impl StorageBackend for Writable {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        if self.syncs { self.file.sync_data() } else { Ok(()) }
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.file.write(offset, data)
    }

    fn close(&self) -> io::Result<()> {
        self.file.close()
    }
}

/// Keeps all writes in memory. After a crash, the database must recover before it can be read, also on a disk that is
/// full or read-only.
#[derive(Debug)]
pub(super) struct ReadOnly(Mutex<Overlay>);

#[derive(Debug)]
struct Overlay {
    file: File,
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
    pub(super) fn new(file: File) -> io::Result<Self> {
        file.try_lock_shared().or_else(|error| match error {
            std::fs::TryLockError::WouldBlock => Err(io::Error::other("a running node has the file open")),
            std::fs::TryLockError::Error(_) => Ok(()),
        })?;
        let len = file.metadata()?.len();
        Ok(Self(Mutex::new(Overlay { file, len, file_len: len, writes: Vec::new() })))
    }
}

impl StorageBackend for ReadOnly {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.lock().len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let overlay = &mut *self.0.lock();
        let end = offset.saturating_add(out.len() as u64);
        if end > overlay.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        let (from_file, rest) = out.split_at_mut(overlay.file_len.min(end).saturating_sub(offset) as usize);
        overlay.file.seek(SeekFrom::Start(offset))?;
        overlay.file.read_exact(from_file)?;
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

    fn set_len(&self, len: u64) -> io::Result<()> {
        let overlay = &mut *self.0.lock();
        overlay.len = len;
        overlay.file_len = overlay.file_len.min(len);
        overlay.writes.iter_mut().for_each(|write| write.data.truncate(len.saturating_sub(write.offset) as usize));
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.lock().writes.push(Write { offset, data: data.to_vec() });
        Ok(())
    }
}
