//! The configuration that can change while a node runs.
//!
//! Annulus reads the `multi_kv_config` section of the runtime file used by Mimir and Loki (dskit `runtimeconfig`). The
//! keys and their effects are the same, so one file can control a mixed fleet. Other sections and documents are
//! ignored, provided that the file is valid YAML or JSON. The section itself is checked strictly, because a typo there
//! would silently keep a node on the wrong store.
//!
//! [`RuntimeLoader`] reads the files and keeps the last good configuration. It has no background task or timer: its
//! owner calls [`RuntimeLoader::poll`] every `runtime_config.period`.
//!
//! ```no_run
//! use annulus::internal::runtime::{Poll, RuntimeLoader};
//!
//! let mut loader = RuntimeLoader::new(vec!["runtime.yaml".into()]);
//! match loader.poll() {
//!     Poll::Changed(config) => println!("primary is now {:?}", config.multi_kv_config.primary),
//!     Poll::Unchanged => {}
//!     Poll::Failed(error) => eprintln!("kept the last good configuration: {error}"),
//! }
//! ```

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::StoreName;
use super::error::FileError;

mod cache;
mod document;
mod extract;
mod loader;
mod misnamed;

pub use cache::{CACHE_FILE, CacheError, last_named_primary, load_last_good, save_last_good};
pub(super) use document::primaries;
pub use loader::{Poll, RuntimeLoader};

/// Maximum size of a runtime file, before and after decompression: 64 MiB.
pub const MAX_RUNTIME_FILE_BYTES: u64 = 64 << 20;

/// The merged content of the runtime files. An omitted setting means "no change".
///
/// Use [`RuntimeConfig::parse`] to read a file, because it gives detailed errors. The serde form is for status pages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuntimeConfig {
    /// The settings of the `multi` store.
    pub multi_kv_config: MultiKvConfig,
}

/// The `multi_kv_config` section, which selects the primary store and controls mirroring.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MultiKvConfig {
    /// Whether to write to both stores. `None` keeps the current setting.
    pub mirror_enabled: Option<bool>,
    /// The store to read. `None`, or `""` in the file, keeps the current primary.
    pub primary: Option<StoreName>,
}

impl RuntimeConfig {
    /// Parses the content of one runtime file, which may be compressed with gzip. It may name only built-in stores;
    /// see [`RuntimeLoader::for_node`] for custom ones.
    ///
    /// # Errors
    ///
    /// Returns a [`RuntimeError`] if the content is invalid. `file` is used only in the error.
    #[doc(hidden)]
    pub fn parse(bytes: &[u8], file: &Path) -> Result<Self, RuntimeError> {
        Ok(document::Document::parse(&document::decode(bytes, file)?, file, &[])?.into_config())
    }

    /// Parses several files. The settings of a later file replace those of an earlier one.
    #[doc(hidden)]
    pub fn parse_merged(files: &[(&Path, &[u8])]) -> Result<Self, RuntimeError> {
        let mut merged = document::Document::default();
        for (file, bytes) in files {
            merged.merge(document::Document::parse(&document::decode(bytes, file)?, file, &[])?);
        }
        Ok(merged.into_config())
    }

    /// Returns the configuration in the runtime file's format, omitting fields that are `None`.
    #[must_use]
    pub fn to_yaml(&self) -> String {
        let section = &self.multi_kv_config;
        if *section == MultiKvConfig::default() {
            return "multi_kv_config: {}\n".to_owned();
        }
        let mut out = "multi_kv_config:\n".to_owned();
        if let Some(on) = section.mirror_enabled {
            out.push_str(&format!("  mirror_enabled: {on}\n"));
        }
        if let Some(primary) = section.primary {
            out.push_str(&format!("  primary: \"{primary}\"\n"));
        }
        out
    }
}

/// An error from loading the runtime configuration. The last good configuration stays in effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RuntimeError {
    /// The file cannot be read.
    #[error("{}", .0.with_advice_if_missing("the last good runtime config stays in force"))]
    File(FileError),
    /// The file cannot be parsed (it may be partly written), is not a map, or has `multi_kv_config` twice.
    #[error("{}: {reason}", file.display())]
    Syntax {
        /// The path of the file.
        file: PathBuf,
        /// The parser's message.
        reason: String,
    },
    /// `multi_kv_config` contains an unknown key.
    #[error("{}: unknown key `{key}`; multi_kv_config accepts only mirror_enabled and primary", file.display())]
    UnknownKey {
        /// The path of the file.
        file: PathBuf,
        /// The dotted key.
        key: String,
    },
    /// A value in `multi_kv_config` has the wrong type.
    #[error("{}: `{key}` must be {expected}, but is {got}", file.display())]
    WrongType {
        /// The path of the file.
        file: PathBuf,
        /// The dotted key.
        key: String,
        /// A description of the accepted values.
        expected: &'static str,
        /// A description of the actual value.
        got: String,
    },
    /// `primary` names a store that does not exist, or that this node does not have.
    #[error(
        "{}: multi_kv_config.primary: this node has no store `{name}`{}; use one of {known}",
        file.display(),
        super::validate::placeholders::placeholder(name).map_or("", |_| " (variables are not expanded in the runtime file)")
    )]
    UnknownStore {
        /// The file, or the last of the files that were merged.
        file: PathBuf,
        /// The name in the file.
        name: String,
        /// The accepted store names, comma-separated.
        known: String,
    },
}

#[cfg(test)]
mod tests;
