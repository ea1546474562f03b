//! The kinds of notice, each with its explanation and remedy. `suspected_merge` is explained as a problem.

use serde::{Deserialize, Serialize};

/// Advice about a risk. Unlike a [`Problem`](crate::Problem), it affects no verdict, exit code or alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Notice {
    /// The kind of notice, such as `observer`, `no_cluster_label` or `suspected_merge`.
    pub code: String,
    /// The risk and how to remove it.
    pub text: String,
}

/// A kind of notice. The texts are Markdown, with links relative to `docs/`.
pub(crate) struct NoticeKind {
    pub(super) code: &'static str,
    pub(super) explanation: &'static str,
    pub(super) remedy: &'static str,
}

impl NoticeKind {
    pub(crate) fn with(&self, text: impl Into<String>) -> Notice {
        Notice { code: self.code.to_owned(), text: text.into() }
    }
}

/// All kinds, in alphabetical order.
pub(super) const ALL: &[NoticeKind] = &[
    DISK_REPLACED,
    DISK_UNCHECKED,
    ENCRYPTION_UNFINISHED,
    NO_CLUSTER_LABEL,
    NO_SEEDS,
    OBSERVER,
    PARTLY_DURABLE,
    PLACEMENT_UNCHECKED,
    REMOVAL_WINDOW_SHORT,
    SHARD_TOO_HOT,
];

pub(crate) const DISK_REPLACED: NoticeKind = NoticeKind {
    code: "disk_replaced",
    explanation: "The node set aside a damaged file of values, or keys that the cluster no longer needs. If values \
        may be missing, a problem says so.",
    remedy: "Delete the [file that was set aside](durability.md#files-that-were-set-aside) once you have checked the \
        values. A restart clears the notice.",
};

pub(crate) const DISK_UNCHECKED: NoticeKind = NoticeKind {
    code: "disk_unchecked",
    explanation: "The node serves the values on its disk, but too few of the disks that last held them are present, so \
        they may be old.",
    remedy: "Start the other nodes, with their disks. If those are lost, see `export_blocked`.",
};

pub(crate) const ENCRYPTION_UNFINISHED: NoticeKind = NoticeKind {
    code: "encryption_unfinished",
    explanation: "The node has gossip keys, but still accepts gossip that is not encrypted. The keys do not keep any \
        peer out yet.",
    remedy: "Complete the [steps that enable encryption](security.md#encrypting-a-running-cluster).",
};

pub(crate) const NO_CLUSTER_LABEL: NoticeKind = NoticeKind {
    code: "no_cluster_label",
    explanation: "The gossip cluster has neither a key nor a label, so it can merge with another cluster that reuses \
        a seed's address.",
    remedy: "[Add a label](labels.md) with `annulus label plan --all --to LABEL`.",
};

pub(crate) const NO_SEEDS: NoticeKind = NoticeKind {
    code: "no_seeds",
    explanation: "The node has no seeds and knows no other member, so it forms a gossip cluster of its own.",
    remedy: "Unless it should run alone, list other nodes in `memberlist.join_members`.",
};

pub(crate) const OBSERVER: NoticeKind = NoticeKind {
    code: "observer",
    explanation: "The node is an [observer](interop.md#observer-mode). It writes to no store and mirrors nothing.",
    remedy: "Send writes to another node, or remove `node.observer`.",
};

pub(crate) const PARTLY_DURABLE: NoticeKind = NoticeKind {
    code: "partly_durable",
    explanation: "Only some members [keep the values on disk](durability.md). The others confirm nothing on disks, \
        and start empty after a stop of all nodes.",
    remedy: "Give every node a `node.data_dir`, and leave `memberlist.durable` on.",
};

pub(crate) const PLACEMENT_UNCHECKED: NoticeKind = NoticeKind {
    code: "placement_unchecked",
    explanation: "Some nodes do not announce their ring settings in gossip, so this node could not compare them with \
        its own.",
    remedy: "Check that each ring has the same settings on those nodes.",
};

pub(crate) const REMOVAL_WINDOW_SHORT: NoticeKind = NoticeKind {
    code: "removal_window_short",
    explanation: "The store's limits leave no room to keep [removals](values.md#removals) for all of \
        `memberlist.removal_window`. A member that is away for longer can bring removed values back.",
    remedy: "Raise the limit that the notice names, on all nodes.",
};

pub(crate) const SHARD_TOO_HOT: NoticeKind = NoticeKind {
    code: "shard_too_hot",
    explanation: "One shard alone has more than an instance's share of its table's load, so no \
        [placement](sharding.md#placing-shards-by-load) can even out the load.",
    remedy: "Split the shard's busiest key into several keys. If the load comes from many keys, use more shards.",
};
