//! Tracks the labels of inbound traffic: the label that each address sends, and counts of rejected labels.

pub(super) mod by_address;
pub(super) mod checks;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use self::by_address::HeardLabels;
use super::members::table::MemberTable;
use super::push_pull::contact::{ContactError, ContactErrorKind};
use super::shared::Shared;
use crate::wire::Label;

/// Maximum number of rejected labels that are counted individually. Further labels share one counter.
pub const MAX_FOREIGN_LABELS: usize = 32;

/// Maximum number of non-member addresses (joining nodes and unknown peers) whose labels are remembered.
const MAX_UNKNOWN_PEERS: usize = 256;

/// Counts of packets and streams with labels that this node does not accept. They come from another cluster, or from
/// members that a label rollout missed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForeignLabels {
    counts: BTreeMap<Label, u64>,
    others: u64,
}

impl ForeignLabels {
    /// Counts one packet or stream with this label. [`Label::NONE`] stands for unlabeled traffic.
    pub fn count(&mut self, label: &Label) {
        self.add(label, 1);
    }

    fn add(&mut self, label: &Label, times: u64) {
        if let Some(count) = self.counts.get_mut(label) {
            *count += times;
        } else if self.counts.len() < MAX_FOREIGN_LABELS {
            self.counts.insert(label.clone(), times);
        } else {
            self.others += times;
        }
    }

    /// Adds the counts of `other`.
    pub fn merge(&mut self, other: &Self) {
        for (label, count) in &other.counts {
            self.add(label, *count);
        }
        self.others += other.others;
    }

    /// Iterates over the labels and their counts. At most 32 labels are counted individually.
    pub fn iter(&self) -> impl Iterator<Item = (&Label, u64)> {
        self.counts.iter().map(|(label, count)| (label, *count))
    }

    /// Returns the combined count for the labels that are not counted individually.
    #[must_use]
    pub fn others(&self) -> u64 {
        self.others
    }
}

/// The labels seen on inbound traffic.
#[derive(Debug, Default)]
pub(super) struct Labels {
    foreign: ForeignLabels,
    heard: Arc<HeardLabels>,
    changes: u64,
}

impl Labels {
    /// Returns the label that each address sent last.
    pub(super) fn heard(&self) -> &Arc<HeardLabels> {
        &self.heard
    }

    /// Returns the counts of packets and responses with rejected labels.
    pub(super) fn foreign(&self) -> &ForeignLabels {
        &self.foreign
    }

    /// Returns a counter that increases whenever `heard` or `foreign` changes.
    pub(super) fn changes(&self) -> u64 {
        self.changes
    }

    /// Counts a message with a rejected label.
    pub(super) fn refused(&mut self, label: &Label) {
        self.foreign.count(label);
        self.changes += 1;
    }

    /// Records the label of a packet from `from`, whether or not the label is accepted.
    pub(super) fn record_label(&mut self, from: SocketAddr, label: &Label, members: &MemberTable) {
        if self.heard.of(from) == Some(label) {
            return;
        }
        let heard = Arc::make_mut(&mut self.heard);
        // If there are too many addresses or labels, forget the non-members. Otherwise non-members that invent labels
        // could use up the label indexes that members need.
        if heard.len() >= members.len() + MAX_UNKNOWN_PEERS || heard.has_no_index_for(label) {
            heard.keep(members.iter().filter_map(|member| member.socket_addr()));
        }
        heard.set(from, label);
        self.changes += 1;
    }

    /// Checks the label in a push/pull response. This is necessary because a node that accepts any label also responds
    /// to other clusters.
    ///
    /// # Errors
    ///
    /// Fails if this node does not accept the label.
    pub(super) fn check_response(&mut self, label: Option<&Label>, shared: &mut Shared) -> Result<(), ContactError> {
        let Some(label) = label.filter(|label| !shared.config.packet.accepts(label)) else { return Ok(()) };
        self.refused(label);
        shared.effects.stats.refuse_message("label_mismatch");
        Err(ContactError::new(ContactErrorKind::Label, format!("the peer has a different label, {label}")))
    }
}
