//! Sends changes to peers: by broadcast, by push/pull, and directly for a confirmation.

mod absence;
mod broadcasts;
pub(super) mod confirm;
pub(super) mod duplicates;
mod keyless;
pub(super) mod push_pull;
pub(super) mod repetition;

use super::state::history::Recorder;
use super::{Contents, GossipConfig, GossipStore};
use crate::kv::codec::Codecs;

/// Encodes keys for peers, and queues the messages. It changes no key's content.
#[derive(Clone, Copy)]
pub(crate) struct Sender<'a> {
    pub(super) config: &'a GossipConfig,
    pub(super) codecs: &'a Codecs,
    pub(super) contents: &'a Contents,
    pub(super) recorder: Recorder<'a>,
}

impl<'a> Sender<'a> {
    pub(super) const fn new(config: &'a GossipConfig, codecs: &'a Codecs, contents: &'a Contents) -> Self {
        Self { config, codecs, contents, recorder: Recorder { config, codecs, contents } }
    }
}

impl GossipStore {
    pub(crate) fn sender(&self) -> Sender<'_> {
        Sender::new(&self.config, &self.codecs, &self.contents)
    }
}
