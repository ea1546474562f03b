//! The file in `node.data_dir` that preserves the states and locks of this node's partitions while the ring is lost.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use annulus_core::ring::partition::SavedPartitions;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::config::state_file::{self, Unavailable};
use crate::config::{Config, PartitionRingConfig};

/// Maximum file size, far above that of 10,000 partitions.
const MAX_SIZE: u64 = 4 << 20;

/// Lifetime of the problem about an unreadable file.
const PROBLEM_TTL: Duration = Duration::from_secs(10 * 60);

#[derive(Serialize, Deserialize)]
struct Content {
    /// The ring's key in the store. The states do not apply to a ring with another key.
    key: String,
    states: SavedPartitions,
}

pub(crate) struct PartitionsFile {
    path: PathBuf,
    key: String,
    /// The latest known states.
    pub(super) latest: Mutex<SavedPartitions>,
    /// The states in the file.
    written: Mutex<SavedPartitions>,
}

impl PartitionsFile {
    /// Loads a ring's file. Returns `None` if the node owns no partitions or has no data directory.
    pub(crate) fn open(
        config: &Config,
        ring: &PartitionRingConfig,
        events: &EventHub,
    ) -> Result<Option<Self>, Unavailable> {
        let path = state_file::of_ring(&config.node.data_dir, &ring.name, "partitions");
        let Some(path) = path.filter(|_| ring.join) else { return Ok(None) };
        let key = config.kv.full_key(&ring.key);
        let loaded = match load(&path, &key) {
            Err(source) if state_file::may_pass(&source) => return Err(Unavailable { path, source }),
            loaded => loaded,
        };
        let states = loaded.unwrap_or_else(|error| {
            let text = format!(
                "cannot read the states of this node's partitions in ring {}: {error}. If the ring has lost them too, \
                 the partitions become ACTIVE. Check them with `annulus partitions`",
                ring.name
            );
            let subject = path.display().to_string();
            events.raise_for(PROBLEM_TTL, ProblemCode::ReadOnlyFileNotUsed, &subject, Severity::Warning, text);
            // The problem is already reported, and the next save replaces a file that cannot be renamed.
            let _ = state_file::keep_unreadable(&path);
            SavedPartitions::default()
        });
        Ok(Some(Self { path, key, latest: Mutex::new(states.clone()), written: Mutex::new(states) }))
    }

    /// Returns `true` if the file lacks the latest states.
    pub(super) fn is_outdated(&self) -> bool {
        *self.latest.lock() != *self.written.lock()
    }

    /// Writes the latest states. This blocks.
    pub(super) fn save(&self) -> io::Result<()> {
        let content = Content { key: self.key.clone(), states: self.latest.lock().clone() };
        state_file::replace(&self.path, &serde_json::to_vec(&content)?)?;
        *self.written.lock() = content.states;
        Ok(())
    }

    /// Raises or clears the problem about a failed save.
    pub(super) fn report(&self, result: &io::Result<()>, events: &EventHub) {
        let subject = self.path.display().to_string();
        let Err(error) = result else { return events.clear(ProblemCode::NotSaved, &subject) };
        let text = format!(
            "cannot save the states of this node's partitions: {error}. If all nodes stop, an INACTIVE partition may \
             become ACTIVE. Check the directory's permissions and free space; saving is retried automatically"
        );
        events.raise(ProblemCode::NotSaved, &subject, Severity::Warning, text);
    }
}

fn load(path: &Path, key: &str) -> io::Result<SavedPartitions> {
    if !path.try_exists()? {
        return Ok(SavedPartitions::default());
    }
    let content: Content = serde_json::from_str(&state_file::read(path, MAX_SIZE)?)?;
    Ok(if content.key == key { content.states } else { SavedPartitions::default() })
}
