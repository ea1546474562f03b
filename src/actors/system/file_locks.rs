//! Locks a node's data directory and tokens files while it runs.
//!
//! Two processes that share a `node.data_dir` or a tokens file would overwrite each other's state, and each could
//! restart with the other's identity. This happens when a unit file or manifest is copied, so the second process
//! refuses to start.

use std::fs::{File, OpenOptions, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::config::{Config, ConfigProblem, VALUES_FILE, state_file};

/// Number of attempts to take a lock. With the pauses between them, they take two seconds. Retrying is needed because a
/// node that this process has just dropped may still hold the lock.
const LOCK_ATTEMPTS: u32 = 100;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Interval between attempts to take a lock that was impossible at startup.
const MISSING_LOCK_INTERVAL: Duration = Duration::from_secs(5);

/// The locks of a running node.
#[derive(Clone, Debug)]
pub(crate) struct FileLocks {
    /// `None` after the release.
    held: Arc<Mutex<Option<Vec<File>>>>,
    /// The locks that were impossible at startup.
    missing: Vec<Lock>,
}

impl FileLocks {
    /// Creates `node.data_dir` and locks all configured files. If a lock is impossible, because the file system has no
    /// locks or the file is not writable, raises a problem and continues without it.
    ///
    /// # Errors
    /// Fails if another running node holds one of the locks, or if the node's disk can be neither written nor loaded.
    pub(crate) fn take(config: &Config, events: &EventHub) -> Result<Self, ConfigProblem> {
        check_disk(config)?;
        let mut held = Vec::new();
        let mut missing = Vec::new();
        for lock in configured_locks(config) {
            match lock.take(LOCK_ATTEMPTS) {
                Ok(file) => held.push(file),
                Err(TryLockError::WouldBlock) => {
                    return Err(ConfigProblem { reason: lock.conflict(), key: lock.setting });
                }
                Err(error) => {
                    lock.report(&error, events);
                    missing.push(lock);
                }
            }
        }
        Ok(Self { held: Arc::new(Mutex::new(Some(held))), missing })
    }

    /// Takes each missing lock once that is possible, and clears its problem.
    pub(super) async fn retry_missing(mut self, events: EventHub) {
        while !self.missing.is_empty() {
            tokio::time::sleep(MISSING_LOCK_INTERVAL).await;
            for lock in std::mem::take(&mut self.missing) {
                let attempt = lock.clone();
                let Ok(taken) = events.env().spawn_blocking(move || attempt.take(1)).await else { return };
                match taken {
                    Ok(file) => {
                        if let Some(held) = self.held.lock().as_mut() {
                            held.push(file);
                        }
                        events.clear(ProblemCode::NotLocked, &lock.path.to_string_lossy());
                    }
                    Err(error) => {
                        lock.report(&error, &events);
                        self.missing.push(lock);
                    }
                }
            }
        }
    }

    /// Releases all locks when the node ends.
    pub(crate) fn release(&self) {
        *self.held.lock() = None;
    }
}

/// The lock file for the path in one setting.
#[derive(Clone, Debug)]
struct Lock {
    setting: String,
    path: PathBuf,
    creates_directory: bool,
}

impl Lock {
    fn take(&self, attempts: u32) -> Result<File, TryLockError> {
        if let Some(directory) = self.path.parent().filter(|_| self.creates_directory) {
            std::fs::create_dir_all(directory).map_err(TryLockError::Error)?;
        }
        lock_file(&self.path, attempts)
    }

    /// Returns the text that follows the setting's name if another node holds the lock.
    fn conflict(&self) -> String {
        format!("is in use by another node ({} is locked); give each node its own path", self.path.display())
    }

    fn report(&self, error: &TryLockError, events: &EventHub) {
        let setting = &self.setting;
        let text = match error {
            TryLockError::WouldBlock => format!("{setting} {}", self.conflict()),
            TryLockError::Error(error) => format!(
                "cannot lock {setting}: {error}. If another node uses the same path, this will go undetected. Check \
                 that the path is writable and that its file system supports locks"
            ),
        };
        events.raise(ProblemCode::NotLocked, &self.path.to_string_lossy(), Severity::Warning, text);
    }
}

/// Fails if the node should keep values in a directory that it cannot write, and that has none to load.
fn check_disk(config: &Config) -> Result<(), ConfigProblem> {
    let directory = Path::new(&config.node.data_dir);
    if !config.has_disk() || File::open(directory.join(VALUES_FILE)).is_ok() {
        return Ok(());
    }

    let probe = directory.join(".probe");
    let created = std::fs::create_dir_all(directory).and_then(|()| File::create(&probe));
    let _ = std::fs::remove_file(probe);
    created.map(drop).map_err(|error| ConfigProblem {
        key: "node.data_dir".to_owned(),
        reason: format!("cannot write to {}: {error}. Check its owner and its permissions", directory.display()),
    })
}

fn configured_locks(config: &Config) -> Vec<Lock> {
    let mut locks = Vec::new();
    if !config.node.data_dir.is_empty() {
        let path = Path::new(&config.node.data_dir).join(".lock");
        locks.push(Lock { setting: "node.data_dir".to_owned(), path, creates_directory: true });
    }
    for (index, ring) in config.rings.iter().enumerate().filter(|(_, ring)| ring.join) {
        if !ring.tokens_file_path.is_empty() {
            let path = state_file::with_suffix(&state_file::location(Path::new(&ring.tokens_file_path)), ".lock");
            locks.push(Lock { setting: format!("rings[{index}].tokens_file_path"), path, creates_directory: false });
        }
    }
    locks
}

fn lock_file(path: &Path, attempts: u32) -> Result<File, TryLockError> {
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(path).map_err(TryLockError::Error)?;
    for _ in 1..attempts {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_RETRY_DELAY),
            Err(error) => return Err(error),
            Ok(()) => return Ok(file),
        }
    }
    file.try_lock().map(|()| file)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::config::RingConfig;

    fn config(directory: &Path) -> Config {
        let mut config = Config::default();
        config.node.data_dir = directory.display().to_string();
        let tokens_file_path = directory.join("tokens").display().to_string();
        config.rings = vec![RingConfig { tokens_file_path, ..RingConfig::named("r") }];
        config
    }

    #[test]
    fn node_files_are_locked_exclusively_until_released() {
        let directory = tempfile::tempdir().unwrap();
        let config = config(&directory.path().join("not/there/yet"));
        let events = EventHub::default();
        let first = FileLocks::take(&config, &events).unwrap();
        let refused = FileLocks::take(&config, &events).unwrap_err().to_string();
        assert!(refused.contains("node.data_dir: is in use by another node"), "{refused}");
        let mut other = config.clone();
        other.node.data_dir.clear();
        let refused = FileLocks::take(&other, &events).unwrap_err().to_string();
        assert!(refused.contains("rings[0].tokens_file_path: is in use"), "{refused}");
        first.release();
        FileLocks::take(&config, &events).unwrap();
        assert!(events.current_problems().is_empty());
    }

    #[test]
    fn an_unwritable_directory_stops_a_durable_node_and_is_a_problem_of_any_other() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("a file"), "").unwrap();
        let mut config = config(&directory.path().join("a file/below"));
        let events = EventHub::default();
        let refused = FileLocks::take(&config, &events).unwrap_err().to_string();
        assert!(refused.contains("node.data_dir: cannot write to"), "{refused}");

        config.memberlist.durable = false;
        FileLocks::take(&config, &events).unwrap();
        assert_eq!(events.current_problems().len(), 2);
    }
}
