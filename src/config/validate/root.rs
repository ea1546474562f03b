//! Validation of `kv.root`, and advice for settings that separate clusters less than they appear to.

use super::Problems;
use crate::config::error::ConfigProblem;
use crate::config::{Config, JSON_PREFIX, KvConfig, consul_key};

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
    let kv = &config.kv;
    let (key, reason) = if kv.root.is_empty() {
        let has_own_prefix = kv.prefix != KvConfig::default().prefix && !config.node.observer;
        let store = kv.names().into_iter().find(|store| has_own_prefix && store.is_remote())?;
        let reason = format!(
            "separates only rings. All clusters without kv.root in this {store} store share the values under \
             `{JSON_PREFIX}` and under the application's prefixes, and can overwrite them. Give each new cluster its \
             own kv.root. Do not add one to a running cluster, because its keys would not move"
        );
        ("kv.prefix", reason)
    } else if config.runs_gossip() && config.memberlist.cluster_label.is_empty() {
        (KEY, "does not separate clusters in gossip; also set memberlist.cluster_label".to_owned())
    } else {
        return None;
    };
    Some(ConfigProblem { key: key.to_owned(), reason })
}
