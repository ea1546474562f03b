//! The file that preserves an instance's read-only flag while the instance is not in the ring.
//!
//! It is separate from the tokens file, whose format belongs to dskit.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use annulus_core::ring::Instance;
use serde::{Deserialize, Serialize};

use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::config::state_file::{self, Unavailable};
use crate::config::{Config, RingConfig};
use crate::task::watch;

/// Maximum file size.
const MAX_SIZE: u64 = 4096;

/// Lifetime of the problem about an unreadable file.
const PROBLEM_TTL: Duration = Duration::from_secs(10 * 60);

/// The file's content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Flag {
    pub(crate) read_only: bool,
    /// When the flag last changed, in Unix seconds.
    pub(crate) updated_timestamp: i64,
}

impl Flag {
    pub(super) const fn of(entry: &Instance) -> Self {
        Self { read_only: entry.read_only, updated_timestamp: entry.read_only_updated_timestamp }
    }
}

/// The flag that was loaded, or the outcome of the last attempt to save it.
#[derive(Clone, Debug)]
pub(crate) struct Saved {
    pub(crate) flag: Flag,
    pub(crate) error: Option<String>,
}

pub(crate) struct ReadOnlyFile {
    pub(crate) path: PathBuf,
    pub(crate) saved: watch::Sender<Saved>,
}

impl ReadOnlyFile {
    /// Loads a ring's file. Returns `None` if the node has neither a tokens file nor a data directory.
    pub(crate) fn open(config: &Config, ring: &RingConfig, events: &EventHub) -> Result<Option<Self>, Unavailable> {
        let Some(path) = path(config, ring) else { return Ok(None) };
        let loaded = match load(&path) {
            Err(source) if state_file::may_pass(&source) => return Err(Unavailable { path, source }),
            loaded => loaded,
        };
        let flag = loaded.unwrap_or_else(|error| {
            let text = format!(
                "cannot read whether this instance was read-only in ring {}: {error}. Unless the ring still lists the \
                 instance as read-only, it accepts writes. If it is being drained, run `annulus ring read-only` again",
                ring.name
            );
            let subject = path.display().to_string();
            events.raise_for(PROBLEM_TTL, ProblemCode::ReadOnlyFileNotUsed, &subject, Severity::Warning, text);
            Flag::default()
        });
        if flag.read_only {
            tracing::warn!(ring = %ring.name, path = %path.display(),
                "the instance was read-only when it stopped, and stays so until `annulus ring read-only --off`");
        }
        Ok(Some(Self { path, saved: watch::Sender::new(Saved { flag, error: None }) }))
    }

    /// Records the outcome of a save, and raises or clears the problem.
    pub(super) fn record(&self, flag: Flag, result: &io::Result<()>, events: &EventHub) {
        let subject = self.path.display().to_string();
        let error = result.as_ref().err().map(|error| {
            format!(
                "cannot save the read-only flag to {subject}: {error}. The instance may accept writes after a restart. \
                 Check the directory's permissions and free space; saving is retried automatically"
            )
        });
        match &error {
            Some(text) => events.raise(ProblemCode::NotSaved, &subject, Severity::Warning, text.clone()),
            None => events.clear(ProblemCode::NotSaved, &subject),
        }
        self.saved.send_replace(Saved { flag, error });
    }
}

fn path(config: &Config, ring: &RingConfig) -> Option<PathBuf> {
    if !ring.tokens_file_path.is_empty() {
        let tokens = Path::new(&ring.tokens_file_path);
        let beside_link = state_file::with_suffix(tokens, ".read-only");
        let beside_target = state_file::with_suffix(&state_file::location(tokens), ".read-only");
        // Stored data of format 8 has the flag beside a symbolic link.
        return Some(if beside_link.symlink_metadata().is_ok() { beside_link } else { beside_target });
    }
    state_file::of_ring(&config.node.data_dir, &ring.name, "read-only")
}

fn load(path: &Path) -> io::Result<Flag> {
    if path.try_exists()? {
        return Ok(serde_json::from_str(&state_file::read(path, MAX_SIZE)?)?);
    }
    if state_file::was_set_aside(path) {
        return Err(io::Error::other("the last change could not be saved"));
    }
    Ok(Flag::default())
}

/// Replaces the file atomically. If that fails, moves the outdated file aside.
pub(super) fn save(path: &Path, flag: Flag) -> io::Result<()> {
    state_file::replace_guarded(path, &serde_json::to_vec(&flag)?).inspect_err(|_| drop(state_file::set_aside(path)))
}
