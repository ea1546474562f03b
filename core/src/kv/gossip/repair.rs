//! Finds the changes that a node has missed, by comparing digests with its peers.

pub(super) mod compact;
pub(super) mod digests;
mod entry_digests;
pub(super) mod fallback;
mod heartbeats;
mod key_digest;
mod large_records;
pub(super) mod outline;
mod reconcile;
pub(super) mod sketch;

use self::compact::ComparisonSchedule;
use self::digests::Digests;
use self::fallback::Fallback;
use self::outline::Outliner;
use super::merge::removals::Retention;
use super::spread::Sender;
use super::{Contents, GossipConfig, GossipStats, GossipStore, MergingPeers, Peer};

/// Keeps the digests current, compares them with those of peers, and sends or requests the differences. It merges
/// nothing.
pub(crate) struct Repair<'a> {
    config: &'a GossipConfig,
    contents: &'a Contents,
    retention: Retention<'a>,
    sender: Sender<'a>,
    outliner: Outliner<'a>,
    peers: &'a [Peer],
    merging_peers: MergingPeers,
    is_loading: bool,
    digests: &'a mut Digests,
    comparison: &'a mut ComparisonSchedule,
    fallback: &'a mut Fallback,
    stats: &'a mut GossipStats,
}

impl GossipStore {
    pub(crate) fn repair(&mut self) -> Repair<'_> {
        let sender = Sender::new(&self.config, &self.codecs, &self.contents);
        Repair {
            config: &self.config,
            contents: &self.contents,
            retention: Retention { config: &self.config, contents: &self.contents },
            sender,
            outliner: Outliner::new(sender, &self.indexes),
            peers: &self.peers,
            merging_peers: self.merging_peers,
            is_loading: self.is_loading,
            digests: &mut self.digests,
            comparison: &mut self.comparison,
            fallback: &mut self.fallback,
            stats: &mut self.stats,
        }
    }
}
