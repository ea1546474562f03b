//! The operations on files whose effects a power cut can undo.

use std::fmt::Debug;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::SystemTime;

/// The storage under a node's file of values. Annulus's own tests implement it to simulate faults, and it may change.
#[cfg_attr(not(feature = "testing"), allow(unreachable_pub))]
pub trait Device: Debug + Send + Sync {
    /// Writes to a file, like `pwrite`.
    fn write(&self, file: &File, offset: u64, data: &[u8]) -> io::Result<()> {
        #[cfg(unix)]
        return std::os::unix::fs::FileExt::write_all_at(file, data, offset);
        #[cfg(not(unix))]
        {
            io::Seek::seek(&mut &*file, io::SeekFrom::Start(offset))?;
            io::Write::write_all(&mut &*file, data)
        }
    }

    /// Changes a file's length.
    fn set_len(&self, file: &File, len: u64) -> io::Result<()> {
        file.set_len(len)
    }

    /// Waits until a file's writes and its length are on the device.
    fn sync(&self, file: &File) -> io::Result<()>;

    /// Creates an empty file, unless the file exists.
    fn create(&self, file: &Path) -> io::Result<()>;

    /// Deletes an empty file.
    fn remove(&self, file: &Path) -> io::Result<()> {
        fs::remove_file(file)
    }

    /// Sets a file's modification time.
    fn set_modified(&self, file: &Path, time: SystemTime) -> io::Result<()> {
        File::options().write(true).open(file)?.set_modified(time)
    }

    /// Renames a file within its directory.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    /// Waits until the names in the directory of `file` are on the device. Not every file system supports this.
    fn sync_directory(&self, file: &Path) -> io::Result<()>;
}
