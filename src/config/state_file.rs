//! State files that survive a restart. They are replaced atomically, and set aside if they cannot be updated.
//!
//! If an update fails, the old file is stale and the next start would trust it. A full disk rejects new files but still
//! allows a rename or at least a removal, so a stale file can be moved out of the way.
//!
//! A path may be a symbolic link to another volume. The link stays, and each operation applies to its [`target`].

mod directory;
mod sentinel;

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use annulus_core::text::TextError;

pub(crate) use self::directory::{Directory, Native};
pub(crate) use self::sentinel::Sentinel;

/// Maximum length of a chain of symbolic links, as in Linux.
const MAX_LINKS: usize = 40;

/// Returns the path of a ring's file in the data directory, or `None` if there is no such directory.
pub(crate) fn of_ring(data_dir: &str, ring: &str, extension: &str) -> Option<PathBuf> {
    // A ring's name may contain characters that a file name cannot.
    let encode = |byte: u8| match byte.is_ascii_alphanumeric() || b"-_".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    let name: String = ring.bytes().map(encode).collect();
    (!data_dir.is_empty()).then(|| Path::new(data_dir).join(format!("{name}.{extension}")))
}

/// Returns the path that `file` leads to through symbolic links. No file needs to exist there.
///
/// # Errors
/// Fails if the system does not follow the link, or if the target is not a regular file, such as `/dev/null`.
fn target(file: &Path) -> io::Result<PathBuf> {
    let mut path = file.to_owned();
    for _ in 0..=MAX_LINKS {
        if !path.is_symlink() {
            return Ok(path);
        }
        // This also applies the system's rules for other users' links in shared directories.
        match fs::metadata(&path) {
            Ok(found) if !found.is_file() => return Err(io::Error::other("the link does not lead to a regular file")),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => path = path.with_file_name(fs::read_link(&path)?),
        }
    }
    Err(io::Error::other("too many symbolic links"))
}

/// Returns the [`target`] of `file`, or `file` itself if it is an unusable link. Use it to place related files.
pub(crate) fn location(file: &Path) -> PathBuf {
    target(file).unwrap_or_else(|_| file.to_owned())
}

/// Reads a file of at most `limit` bytes, and preserves the system's error for [`may_pass`].
pub(crate) fn read(file: &Path, limit: u64) -> io::Result<String> {
    crate::text_file::read(file, limit).map_err(|error| match error {
        TextError::Io(error) => error,
        error => io::Error::other(error),
    })
}

/// Returns `true` if a later read may succeed without a change to the file, as after a lack of file descriptors or a
/// network file system's timeout. Such a file must be neither moved nor replaced.
pub(crate) fn may_pass(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidFilename, NotADirectory, NotFound, OutOfMemory, PermissionDenied};
    match error.kind() {
        NotFound | PermissionDenied | NotADirectory | InvalidFilename => false,
        OutOfMemory => true,
        _ => error.raw_os_error().is_some(),
    }
}

/// A file that is possibly intact, but could not be read. The node does not start, because it would replace the state.
#[derive(Debug)]
pub(crate) struct Unavailable {
    pub(crate) path: PathBuf,
    pub(crate) source: io::Error,
}

/// Writes a temporary file, syncs it and renames it. Readers see either the old or the new file, even after a crash.
///
/// # Errors
/// Returns the I/O error. If the write or the rename failed, the old file is still in place.
pub(crate) fn replace(file: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = &target(file)?;
    let temporary = with_suffix(file, ".tmp");
    let written = write(&temporary, bytes).and_then(|()| fs::rename(&temporary, file));
    if let Err(error) = written {
        // Clean up, but report the original error.
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    // Failing to remove an outdated copy is harmless, because the new file takes precedence.
    let _ = fs::remove_file(aside(file));
    Native.sync_names(file)
}

/// Like [`replace`], for a file whose absence looks like a first start. Prepares a [`Sentinel`], so that
/// [`was_set_aside`] also recognises a file that had to be deleted.
pub(crate) fn replace_guarded(file: &Path, bytes: &[u8]) -> io::Result<()> {
    replace(file, bytes)?;
    // The file is saved either way.
    let _ = sentinel(file).arm(&Native);
    Ok(())
}

fn write(temporary: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut out = fs::File::create(temporary)?;
    out.write_all(bytes)?;
    // Sync the content, then rename, then sync the directory. In any other order a crash could leave an empty file.
    out.sync_all()
}

/// Moves a stale file out of the way, so that the next start does not use it.
///
/// # Errors
/// Returns the I/O error if the file cannot be renamed, removed or truncated.
pub(crate) fn set_aside(file: &Path) -> io::Result<()> {
    let file = &target(file)?;
    match fs::rename(file, aside(file)) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => fs::remove_file(file)
            .inspect(|()| _ = sentinel(file).trip(&Native))
            .or_else(|_| fs::OpenOptions::new().write(true).truncate(true).open(file).map(drop))
            .map_err(|_| error),
    }
}

