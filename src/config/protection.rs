//! The protection that gossip needs beyond loopback.
//!
//! This is not part of [`Config::validate`], because a program may add its keys after it has built or loaded the rest.

use super::{Config, ConfigProblem};

const KEYS: &str = "memberlist.encryption_keys";

const CHOICES: &str = "is not set, but the node gossips beyond loopback, so any host could join and change its data, \
    and two clusters could merge. Choose one: (1) give all nodes the same key, from `annulus keygen` or `openssl rand \
    -base64 32`; (2) set memberlist.cluster_label, and enable TLS; (3) on a trusted network, set \
    memberlist.cluster_label, and set memberlist.gossip_verify_incoming to false; (4) for development, set \
    memberlist.bind_addr to 127.0.0.1. A cluster that already runs without a key needs 2 or 3, and keeps its label: if \
    it has none, write `cluster_label: \"\"`, or call ConfigBuilder::cluster_label(\"\")";

impl Config {
    /// Returns `true` if gossip has a key, or a label and either TLS or the decision to accept plaintext.
    pub(crate) fn may_gossip_beyond_loopback(&self) -> bool {
        let memberlist = &self.memberlist;
        let has_label = !memberlist.cluster_label.is_empty() || self.choices.contains("memberlist.cluster_label");
        let is_decided = memberlist.tls_enabled || !memberlist.gossip_verify_incoming;
        !memberlist.encryption_keys.is_empty() || (has_label && is_decided)
    }

    /// Returns the reason why the node must not start, if it would gossip beyond loopback without protection.
    pub(crate) fn unprotected_gossip(&self) -> Option<ConfigProblem> {
        let is_refused = self.runs_gossip() && !self.is_development() && !self.may_gossip_beyond_loopback();
        is_refused.then(|| ConfigProblem { key: KEYS.to_owned(), reason: CHOICES.to_owned() })
    }
}
