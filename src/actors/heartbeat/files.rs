//! Loads the files that preserve an instance's state across restarts.

use std::path::PathBuf;

use super::read_only::ReadOnlyFile;
use super::{reports, tokens_file};
use crate::actors::diagnostics::events::EventHub;
use crate::config::state_file::{self, Unavailable};
use crate::config::{Config, RingConfig};

/// An instance's files, and the tokens that were saved.
#[derive(Default)]
pub(crate) struct InstanceFiles {
    pub(crate) tokens_file: Option<PathBuf>,
    pub(crate) tokens: Vec<u32>,
    pub(crate) read_only_file: Option<ReadOnlyFile>,
}

impl InstanceFiles {
    /// Loads a ring's files, and reports damaged ones as problems. A ring that the node does not join has none.
    pub(crate) fn load(config: &Config, ring: &RingConfig, events: &EventHub) -> Result<Self, Unavailable> {
        if !ring.join {
            return Ok(Self::default());
        }

        let tokens_file = (!ring.tokens_file_path.is_empty()).then(|| PathBuf::from(&ring.tokens_file_path));
        let tokens = match &tokens_file {
            None => Vec::new(),
            Some(path) => match tokens_file::load(path) {
                Err(source) if state_file::may_pass(&source) => return Err(Unavailable { path: path.clone(), source }),
                loaded => reports::loaded(events, ring, path, loaded),
            },
        };
        Ok(Self { tokens_file, tokens, read_only_file: ReadOnlyFile::open(config, ring, events)? })
    }
}
