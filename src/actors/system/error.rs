//! Errors from starting a node.

use std::path::PathBuf;

use crate::config::state_file::Unavailable;
use crate::config::{ConfigError, ConfigProblem};
use crate::transport::BindError;

/// The error returned when a node fails to start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The gossip port could not be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The configuration is invalid. [`ConfigError::Invalid`] lists each problem with its key.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A store could not be set up.
    #[error("store: {0}")]
    Store(#[from] annulus_core::kv::StoreError),
    /// The node's thread or runtime could not be created.
    #[error("cannot start the node's thread: {0}")]
    Thread(std::io::Error),
    /// A file with the instance's saved state could not be read, for a reason that may pass. The file is unchanged.
    #[error("cannot read {}: {source}; start the node again, or move the file away to start without it", path.display())]
    #[non_exhaustive]
    StateFile {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
}

impl StartError {
    /// Creates an error for a single unusable setting.
    pub(crate) fn config(key: impl Into<String>, reason: impl Into<String>) -> Self {
        ConfigProblem { key: key.into(), reason: reason.into() }.into()
    }
}

impl From<ConfigProblem> for StartError {
    fn from(problem: ConfigProblem) -> Self {
        Self::Config(ConfigError::Invalid(vec![problem]))
    }
}

impl From<Unavailable> for StartError {
    fn from(Unavailable { path, source }: Unavailable) -> Self {
        Self::StateFile { path, source }
    }
}
