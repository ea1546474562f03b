//! Validation of `kv.root`, and the rules for settings that separate clusters less than they appear to.

use super::Problems;
use crate::config::error::ConfigProblem;
use crate::config::{Config, JSON_PREFIX, KvConfig, StoreName, consul_key};

const KEY: &str = "kv.root";

pub(super) fn problems(config: &Config, found: &mut Problems) {
    let root = config.kv.root.as_str();
    if root.is_empty() {
        return;
    }
    if !root.ends_with('/') || root.trim_matches('/').is_empty() {
        found.add(KEY, "must be a name followed by a slash, such as prod/, so that it covers no other cluster's keys");
    } else if root.contains(char::is_control) {
        found.add(KEY, "contains a control character");
    } else if root.starts_with(JSON_PREFIX) || JSON_PREFIX.starts_with(root) {
        let reason =
            format!("overlaps `{JSON_PREFIX}`, where clusters without a root keep values; choose another root");
        found.add(KEY, reason);
    } else if let Some(reason) = consul_key::refusal(root).filter(|_| config.kv.uses_consul()) {
        found.add(KEY, format!("is {root:?}, which Consul cannot store: {reason}"));
    }
}

/// Returns a warning for `config check`. A running node does not report it as a problem, because the settings are
/// correct for a cluster that has no neighbours.
pub(crate) fn advice(config: &Config) -> Option<ConfigProblem> {
    let memberlist = &config.memberlist;
    let is_separated = !memberlist.cluster_label.is_empty() || !memberlist.encryption_keys.is_empty();
    let is_unseparated = !config.kv.root.is_empty() && config.runs_gossip() && !is_separated;
    let reason = "does not separate clusters in gossip; also set memberlist.cluster_label".to_owned();
    is_unseparated.then(|| ConfigProblem { key: KEY.to_owned(), reason })
}

impl Config {
    /// Sets `kv.root`. An empty root states that the cluster shares its values with the other clusters in its store,
    /// as `root: ""` does in a file. A node with its own `kv.prefix` uses no values until it has either kind of root.
    pub fn set_root(&mut self, root: impl Into<String>) {
        self.kv.root = root.into();
        self.choices.insert(KEY);
    }

    /// Returns `true` if the cluster has its own `kv.prefix` in a store that others can use, and the user has not
    /// decided whether it shares the values outside that prefix.
    pub(crate) fn is_sharing_undecided(&self) -> bool {
        let kv = &self.kv;
        let has_own_prefix = kv.prefix != KvConfig::default().prefix;
        let has_decided = !kv.root.is_empty() || self.choices.contains(KEY);
        has_own_prefix && !has_decided && kv.names().into_iter().any(StoreName::is_remote)
    }
}
