//! Creates and deletes empty files, and makes the names in a directory durable.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

/// The operations on a directory that markers need.
pub(crate) trait Directory {
    /// Creates an empty file, unless the file exists.
    fn ensure_present(&self, file: &Path) -> io::Result<()>;

    /// Deletes a file, if it exists.
    fn ensure_absent(&self, file: &Path) -> io::Result<()>;

    /// Syncs the directory of `file`, and returns the file system's result unchanged.
    fn try_sync(&self, file: &Path) -> io::Result<()>;

    /// Makes the creation, renaming or deletion of `file` survive a power cut.
    ///
    /// Some file systems have no such operation, such as the shared folders of virtual machines. They decide
    /// themselves when a name is durable, so their refusal is not a failure.
    fn sync_names(&self, file: &Path) -> io::Result<()> {
        self.try_sync(file).or_else(|error| match error.kind() {
            ErrorKind::InvalidInput | ErrorKind::Unsupported => Ok(()),
            kind => Err(io::Error::new(kind, format!("cannot sync its directory: {error}"))),
        })
    }
}

/// The machine's own file systems.
pub(crate) struct Native;

impl Directory for Native {
    fn ensure_present(&self, file: &Path) -> io::Result<()> {
        File::options().create(true).append(true).open(file).map(drop)
    }

    fn ensure_absent(&self, file: &Path) -> io::Result<()> {
        fs::remove_file(file).or_else(|error| if file.try_exists()? { Err(error) } else { Ok(()) })
    }

    fn try_sync(&self, file: &Path) -> io::Result<()> {
        match file.parent() {
            Some(directory) if cfg!(unix) => {
                let directory = if directory.as_os_str().is_empty() { Path::new(".") } else { directory };
                File::open(directory)?.sync_all()
            }
            _ => Ok(()),
        }
    }
}
