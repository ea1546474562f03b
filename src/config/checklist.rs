//! The steps of the changelog's checklist that a configuration needs, for `annulus config check`.
//!
//! Settings that keep the node from starting are problems instead. Every step uses only settings of the last release.

use super::validate::addresses::is_loopback;
use super::{Config, ConfigProblem, PartitionRingConfig, RingConfig};

/// Returns the steps for upgrading a node with this configuration from the last release.
pub(super) fn steps(config: &Config) -> Vec<ConfigProblem> {
    let mut steps = Vec::new();
    let mut step = |applies: bool, key: &str, reason: &str| {
        if applies {
            steps.push(ConfigProblem { key: key.to_owned(), reason: reason.to_owned() });
        }
    };
    let is_default = |key: &str| !config.choices.contains(key);
    let memberlist = &config.memberlist;

    let is_disk_undecided = config.kv.uses_gossip() && !config.node.observer && is_default("memberlist.durable");
    step(
        is_disk_undecided && config.has_disk(),
        "memberlist.durable",
        "set it to true or false, and restart the old nodes with it. Otherwise a rollback leaves a stale file of values",
    );
    step(
        is_disk_undecided && !config.has_disk() && !config.is_development(),
        "memberlist.durable",
        "if the fleet writes values to gossip and no member has a disk, set node.data_dir and set this to true. To keep \
         values only in memory, set it to false",
    );

    let ports_need_key = !memberlist.tls_enabled && memberlist.gossip_verify_incoming;
    let has_key = !memberlist.encryption_keys.is_empty();
    let is_local = config.node.address.rsplit_once(':').is_none_or(|(host, _)| is_loopback(host));
    step(
        ports_need_key && has_key,
        "memberlist.encryption_keys",
        "if the program sends messages to shards or instances, call allow_unauthenticated on every table and actor, \
         including routers and gateways, until all nodes are upgraded",
    );
    step(
        ports_need_key && !has_key && !is_local && !config.runs_gossip(),
        "memberlist.gossip_verify_incoming",
        "if the program sends messages to shards or instances, set it to false. Add a key after the upgrade",
    );
    step(
        config.runs_gossip() && !memberlist.cidrs_allowed.is_empty(),
        "memberlist.cidrs_allowed",
        "make sure that it has every address that gossip comes from or goes to, including seeds, NATs and proxies",
    );

    let http = &config.http;
    let is_public = http.listen_address().is_some_and(|address| !address.ip().is_loopback());
    let has_token = !http.admin_token_file.is_empty();
    step(
        is_default("http.protect_values") && (has_token || is_public),
        "http.protect_values",
        "clients that read values will need the token in http.admin_token_file, so give it to them and to backup jobs. \
         To keep values open, set this to false",
    );
    step(
        config.is_sharing_undecided(),
        "kv.root",
        "if the cluster uses values, write `root: \"\"` to keep them where they are. kv.prefix does not separate them \
         from other clusters' values",
    );
    step(
        config.kv.is_multi() && config.insists_on_tombstones(),
        "kv.multi.keep_tombstones",
        "remove it if Mimir, Loki or Tempo share the rings",
    );

    let other_name = "if any node uses this ring under another name, write the key on all nodes";
    for (index, ring) in config.rings.iter().enumerate() {
        let key = format!("rings[{index}].key");
        step(is_default(&key) && ring.key == RingConfig::default().key, &key, other_name);
    }
    for (index, ring) in config.partition_rings.iter().enumerate() {
        let key = format!("partition_rings[{index}].key");
        step(is_default(&key) && ring.key == PartitionRingConfig::default().key, &key, other_name);
    }
    steps
}
