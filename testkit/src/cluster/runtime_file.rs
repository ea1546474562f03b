//! A fleet's runtime file, and its contents at each step of a migration.

use std::path::{Path, PathBuf};

/// The first stage: two stores are configured, but only the primary is used.
pub const WIRED: &str = "multi_kv_config: {}\n";

/// The mirroring stage: every write goes to both stores.
pub const MIRROR: &str = "multi_kv_config: { mirror_enabled: true }\n";

/// The stage after the flip: reads come from gossip, and writes still go to both stores.
pub const FLIPPED: &str = "multi_kv_config: { mirror_enabled: true, primary: memberlist }\n";

/// A runtime file that is replaced atomically, by renaming.
pub struct RuntimeFile {
    directory: tempfile::TempDir,
    path: PathBuf,
}

impl RuntimeFile {
    /// A file with this content.
    pub fn new(text: &str) -> Self {
        let file = Self::missing();
        file.write(text);
        file
    }

    /// A path at which there is no file yet.
    pub fn missing() -> Self {
        Self::missing_in(tempfile::tempdir().unwrap())
    }

    /// A path in `directory` at which there is no file yet.
    pub fn missing_in(directory: tempfile::TempDir) -> Self {
        let path = directory.path().join("runtime.yaml");
        Self { directory, path }
    }

    /// Its path, for `runtime_config.file`.
    pub fn path(&self) -> String {
        self.path.display().to_string()
    }

    /// The directory that it is in.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Replaces it.
    pub fn write(&self, text: &str) {
        let next = self.directory.path().join("next");
        std::fs::write(&next, text).unwrap();
        std::fs::rename(&next, &self.path).unwrap();
    }

    /// Overwrites the file in place, to simulate a partial write by an editor.
    pub fn overwrite_in_place(&self, text: &str) {
        std::fs::write(&self.path, text).unwrap();
    }

    /// Deletes it.
    pub fn remove(&self) {
        std::fs::remove_file(&self.path).unwrap();
    }
}
