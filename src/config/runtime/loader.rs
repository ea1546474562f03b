//! Polls the runtime files and reports changes.

use std::path::{Path, PathBuf};

use annulus_core::kv::StoreName;
use sha2::{Digest, Sha256};

use super::document::{self, Document};
use super::misnamed;
use super::{MAX_RUNTIME_FILE_BYTES, RuntimeConfig, RuntimeError};
use crate::config::KvConfig;
use crate::config::text;

/// The result of [`RuntimeLoader::poll`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum Poll {
    /// The files are byte for byte the same as at the last successful load.
    Unchanged,
    /// The files changed and are valid. The first successful load always counts as a change.
    Changed(RuntimeConfig),
    /// Loading failed. The last good configuration stays in effect, and the next poll retries.
    Failed(RuntimeError),
}

/// Loads the runtime configuration files and detects changes.
///
/// Each poll compares file contents. Kubernetes updates a ConfigMap by swapping a symbolic link, so the path's
/// modification time and size may not change.
#[derive(Clone, Debug)]
pub struct RuntimeLoader {
    files: Vec<PathBuf>,
    /// The stores that `primary` may name. Empty allows any.
    stores: Vec<StoreName>,
    /// The node's custom stores.
    custom: Vec<StoreName>,
    /// The digest of each file at the last successful load, and the resulting configuration.
    good: Option<(Vec<[u8; 32]>, RuntimeConfig)>,
    error: Option<RuntimeError>,
    /// Keys from the last successful load that look like a misspelled or misplaced `multi_kv_config`.
    misnamed: Vec<String>,
}

impl RuntimeLoader {
    /// Creates a loader for the given files. Later files override earlier ones. With no files, the loader is always
    /// healthy and never returns a configuration.
    #[must_use]
    pub fn new(files: Vec<PathBuf>) -> Self {
        Self { files, stores: Vec::new(), custom: Vec::new(), good: None, error: None, misnamed: Vec::new() }
    }

    /// Configures the loader for a node with this `kv` section. `primary` may then name the node's custom stores. If
    /// the node has two stores, `primary` must name one of them.
    #[must_use]
    pub fn for_node(mut self, kv: &KvConfig) -> Self {
        self.stores = if kv.is_multi() { kv.names() } else { Vec::new() };
        self.custom = kv.custom_stores();
        self
    }

    /// Lets `primary` name built-in stores that the node does not have.
    pub(in crate::config) fn with_any_store(mut self) -> Self {
        self.stores.clear();
        self
    }

    /// Reads all files, and adopts their configuration if they are valid and have changed.
    pub fn poll(&mut self) -> Poll {
        if self.files.is_empty() {
            return Poll::Unchanged;
        }
        let outcome = self.reload();
        self.error = match &outcome {
            Poll::Failed(error) => Some(error.clone()),
            Poll::Unchanged | Poll::Changed(_) => None,
        };
        outcome
    }

    fn reload(&mut self) -> Poll {
        let sources = match self.files.iter().map(|file| read(file)).collect::<Result<Vec<_>, _>>() {
            Ok(sources) => sources,
            Err(error) => return Poll::Failed(error),
        };
        let digests: Vec<[u8; 32]> = sources.iter().map(|bytes| Sha256::digest(bytes).into()).collect();
        if self.good.as_ref().is_some_and(|(good, _)| *good == digests) {
            return Poll::Unchanged;
        }
        match self.merge(&sources) {
            Ok((config, misnamed)) => {
                self.good = Some((digests, config.clone()));
                self.misnamed = misnamed;
                Poll::Changed(config)
            }
            Err(error) => Poll::Failed(error),
        }
    }

    /// Returns the merged configuration and the misnamed keys.
    fn merge(&self, sources: &[Vec<u8>]) -> Result<(RuntimeConfig, Vec<String>), RuntimeError> {
        let mut merged = Document::default();
        let mut misnamed = Vec::new();
        for (file, bytes) in self.files.iter().zip(sources) {
            let text = document::decode(bytes, file)?;
            merged.merge(Document::parse(&text, file, &self.custom)?);
            misnamed.extend(misnamed::places(&text).iter().map(|place| format!("`{place}` in {}", file.display())));
        }
        let config = merged.into_config();
        if let Some(store) = config.multi_kv_config.primary
            && !self.stores.is_empty()
            && !self.stores.contains(&store)
        {
            let known = self.stores.iter().map(StoreName::as_str).collect::<Vec<_>>().join(", ");
            let file = self.files.last().cloned().unwrap_or_default();
            return Err(RuntimeError::UnknownStore { file, name: store.to_string(), known });
        }
        Ok((config, misnamed))
    }

    /// Returns the last good configuration, or `None` before the first successful load.
    #[must_use]
    pub fn last_good(&self) -> Option<&RuntimeConfig> {
        self.good.as_ref().map(|(_, config)| config)
    }

    /// Returns the ignored keys that look like a misspelled or misplaced `multi_kv_config`, each with its file name, as
    /// of the last successful load.
    #[must_use]
    pub fn misnamed(&self) -> &[String] {
        &self.misnamed
    }

    /// Returns the warning about the [misnamed](Self::misnamed) keys, if there are any.
    pub(crate) fn misnamed_warning(&self) -> Option<String> {
        (!self.misnamed.is_empty()).then(|| {
            format!(
                "{}: ignored, because unknown keys of the runtime file may belong to other programs. If this is meant \
                 for this node, write `multi_kv_config` at the top level, with `primary` and `mirror_enabled` once \
                 each below it, indented with plain spaces",
                self.misnamed.join(", ")
            )
        })
    }

    /// Returns `true` unless the last poll failed.
    #[must_use]
    pub fn healthy(&self) -> bool {
        self.error.is_none()
    }

    /// Returns the error of the last poll, if it failed.
    #[must_use]
    pub fn last_error(&self) -> Option<&RuntimeError> {
        self.error.as_ref()
    }

    /// Returns a short hash of the last good files that does not depend on their paths.
    pub(crate) fn content_hash(&self) -> Option<String> {
        self.good.as_ref().map(|(digests, _)| hex::encode(&Sha256::digest(digests.concat())[..8]))
    }

    /// Returns the hexadecimal SHA-256 of the last good files, or an empty string before the first successful load.
    ///
    /// Nodes that loaded the same files from the same paths have the same hash (metric `runtime_config_hash`). As in
    /// dskit, the input for each file is the length of its name (eight bytes, big endian), the name, and the SHA-256 of
    /// its content.
    #[must_use]
    pub fn hash(&self) -> String {
        let Some((digests, _)) = &self.good else { return String::new() };
        let mut hash = Sha256::new();
        for (file, digest) in self.files.iter().zip(digests) {
            let name = file.to_string_lossy();
            hash.update((name.len() as u64).to_be_bytes());
            hash.update(name.as_bytes());
            hash.update(digest);
        }
        hex::encode(hash.finalize())
    }
}

fn read(file: &Path) -> Result<Vec<u8>, RuntimeError> {
    text::read(file, MAX_RUNTIME_FILE_BYTES).map_err(RuntimeError::File)
}