/// Renames a file that cannot be read, so that its content can still be repaired, and returns the new path. Never
/// replaces a file that was kept earlier. Returns `None` if there is no regular file with content.
///
/// # Errors
/// Returns the I/O error if the file cannot be renamed.
pub(crate) fn keep_unreadable(file: &Path) -> io::Result<Option<PathBuf>> {
    if !fs::metadata(file).is_ok_and(|metadata| metadata.is_file() && metadata.len() > 0) {
        return Ok(None);
    }
    let file = &target(file)?;
    let mut kept = with_suffix(file, ".unreadable");
    let mut number = 1;
    while kept.exists() {
        number += 1;
        kept = with_suffix(file, &format!(".unreadable.{number}"));
    }
    fs::rename(file, &kept).map(|()| Some(kept))
}

/// Returns `true` if the file is missing because it was set aside.
pub(crate) fn was_set_aside(file: &Path) -> bool {
    !file.exists() && (aside(file).is_file() || sentinel(file).is_tripped().unwrap_or(false))
}

fn sentinel(file: &Path) -> Sentinel {
    Sentinel::at(with_suffix(&location(file), ".saved"))
}

/// Returns the path that a stale file is renamed to.
pub(crate) fn aside(file: &Path) -> PathBuf {
    with_suffix(&location(file), ".outdated")
}

/// Appends `suffix` to a file's name.
pub(crate) fn with_suffix(file: &Path, suffix: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let names = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn file_is_replaced_atomically_and_can_be_set_aside_and_rewritten() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("state.yaml");
        set_aside(&file).unwrap();
        assert!(!was_set_aside(&file), "the file did not exist");
        replace(&file, b"one").unwrap();
        replace(&file, b"two").unwrap();
        assert_eq!((fs::read(&file).unwrap(), names(directory.path())), (b"two".to_vec(), vec!["state.yaml".into()]));
        set_aside(&file).unwrap();
        assert!(was_set_aside(&file));
        assert_eq!(names(directory.path()), ["state.yaml.outdated"]);
        replace(&file, b"three").unwrap();
        assert!(!was_set_aside(&file));
        assert_eq!(names(directory.path()), ["state.yaml"]);
    }

    #[test]
    fn a_guarded_file_that_cannot_be_renamed_is_deleted_and_counts_as_set_aside() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("tokens");
        // A file cannot be renamed to the name of a directory.
        fs::create_dir(aside(&file)).unwrap();
        replace_guarded(&file, b"one").unwrap();
        set_aside(&file).unwrap();
        assert!(was_set_aside(&file));

        replace_guarded(&file, b"two").unwrap();
        fs::remove_file(&file).unwrap();
        assert!(!was_set_aside(&file), "an operator has deleted the file");
    }

    #[cfg(unix)]
    #[test]
    fn a_lack_of_descriptors_may_pass_but_damage_does_not() {
        const EMFILE: i32 = 24;
        assert!(may_pass(&io::Error::from_raw_os_error(EMFILE)));

        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("tokens");
        fs::write(&file, b"\xff").unwrap();
        for path in [file.join("below"), file, directory.path().join("absent"), directory.path().to_owned()] {
            assert!(!may_pass(&read(&path, 10).unwrap_err()), "{path:?}");
        }
    }

    #[cfg(unix)]
    #[test]
    fn every_operation_keeps_a_chain_of_links() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("link");
        let volume = directory.path().join("volume");
        fs::create_dir(&volume).unwrap();
        std::os::unix::fs::symlink("second", &file).unwrap();
        std::os::unix::fs::symlink("volume/state", directory.path().join("second")).unwrap();

        replace(&file, b"one").unwrap();
        set_aside(&file).unwrap();
        assert!(was_set_aside(&file));
        replace(&file, b"two").unwrap();
        assert_eq!(keep_unreadable(&file).unwrap(), Some(volume.join("state.unreadable")));
        replace(&file, b"three").unwrap();
        assert_eq!(names(&volume), ["state", "state.unreadable"]);
        assert_eq!(names(directory.path()), ["link", "second", "volume"]);
        assert_eq!(fs::read(&file).unwrap(), b"three");

        let to_directory = directory.path().join("to-directory");
        std::os::unix::fs::symlink("volume", &to_directory).unwrap();
        assert!(replace(&to_directory, b"one").is_err() && set_aside(&to_directory).is_err());
        assert!(to_directory.is_symlink() && volume.is_dir());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_full_disk_leaves_the_old_file_and_lets_it_be_put_aside() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("state.yaml");
        replace(&file, b"one").unwrap();
        // Redirect the temporary file to a device that is always full.
        std::os::unix::fs::symlink("/dev/full", with_suffix(&file, ".tmp")).unwrap();
        let error = replace(&file, b"two").unwrap_err();
        assert_eq!((error.kind(), fs::read(&file).unwrap()), (io::ErrorKind::StorageFull, b"one".to_vec()));
        set_aside(&file).unwrap();
        assert!(was_set_aside(&file));
    }
}
